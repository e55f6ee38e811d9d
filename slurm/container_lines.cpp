#include "slurm/container_lines.h"

#include <set>
#include <string_view>

#include "launch/container.h"
#include "launch/shell_text.h"

namespace lockstep::slurm {
namespace {

/// Adds the checkpoint directory to the mounts. This repeats launch::checkpoint_directory() in bash, because
/// each task of a sweep has its own value.
constexpr const char* kSavesLines = R"bash(saves=${checkpoints%%[*?[]*}
[ "$saves" = "$checkpoints" ] || saves=$(dirname -- "${saves}x")
mkdir -p -- "$saves" && saves=$(realpath -ms -- "$saves") || exit 2
[ "$saves" = / ] || directories+=("$saves")
)bash";

/// Returns the lines that set `directories`, which the job itself needs, and the user's `mounts`. The job
/// expands `~` and variables when it runs.
std::string mount_lines(const Job& job) {
  std::string lines = "directories=(\"$(realpath -ms -- \"$run\")\") mounts=''\n";
  if (!job.sweep.empty()) lines += "directories=(\"${directories[0]%/*}\") # that of the whole sweep\n";
  if (!job.checkpoints.empty()) lines += kSavesLines;
  constexpr std::string_view kStage = "--stage=";
  std::set<std::string> options(job.run_options.begin(), job.run_options.end());
  if (!job.sweep.empty()) options.clear();
  for (const SweepTask& task : job.sweep) options.insert(task.run_options.begin(), task.run_options.end());
  for (const std::string& option : options)
    if (option.starts_with(kStage))
      lines +=
          "directories+=(\"$(realpath -ms -- " + launch::shell_path(option.substr(kStage.size())) + ")\")\n";
  for (const std::string& mount : job.mounts) {
    const std::size_t colon = mount.find(':');
    lines += "mounts+=,$(realpath -ms -- " + launch::shell_path(mount.substr(0, colon)) +
             ") && mounts+=:$(realpath -ms -- " +
             launch::shell_path(colon == std::string::npos ? mount : mount.substr(colon + 1)) +
             ") || exit 2\n";
  }
  return lines;
}

/// Returns the lines that set up pyxis. It puts the whole task into the container, so the rank's wrapper runs
/// there too.
std::string pyxis_lines(const Job& job) {
  const std::string wheel = launch::wheel_prefix(job.program);
  std::string lines = "temporary=${SLURM_TMPDIR:-${TMPDIR:-/tmp}}\nmounts=$temporary:$temporary,$mounts\n";
  if (wheel.empty()) return lines + "program=(lockstep) wrapper=(lockstep) container_runtime=pyxis\n";
  return lines + "mounts+=," + launch::shell_quote(wheel + ":" + launch::kMountedPrefix) + "\nexport " +
         launch::kEntryVariable + "=" + launch::shell_quote(launch::container_entry()) + "\nwrapper=(sh -c " +
         launch::shell_quote(launch::kEntryCall) + R"( sh "$PWD" "${TMPDIR:-}" )" + launch::kMountedPrefix +
         "/bin/lockstep " + launch::shell_quote(job.python) +
         ")\nprogram=('') container_runtime=pyxis # '': the wrapper's executable\n";
}

}  // namespace

std::string container_lines(const Job& job) {
  std::string lines = mount_lines(job);
  std::string enter =
      "program=(" + launch::shell_quote(job.program) + " " + std::string(launch::kContainerCommand) +
      R"( "${directories[@]/#/path=}" mounts="$mounts" python=)" + launch::shell_quote(job.python);
  if (!job.script.empty()) enter += " path=" + launch::shell_quote(job.script.front());
  if (!job.container_command.empty())
    return lines + enter + " command=" + launch::shell_quote(job.container_command) + " --)\n";
  lines += "image=$(printf %s " + launch::shell_path(job.apptainer + job.pyxis) + ") || exit 2\n";
  lines += "[ ! -f \"$image\" ] || image=$(realpath -s -- \"$image\")\n";
  if (job.pyxis.empty()) lines += enter + " apptainer=\"$image\" --) container_runtime=apptainer\n";
  lines += R"(mounts=$PWD:$PWD$(for each in "${directories[@]}"; do printf ,%s "$each:$each"; done)$mounts)"
           "\n";
  return job.pyxis.empty() ? lines : lines + pyxis_lines(job);
}

}  // namespace lockstep::slurm
