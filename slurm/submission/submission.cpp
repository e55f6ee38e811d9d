#include "slurm/submission/submission.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <fstream>
#include <nlohmann/json.hpp>
#include <optional>

#include "comm/worlds.h"
#include "core/config/config_text.h"
#include "core/excerpt.h"
#include "core/system/output.h"
#include "job/frontend/python.h"
#include "slurm/bad_nodes.h"
#include "slurm/sbatch_options.h"
#include "slurm/site.h"
#include "slurm/submission/image.h"

namespace lockstep::slurm {

std::string threads_key(const Config& config) {
  const std::string device = config.part_name("device");
  return device == "cuda" ? "" : "device." + device + ".threads";
}

bool threads_unset(const Config& config) {
  if (threads_key(config).empty()) return false;
  const Options device = config.part("device");
  return !device.given("threads") ||
         device.where("threads").ends_with(std::string(" (") + kAutomaticOrigin + ")");
}

void print_warning(const std::string& text) {
  const char* const prefix = "warning: ";  // the notes of a run plan may already have it
  std::fprintf(stderr, "%s%s\n", text.starts_with(prefix) ? "" : prefix, readable(text).c_str());
}

void report_findings(const JobFindings& findings, const Job& job, bool strict) {
  for (const std::string& note : findings.notes) std::fprintf(stderr, "note: %s\n", note.c_str());
  std::ranges::for_each(findings.warnings, print_warning);
  std::optional<Fault> fault;
  std::string what, hint;
  for (const Error& failure : findings.failures) {
    const bool of_file = failure.fault() == Fault::data || failure.fault() == Fault::checkpoint;
    if (!strict || (of_file && sbatch_value(job.options, "dependency"))) {
      print_warning(failure.what());
      continue;
    }
    what += (fault ? "; " : "") + std::string(failure.what());
    if (hint.find(failure.hint()) == std::string::npos) hint += failure.hint() + "; ";
    if (!fault) fault = failure.fault();
  }
  if (fault)
    throw Error(*fault, "the job would fail: " + what,
                hint + "if the compute nodes have what is missing here, add --force");
}

std::string submitted_code() {
  if (trainer::python_frontend() == nullptr) return "";
  const nlohmann::json packed = trainer::call_python("pack_code", {});
  for (const nlohmann::json& warning : packed.at("warnings")) print_warning(warning.get<std::string>());
  return packed.at("code");
}

void leave_out_bad_nodes(Job& job) {
  std::vector<std::string> hosts;
  const std::vector<BadNode> bad = bad_nodes();
  for (const BadNode& node : bad) hosts.push_back(node.host);
  job.exclude = nodes_of_cluster(hosts);
  for (const BadNode& node : bad)
    if (std::count(job.exclude.begin(), job.exclude.end(), node.host) > 0)
      std::fprintf(stderr, "excluding node %s, which failed a health check: %s\n", node.host.c_str(),
                   node.reason.c_str());
}

launch::JobLauncher launcher_of(const SlurmRequest& request) {
  const Job& job = request.job;
  if (!job.pyxis.empty() && (!job.apptainer.empty() || request.launcher == "mpirun"))
    throw Error(Fault::config, "slurm.pyxis cannot be combined with slurm.apptainer or the launcher mpirun",
                "remove one of the two settings");
  if (!job.container_command.empty() && !(job.apptainer + job.pyxis).empty())
    throw Error(Fault::config,
                "slurm.container_command cannot be combined with slurm.apptainer or slurm.pyxis",
                "remove one of the two settings");
  const launch::JobLauncher launcher =
      job.has_container() ? launcher_for_image(request)
                          : launch::choose_launcher(launch::inspect_mpi_site(comm::mpi_library()),
                                                    request.launcher, request.mpi);
  if (!job.srun_options.empty() && launcher.kind != launch::JobLauncher::Kind::srun)
    throw Error(Fault::config,
                "slurm.srun_options would have no effect, because the job launches with mpirun",
                "add --launcher srun, and if necessary --mpi with a plugin from `srun --mpi=list`");
  return launcher;
}

void hide_from_other_users(int descriptor) {
  struct stat status {};
  if (::fstat(descriptor, &status) != 0 || !S_ISREG(status.st_mode)) return;
  if (::fchmod(descriptor, status.st_mode & S_IRWXU) != 0)
    print_warning("cannot hide the batch script from other users, although it holds your code and arguments");
}

void write_script(const std::string& file, const std::string& script) {
  check_replaceable(file, Fault::config);
  if (const int descriptor = ::open(file.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0600); descriptor >= 0) {
    hide_from_other_users(descriptor);  // an existing file would keep its mode
    ::close(descriptor);
  }
  if (!(std::ofstream(file) << script).flush())
    throw Error(Fault::config, "cannot write the batch script '" + file + "'", "choose another file with -o");
}

}  // namespace lockstep::slurm
