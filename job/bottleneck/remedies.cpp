#include "job/bottleneck/remedies.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <vector>

namespace lockstep::trainer {

namespace {

using Route = JobFacts::Route;

/// More workers than this rarely fit on the cores of one rank.
constexpr double kMostWorkers = 16;
constexpr int kAccumulation = 4;
/// A compressor changes the gradients, so it must save this fraction of the run time.
constexpr double kWorthCompressing = 0.05;
/// An exchange that is slower per value is limited by latency or by other collectives: 4 bytes at 10 Mbit/s.
constexpr double kSlowestLink_s = 3.2e-6;

std::string compressor_advice(const JobFacts& facts, double exposed_s, double step_s) {
  if (exposed_s > kSlowestLink_s * facts.gradient_values) return "";
  const auto saved_s = [&](const JobFacts::Compressor& each) {
    return exposed_s * (1 - 1 / each.ratio) - each.seconds;
  };
  const auto best = std::ranges::max_element(facts.compressors, {}, saved_s);
  if (best == facts.compressors.end() || saved_s(*best) < kWorthCompressing * step_s) return "";
  return fmt::format("{}={} would save about {:.0f} %",
                     facts.is_attached ? "LOCKSTEP" : "--set compress.name", best->name,
                     100 * saved_s(*best) / step_s);
}

std::string evaluation_setting(const JobFacts::Intervals& intervals) {
  return intervals.evaluates_by_epochs ? "eval.every_epochs" : "eval.every_steps";
}

/// Returns the settings that cause most saves, or an empty string if none causes any. checkpoint.best is
/// never one of them, because it only keeps the checkpoint that precedes an evaluation.
std::string settings_that_save(const JobFacts::Intervals& intervals) {
  const auto saves_with = [&](std::int64_t every) {
    return every > 0 ? (intervals.total_steps - 1) / every : 0;
  };
  const std::int64_t scheduled = saves_with(intervals.save_steps),
                     evaluations = saves_with(intervals.evaluation_steps);
  // The timer limits its saves to 5 % of the time, so it is the cause only if nothing else saves.
  if (scheduled == 0 && evaluations == 0) return intervals.save_minutes > 0 ? "checkpoint.every_minutes" : "";
  if (scheduled > 2 * evaluations) return "checkpoint.every_steps";
  const std::string of_evaluations = evaluation_setting(intervals) + " (each evaluation saves a checkpoint)";
  return evaluations > 2 * scheduled ? of_evaluations : "checkpoint.every_steps and " + of_evaluations;
}

}  // namespace

std::string data_remedy(const JobFacts& facts, int workers, double wait_s, double step_s) {
  // Workers that cannot keep up load for the whole step. Without any, the rank loads only while it waits.
  const double load_s = workers == 0 ? wait_s : workers * step_s;
  const double needed = std::ceil(load_s / std::max(step_s - wait_s, step_s / kMostWorkers));
  const double more = std::max(workers + 1.0, std::min(needed, kMostWorkers));
  const bool lacks_cpus = facts.slurm_cpus > 0 && more >= facts.slurm_cpus;
  const std::string cpus = lacks_cpus ? fmt::format("; more workers need --cpus-per-rank {}", more + 1) : "";
  if (facts.route == Route::builtin)
    return fmt::format("raise data.threads from {} to {}, or set data.cache_mb or data.stage_in{}", workers,
                       more, cpus);
  if (facts.route == Route::torch_model)
    return fmt::format("raise model.torch.workers from {} to {}, or make the dataset faster{}", workers, more,
                       cpus);
  return fmt::format(
      "raise num_workers of the DataLoader from {} to {}{}, or make its dataset and collate_fn faster{}",
      workers, more, workers > 0 ? " and set persistent_workers=True" : "", cpus);
}

std::string communication_remedy(const JobFacts& facts, double exposed_s, double step_s) {
  const auto percent_with = [&](int passes) { return 100 * exposed_s * (1 - 1.0 / passes) / step_s; };
  if (facts.own_collectives)
    return "most of it is in the script's own collectives, outside forward and backward: call them less "
           "often, or on less data";
  if (facts.reductions_per_step > 1)
    return fmt::format(
        "each step all-reduces its gradients {} times: no_sync() around all microbatches but the last would "
        "save about {:.0f} %",
        facts.reductions_per_step, percent_with(facts.reductions_per_step));
  const char* const larger_steps = facts.route == Route::script
                                       ? "gradient accumulation over {} batches without synchronisation"
                                       : "gradient accumulation ({} times batch.global)";
  const bool one_host = std::ranges::adjacent_find(facts.hosts, std::not_equal_to()) == facts.hosts.end();
  std::vector<std::string> advice{compressor_advice(facts, exposed_s, step_s), facts.sending_less};
  if (facts.can_accumulate)
    advice.push_back(fmt::format(fmt::runtime(larger_steps), kAccumulation) +
                     fmt::format(" would save about {:.0f} %", percent_with(kAccumulation)));
  if (!one_host) advice.emplace_back("`lockstep doctor` measures the network");
  if (!facts.is_attached && !facts.selects_compressor)
    advice.emplace_back("`lockstep scale --choose` finds the fastest setting that reaches the same loss");
  std::erase(advice, "");
  return fmt::format("{}", fmt::join(advice, "; "));
}

std::string setting_advice(const JobFacts& facts, const std::string& setting) {
  if (setting == "anomaly_detection")
    return "autograd's anomaly detection is on, which is meant only for debugging";
  if (setting == "float64") return "the model computes in float64, where float32 may be enough";
  if (setting == "launch_blocking") return "CUDA_LAUNCH_BLOCKING=1 makes the host wait for every kernel";
  if (setting != "no_tf32") return setting;
  return fmt::format(
      "matrix multiplications run in float32 without TF32, which {} enables",
      facts.route == Route::script ? "torch.set_float32_matmul_precision(\"high\")" : "train.precision=tf32");
}

std::string line_remedy(const JobFacts& facts, bool named) {
  if (!named) return "log less often, and look for work between the steps with torch.profiler";
  return fmt::format(
      "make that code faster or run it less often; if it prepares data, move it to {} with workers",
      facts.route == Route::script ? "a DataLoader" : "the dataset,");
}

std::string threads_remedy(const JobFacts& facts, int threads) {
  return facts.route == Route::script
             ? fmt::format("set OMP_NUM_THREADS={0}, or call torch.set_num_threads({0})", threads)
             : fmt::format("set device.cpu.threads={}", threads);
}

std::string checkpoint_remedy(const JobFacts& facts, bool on_one_rank) {
  if (facts.route != Route::script) {
    const std::string settings = settings_that_save(facts.intervals);
    return (settings.empty() ? "" : "raise " + settings + ", or ") + "use a faster file system";
  }
  return std::string("save less often, or ") + (on_one_rank ? "from all ranks and " : "") +
         "in the background with torch.distributed.checkpoint.async_save()";
}

std::string evaluation_remedy(const JobFacts& facts, bool on_one_rank) {
  if (facts.route != Route::script)
    return "raise " + evaluation_setting(facts.intervals) + ", or limit eval.microbatches";
  return on_one_rank ? "evaluate less often, or divide the evaluation among all ranks"
                     : "evaluate less often, or on fewer samples";
}

}  // namespace lockstep::trainer
