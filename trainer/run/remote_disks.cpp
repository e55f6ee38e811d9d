// The run directory on the hosts that do not share the disk of rank 0.
#include <fstream>

#include "core/system/host_name.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"
#include "trainer/run/run_context.h"
#include "trainer/setup/effective_settings.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::trainer {

/// Collective. Creates the run directory on each remote disk, with the config that its ranks read before
/// they connect. A directory that already holds a run is left unchanged.
void RunContext::prepare_disks() {
  const std::string& directory = options.run_directory;
  // The constructor has probed the disks of a resumed run. Those of a new run are still unknown.
  const bool are_disks_known = disks.are_separate || saved.checkpoint;
  if (!are_disks_known) disks = find_disks(directory, control);
  if (!disks.are_separate) return;
  note("the ranks do not share the run directory: its checkpoints are stored on " + this_host());
  control.run_on_all([&] {
    if (!disks.leads_remote) return;
    const std::int64_t step = newest_step(checkpoints_of(directory)).value_or(0);
    const std::int64_t first_hosts_step = saved.checkpoint ? saved.checkpoint->step : 0;
    // Resuming from the older checkpoint would silently repeat the steps that only this host has.
    if (options.resume && step > first_hosts_step)
      throw Error(Fault::checkpoint,
                  "this host has step " + std::to_string(step) + " in '" + directory +
                      "', but the first host has not",
                  "launch from this host, or rename its directory if that belongs to another run");
    keeps_records_ = !holds_run(directory);
    if (!keeps_records_) return;
    static_cast<void>(make_run_directory(directory, "", false, stored_config_text(config), nullptr));
    std::ofstream(directory + "/" + kRemoteFile).flush();
  });
}

}  // namespace lockstep::trainer
