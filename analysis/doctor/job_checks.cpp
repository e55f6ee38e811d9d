#include "analysis/doctor/job_checks.h"

#include <algorithm>
#include <bit>
#include <filesystem>
#include <set>

#include "core/device/backends.h"
#include "core/device/cuda_obstacle.h"
#include "core/system/host_clock.h"
#include "core/system/input_file.h"
#include "core/system/path_text.h"
#include "data/hdf5/hdf5_file.h"
#include "job/report/run_files.h"
#include "models/ops/kernel.h"
#include "models/versions.h"
#include "slurm/allocation.h"
#include "slurm/sbatch_options.h"
#include "slurm/site.h"
#include "slurm/submission/image.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/recipe/recipe.h"
#include "trainer/run/resume.h"
#include "trainer/setup/input_paths.h"
#include "trainer/setup/placement.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::doctor {
namespace {

using slurm::Allocation, slurm::JobFindings, slurm::RequestedRun, slurm::SlurmRequest;
using slurm::threads_key, slurm::threads_unset;

bool build_supports(const std::string& device) {
  if (device == "cuda") return is_built(DeviceKind::cuda);  // a login node need not have a GPU
  try {
    return models::make_backend(device, {}) != nullptr;
  } catch (const Error&) {
    return false;
  }
}

/// See comm/tree_accumulator.h.
bool sums_in_fixed_order(const trainer::BatchSize& batch, int ranks) {
  return std::has_single_bit(static_cast<unsigned>(ranks)) && batch.global % (batch.microbatch * ranks) == 0;
}

class JobChecker {
 public:
  explicit JobChecker(const slurm::Job& job) : allocation_(allocation_of(job)) {
    findings_.fewer_nodes = job.fewer_nodes;
  }

  void check(const RequestedRun& run) {
    const trainer::RunPlan plan = trainer::require_plan(run.config, site_of(run));
    for (const std::string& note : plan.notes) warn(note);
    check_fewer_nodes(run, plan.batch);
    check_inputs(run);
    check_model(run.config, plan);
    check_device(run.config);
    if (!run.directory.empty()) compare_ranks(run.directory);
  }
  /// A script brings its own model, data and GPU support, so this build of Lockstep does not matter.
  void check_script(const slurm::Job& job) {
    const std::string& file = job.script.front();
    std::error_code unknown;
    if (file != "-m" && !std::filesystem::exists(std::filesystem::path(job.folder) / file, unknown)) {
      if (!job.has_container())
        reject(Fault::data, "the script '" + file + "' does not exist",
               "check the path; for an installed module, pass -m MODULE");
      else
        warn("the script '" + file + "' does not exist on this machine, so it must be in the container");
    }
    for (const std::string& option : job.run_options)
      if (const std::string data = option.substr(option.find('=') + 1);
          option.starts_with("--stage=") && data.find('$') == std::string::npos &&
          !std::filesystem::exists(std::filesystem::path(job.folder) / expand_path(data), unknown))
        reject(Fault::data, "--stage: '" + data + "' does not exist on this machine", "check the path");
    const auto stages = [](const std::string& option) { return option.starts_with("--stage="); };
    if (std::ranges::count(job.script, "{stage}") > 0 && std::ranges::none_of(job.run_options, stages))
      warn("the script's arguments have {stage}, which is replaced only with --stage DIR");
    check_idle_gpus();
    if (allocation_.gpus_per_node > 0 && allocation_.ranks_per_node > allocation_.gpus_per_node)
      warn(std::to_string(allocation_.ranks_per_node) + " ranks per node would share " +
           std::to_string(allocation_.gpus_per_node) + " GPU(s), but most scripts use GPU number LOCAL_RANK");
    if (!job.fewer_nodes.empty())
      warn(
          "with a range of nodes, the script must be able to resume on another number of ranks, which "
          "usually "
          "changes its global batch size");
    if (!job.run_directory.empty()) compare_ranks(job.run_directory);
  }
  /// Slurm ends a job without any output when it cannot open the log.
  void check_log(const slurm::Job& job, const std::string& option) {
    const std::filesystem::path directory = std::filesystem::path(effective_value(job, option)).parent_path();
    if (directory.empty() || directory.string().find('%') != std::string::npos) return;
    std::error_code unknown;
    if (!std::filesystem::is_directory(effective_value(job, "chdir") / directory, unknown))
      warn("the directory '" + directory.string() + "' of --" + option +
           " does not exist: create it before the job starts");
  }
  void check_gpu_binding(const slurm::Job& job) {
    for (const std::string option : {"gpus-per-task", "tres-per-task", "gpu-bind", "tres-bind"}) {
      const std::string value = effective_value(job, option);
      const bool of_gpus =
          option.starts_with("gpu") ? !value.empty() : value.find("gpu") != std::string::npos;
      if (of_gpus && !value.ends_with("none") && allocation_.ranks_per_node > 1)
        warn("--" + option + " may hide the other GPUs of a node from each rank, and NCCL then fails: use " +
             "--gpus-per-node without binding");
    }
  }
  void check_mpi_plugin(const std::string& mpi) {
    const auto types = launch::srun_mpi_types();
    if (types && std::ranges::count(*types, mpi) == 0)
      reject(Fault::config, "slurm.mpi: srun has no plugin '" + mpi + "'",
             "choose one from `srun --mpi=list`");
  }
  void check_container(const SlurmRequest& request) {
    const slurm::Job& job = request.job;
    if (!job.has_container()) {
      if (!job.mounts.empty())
        reject(Fault::config, "slurm.mounts needs a container",
               "add --apptainer, --pyxis or --container-command, or remove the mounts");
      return;
    }
    std::string image = job.apptainer.empty() ? job.pyxis : job.apptainer;
    try {
      image = expand_path(image);
    } catch (const Error& error) {
      return warn(std::string("the container image was not checked: ") + error.what());
    }
    std::error_code unknown;
    if (image.starts_with('/') && !std::filesystem::exists(image, unknown))  // others are in a registry
      return reject(Fault::data, "the container image '" + image + "' does not exist",
                    "check the path of the image");
    check_image(request, findings_);
  }
  [[nodiscard]] const JobFindings& findings() const noexcept { return findings_; }

 private:
  void warn(const std::string& text) {
    if (seen_.insert(text).second) findings_.warnings.push_back(text);
  }
  void reject(Fault fault, const std::string& what, const std::string& hint) {
    if (seen_.insert(what).second) findings_.failures.emplace_back(fault, what, hint);
  }

  [[nodiscard]] trainer::RunSite site_of(const RequestedRun& run) const {
    trainer::RunSite site{.one_node = allocation_.ranks <= allocation_.ranks_per_node};
    if (allocation_.ranks > 0) site.ranks = allocation_.ranks;
    // With `auto`, the partition may provide GPUs that the job does not ask for.
    const std::string named = run.config.part_name("device");
    if (named != "auto")
      site.device = named == "cuda" ? DeviceKind::cuda : DeviceKind::cpu;
    else if (allocation_.gpus_per_node > 0)
      site.device = DeviceKind::cuda;
    else if (!is_built(DeviceKind::cuda))
      site.device = DeviceKind::cpu;
    if (!run.directory.empty()) site.resumed = trainer::resume_point_in(run.config, run.directory);
    return site;
  }

  /// The job may start on any of its node counts, or shrink to it.
  void check_fewer_nodes(const RequestedRun& run, const trainer::BatchSize& batch) {
    if (findings_.fewer_nodes.empty()) return;
    const std::int64_t per_rank = run.config.section("batch").integer("per_rank");
    trainer::RunSite starting = site_of(run), shrunk = starting;
    shrunk.resumed = trainer::ResumePoint{batch, per_rank};
    if (per_rank > 0 && !starting.resumed)
      warn(
          "with batch.per_rank, the global batch depends on the number of nodes that the job starts on: set "
          "batch.global instead");
    std::string example;
    const auto unsupported = std::erase_if(findings_.fewer_nodes, [&](int nodes) {
      starting.ranks = shrunk.ranks = nodes * allocation_.ranks_per_node;
      starting.one_node = shrunk.one_node = nodes == 1;
      if (run.config.section("train").boolean("reproducible") &&
          !(sums_in_fixed_order(batch, allocation_.ranks) &&
            sums_in_fixed_order(batch, nodes * allocation_.ranks_per_node))) {
        example = std::to_string(nodes) +
                  ": reproducible mode gives equal results only on rank counts that are powers of two and "
                  "divide the number of microbatches";
        return true;
      }
      trainer::RunPlan plan = trainer::plan_run(run.config, starting);
      if (plan.conflicts.empty()) plan = trainer::plan_run(run.config, shrunk);
      if (plan.conflicts.empty() && plan.batch.global == batch.global) return false;
      example =
          std::to_string(nodes) + ": " +
          (plan.conflicts.empty() ? "the global batch would change"
                                  : std::string(plan.conflicts[0].what()) + "; " + plan.conflicts[0].hint());
      return true;
    });
    if (unsupported > 0)
      warn("skipping " + std::to_string(unsupported) + " node count(s) of the range, such as " + example);
  }

  /// Needs the data, which takes time to open for every member of a large sweep.
  void check_model(const Config& config, const trainer::RunPlan& plan) {
    constexpr double kMost_s = 30;
    if (!inputs_found_ || allocation_.ranks == 0) return;
    if (now_s() - began_s_ > kMost_s)
      return warn("only the first runs of the sweep were checked against the dataset");
    std::vector<Error> conflicts;
    try {
      conflicts = trainer::workload_of(config)->check(plan, allocation_.ranks);
    } catch (const Error& error) {
      reject(error.fault(), error.what(), error.hint());
    }
    trainer::require_none(conflicts);
  }

  void check_inputs(const RequestedRun& run) {
    const std::vector<trainer::InputSetting> settings = trainer::input_settings(run.config);
    if (trainer::workload_of(run.config)->needs().data_files &&
        std::ranges::count(settings, "data.files", &trainer::InputSetting::key) == 0)
      reject(Fault::config, "data.files is empty", "set it to the files of the dataset");
    // Initial weights are not read once there is a checkpoint, and the run has a copy of its Python file.
    const bool resumes =
        !run.directory.empty() && !trainer::steps_in(trainer::checkpoints_of(run.directory)).empty();
    for (const trainer::InputSetting& setting : settings)
      if (!resumes || (!setting.weights && setting.key != "model.torch.file"))
        check_input(run.config, setting);
  }

  /// Reports the first bad path of a setting; a list may have thousands.
  void check_input(const Config& config, const trainer::InputSetting& setting) {
    try {
      const std::string generated = setting.weights ? "" : trainer::file_to_generate(config);
      for (const std::string& written : setting.paths) {
        const std::string path = expand_path(written);
        if (path == generated || !seen_.insert(setting.key + "=" + path).second) continue;
        if (setting.weights) {
          static_cast<void>(trainer::open_weights(path));
        } else {
          for (const std::string& file : data::expand_globs({path}))
            expect_file(file, {.what = setting.key.ends_with(".files") ? "the data file" : "the file"});
        }
      }
    } catch (const Error& error) {
      inputs_found_ = false;
      if (error.fault() == Fault::config)  // a variable that the job may set
        warn(setting.key + " was not checked: " + error.what());
      else
        reject(error.fault(), setting.key + ": " + error.what(), error.hint());
    }
  }

  void check_device(const Config& config) {
    const std::string named = config.part_name("device");
    const std::string device = named != "auto" ? named : allocation_.gpus_per_node > 0 ? "cuda" : "cpu";
    if (const auto obstacle = cuda_obstacle(); obstacle && device == "cuda")
      reject(Fault::device, std::string("the job needs GPUs, but ") + obstacle->problem,
             trainer::missing_gpu_hint());
    else if (!build_supports(device) &&
             (device == "cuda" || trainer::workload_of(config)->needs().builtin_kernels))
      reject(Fault::device, "this build of lockstep does not support device " + device,
             device == "cuda"
                 ? trainer::missing_gpu_hint()
                 : "choose another device, or submit with a build that has it (docs/guides/install.md)");
    check_idle_gpus();
    if (device == "cuda")
      check_gpu_job(config);
    else
      check_cpu_job(config);
  }

  void check_idle_gpus() {
    if (allocation_.idle_gpus > 0)
      warn(std::to_string(allocation_.idle_gpus) + " GPU(s) would be idle, because each rank uses one GPU: " +
           "request as many ranks as GPUs (--ranks-per-node " + std::to_string(allocation_.gpus_per_node) +
           ")");
  }

  void check_gpu_job(const Config& config) {
    if (models::lacks_cudnn() && trainer::workload_of(config)->needs().cudnn) {
      const Error error = models::missing_cudnn();
      reject(error.fault(), error.what(), error.hint());
    }
    if (allocation_.gpus_per_node == 0)
      warn(
          "the device is cuda, but the job requests no GPUs: add --gpus-per-node unless the partition "
          "provides them");
    else if (allocation_.ranks_per_node > allocation_.gpus_per_node &&
             !config.part("device", "cuda").boolean("share"))
      reject(Fault::device,
             std::to_string(allocation_.ranks_per_node) + " ranks per node would share " +
                 std::to_string(allocation_.gpus_per_node) + " GPU(s)",
             "request one GPU per rank");
  }

  void check_cpu_job(const Config& config) {
    const std::string named = config.part_name("device");
    if (allocation_.gpus_per_node > 0)
      warn("no rank would use the " + std::to_string(allocation_.gpus_per_node) +
           " GPU(s) per node, because the device is " + named + ": set device=cuda, or request no GPUs");
    const std::int64_t threads = config.part("device").integer("threads");
    if (!threads_unset(config) && threads != allocation_.cpus_per_rank)
      warn(threads_key(config) + " is " + std::to_string(threads) + ", but each rank gets " +
           std::to_string(allocation_.cpus_per_rank) +
           " core(s): change it with --set, or change --cpus-per-rank");
  }

  /// The last job may not be the recorded one: scripts get edited, and sbatch takes options of its own.
  void compare_ranks(const std::string& run) {
    const auto summary = trainer::read_summary(run);
    const int before = summary ? summary->facts.ranks : 0;
    if (before > 0 && allocation_.ranks > 0 && before != allocation_.ranks)
      warn("the run last trained on " + std::to_string(before) + " rank(s); this job has " +
           std::to_string(allocation_.ranks));
  }

  Allocation allocation_;
  JobFindings findings_;
  bool inputs_found_ = true;
  double began_s_ = now_s();
  std::set<std::string> seen_;  ///< findings and checked paths
};

}  // namespace

JobFindings check_job(const SlurmRequest& request) {
  JobChecker checker(request.job);
  if (request.job.script.empty()) {
    for (const RequestedRun& run : request.runs) checker.check(run);
  } else {
    checker.check_script(request.job);
  }
  for (const char* option : {"output", "error"}) checker.check_log(request.job, option);
  if (request.mpi != "auto" && request.launcher != "mpirun") checker.check_mpi_plugin(request.mpi);
  checker.check_gpu_binding(request.job);
  checker.check_container(request);
  return checker.findings();
}

}  // namespace lockstep::doctor
