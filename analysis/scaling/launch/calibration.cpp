// Measures what the forecast of a study needs besides its step times (analysis/forecast/calibration.h).
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstdio>
#include <filesystem>

#include "analysis/forecast/forecast.h"
#include "analysis/scaling/launch/rounds.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/run_times.h"
#include "core/system/host_clock.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/recipe/recipe.h"

namespace lockstep::scaling {

namespace {

/// Other programs disturb single launches, so compute times are measured again while that is quick.
constexpr int kComputeRounds = 3;
constexpr double kRepeatWithin_s = 20;

class CalibrationLaunches {
 public:
  CalibrationLaunches(const Rounds& rounds, const SignalWatch& signals, const Study& study)
      : rounds_(rounds),
        signals_(signals),
        study_(study),
        scratch_(rounds.folder + "/calibration"),
        calibration_(forecast::read_calibration(rounds.folder)) {}

  void measure_network(int ranks) {
    if (ranks < 2 || (!calibration_.networks.empty() && calibration_.networks.back().ranks >= ranks)) return;
    const std::string file = scratch_ + "/network.json";
    std::vector<std::string> arguments = rounds_.arguments;
    if (study_.script)
      arguments = with_settings({"", "quickstart", "--set", "device=cpu"}, study_.script->settings);
    arguments.front() = "network";
    arguments.insert(arguments.begin(), "bench");
    arguments.insert(arguments.end(), {"--json", file});
    if (!launch(ranks, arguments, study_.curves.front().settings, "the network on " + ranks_text(ranks)))
      return;
    if (bench::NetworkTimes network; trainer::JsonFields::read(trainer::read_json_file(file), network))
      calibration_.networks.push_back(network);
    else
      std::printf("note: cannot read '%s', so the forecast assumes a network\n", file.c_str());
    save();
  }

  /// At the batch size of a rank in the curve's first point, and below. `round` counts from 0.
  void measure_compute(const Curve& curve, int round) {
    const auto measured = std::ranges::find_if(
        curve.points, [&](std::size_t at) { return !study_.points[at].launches.empty(); });
    if (measured == curve.points.end()) return;
    const Point& point = study_.points[*measured];
    const Config config = config_with(curve.settings);
    const int workers = forecast::workers_of(config, point.ranks);
    const std::int64_t microbatch = config.section("batch").integer("microbatch");
    const std::vector<std::string> settings = compute_settings(curve.settings);
    double step_s = 1e-3 * point.launches.front().step_ms;
    for (const std::int64_t batch :
         forecast::calibration_batches((point.batch - 1) / workers + 1, microbatch)) {
      const auto same = [&](const auto& each) { return each.batch == batch && each.settings == settings; };
      const auto first = std::ranges::find_if(calibration_.compute, same);
      if (first != calibration_.compute.end() &&
          (first->step_s == 0 || std::ranges::count_if(calibration_.compute, same) > round))
        continue;
      const forecast::ComputeTime time = time_steps(settings, batch, std::min(batch, microbatch), step_s);
      if (interrupted() || launcher_failed_) return;
      if (time.step_s > 0) step_s = time.step_s;
      calibration_.compute.push_back(time);
      save();
    }
  }

  [[nodiscard]] bool interrupted() const { return !signals_.name().empty(); }

 private:
  [[nodiscard]] Config config_with(const std::vector<std::string>& settings) const {
    return Config::parse(study_.config, "scaling.json", settings, trainer::config_schema());
  }

  /// A failure is reported, but does not end the study: batch norm, for example, may reject a single sample.
  bool launch(int ranks, const std::vector<std::string>& arguments, const std::vector<std::string>& settings,
              const std::string& what) {
    if (interrupted()) return false;
    std::filesystem::remove_all(scratch_);
    std::filesystem::create_directories(scratch_);
    const double started = now_s();
    try {
      run_launch(rounds_.launcher, ranks, with_settings(arguments, settings), scratch_, signals_);
    } catch (const Error& error) {
      std::printf("note: cannot calibrate %s: %s\n", what.c_str(), error.what());
      launcher_failed_ =
          ranks == 1 && (error.fault() == Fault::communication || error.fault() >= Fault::internal);
      return false;
    }
    if (interrupted()) return false;
    std::printf("calibrated %s (took %s)\n", what.c_str(), trainer::duration_text(now_s() - started).c_str());
    std::fflush(stdout);
    return true;
  }

  /// `guess_s` is the expected step time. The first steps are discarded as warm-up.
  forecast::ComputeTime time_steps(const std::vector<std::string>& sweep, std::int64_t batch,
                                   std::int64_t microbatch, double guess_s) {
    const int steps = forecast::calibration_steps(guess_s);
    std::vector<std::string> settings = sweep;
    settings.insert(settings.end(),
                    {"batch.per_rank=0", fmt::format("batch.global={}", batch),
                     fmt::format("batch.microbatch={}", microbatch), fmt::format("train.steps={}", steps),
                     "run.trace_steps=0", "run.trace_from=0", "rate.warmup_steps=0", "rate.peak=1e-8",
                     "sync.name=bulk", "debug.straggler_rank=-1"});
    std::vector<std::string> plain = settings;
    plain.insert(plain.end(), {"compress.name=none", "compress.rules=[]"});
    if (trainer::plan_run(config_with(plain), {.ranks = 1}).conflicts.empty()) settings = std::move(plain);
    std::vector<std::string> arguments = rounds_.arguments;
    arguments.insert(arguments.end(), {"--run-dir", scratch_});
    forecast::ComputeTime time{.settings = sweep, .batch = batch};
    if (!launch(1, arguments, settings, fmt::format("the compute time at batch size {}", batch))) return time;
    const Launch times = read_launch_times(scratch_, 1, steps, uses_simulated_time(study_));
    time.step_s = 1e-3 * times.step_ms;
    time.jitter = forecast::jitter_from_quantiles(times.step_ms, times.p95_ms);
    return time;
  }

  void save() const {
    forecast::save_calibration(calibration_, rounds_.folder);
    std::filesystem::remove_all(scratch_);
  }

  const Rounds& rounds_;
  const SignalWatch& signals_;
  const Study& study_;
  std::string scratch_;
  forecast::Calibration calibration_;
  bool launcher_failed_ = false;  ///< not the fault of the batch size, so a later call tries again
};

}  // namespace

bool calibrate(const Rounds& rounds, const SignalWatch& signals, const Study& study, int max_ranks) {
  if (rounds.minutes <= 0 || study.curves.empty()) return true;
  CalibrationLaunches launches(rounds, signals, study);
  if (!uses_simulated_time(study)) launches.measure_network(max_ranks);
  if (study.script) return !launches.interrupted();  // its batch size cannot be varied
  const double deadline = now_s() + kRepeatWithin_s;
  for (int round = 0; round < std::min(rounds.repeat, kComputeRounds) && (round == 0 || now_s() < deadline);
       ++round)
    launches.measure_compute(study.curves.front(), round);
  return !launches.interrupted();
}

}  // namespace lockstep::scaling
