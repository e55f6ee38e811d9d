// Time to accuracy: trains each point of a study until `train.until` is reached, or as a choice needs it.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <cstdio>
#include <filesystem>
#include <optional>
#include <set>

#include "analysis/scaling/choice.h"
#include "analysis/scaling/launch/rounds.h"
#include "analysis/scaling/launch/script_launch.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/tables.h"
#include "core/system/host_clock.h"
#include "trainer/recipe/recipe.h"

namespace lockstep::scaling {

namespace {

namespace fs = std::filesystem;

int trainings_left(const Rounds& rounds, const Point& point) {
  return rounds.covers(point) ? std::max(0, rounds.seeds - static_cast<int>(point.target_runs.size())) : 0;
}

void print_training_cost(const Rounds& rounds, const Study& study) {
  std::set<const Point*> counted;
  int trainings = 0;
  double seconds = 0, node_hours = 0;
  for (const Row& row : rows_of(study)) {
    const int left = trainings_left(rounds, *row.point);
    if (left == 0 || !counted.insert(row.point).second) continue;
    trainings += left;
    seconds += left * row.training.seconds;
    node_hours += left * row.training.hours_on(row.point->nodes);
  }
  if (trainings == 0) return;
  const std::string time = study.script ? "each up to the whole script"
                                        : fmt::format("up to {} ({} node-hours) plus start-up and evaluation",
                                                      time_text(seconds), amount_text(node_hours));
  std::printf("%s to %s: %s; --timing-only skips this\n", count_text(trainings, "training").c_str(),
              study.target.c_str(), time.c_str());
  std::fflush(stdout);
}

/// Prints what the rest of a choice will probably cost. `overhead_s` is the time of a training outside its
/// steps, from the last one. The length of a script is known after its first training.
void print_choice_cost(const Rounds& rounds, const Study& study, double overhead_s) {
  const std::vector<std::size_t> likely = likely_trainings(study, rounds.seeds);
  double steps = kUnknown, seconds = 0, node_hours = 0;
  std::size_t trainings = 0;
  for (const Row& row : rows_of(study)) {
    const std::vector<TargetRun>& runs = row.point->target_runs;
    const bool is_known = !runs.empty() && !runs.front().evaluations.empty();
    if (std::isnan(steps))
      steps = is_known ? static_cast<double>(runs.front().evaluations.back().step) : row.training.steps;
    const std::size_t left = likely[static_cast<std::size_t>(row.curve - study.curves.data())] - runs.size();
    const double each_s =
        is_known ? runs.front().evaluations.back().seconds : steps * row.step_ms.value / 1e3;
    const TrainingTime time{steps, static_cast<double>(left) * (each_s + overhead_s)};
    trainings += left;
    seconds += time.seconds;
    node_hours += time.hours_on(row.point->nodes);
  }
  const std::string time =
      std::isnan(seconds)
          ? "the first shows their length"
          : fmt::format("ETA {} ({} node-hours){}", time_text(seconds), amount_text(node_hours),
                        overhead_s > 0 ? "" : " plus start-up and evaluation");
  std::printf("about %s to go: %s\n", count_text(static_cast<std::int64_t>(trainings), "training").c_str(),
              time.c_str());
  std::fflush(stdout);
}

/// One training of a point.
class Training {
 public:
  Training(const Rounds& rounds, Study& study, const Point& point)
      : rounds_(rounds),
        study_(study),
        point_(point),
        seed_(static_cast<std::int64_t>(number_setting(study.training, point.settings, "run.seed")) +
              std::ssize(point.target_runs)),
        directory_(fs::path(rounds.folder) / kTrainingsDirectory / with_seed(point_directory(point))) {}

  /// Returns nothing if it is interrupted.
  std::optional<TargetRun> run(const SignalWatch& signals) {
    // A script cannot be resumed without the options for its checkpoints.
    if (study_.script) fs::remove_all(directory_);
    fs::create_directories(study_.script ? directory_ / kScriptOutputDirectory : directory_);
    RankLauncher launcher = rounds_.launcher;
    launcher.checkpoints = !study_.script;
    if (study_.follows_trainings()) launcher.is_settled = [this] { return settled_ = is_settled(); };
    try {
      run_launch(launcher, point_.ranks, arguments(), directory_, signals);
    } catch (const Error& error) {
      if (study_.follows_trainings() ? error.fault() != Fault::diverged : !read_target_run(directory_)) throw;
    }
    std::error_code in_use;
    if (study_.script) fs::remove_all(directory_ / "trial", in_use);  // the files that the script has written
    std::optional<TargetRun> result = study_.follows_trainings() ? followed() : read_target_run(directory_);
    if (!result && !signals.name().empty()) return result;
    if (!result)
      throw Error(Fault::communication,
                  "the training in '" + directory_.string() + "' ended without a result",
                  "see launch.log there");
    result->seed = seed_;
    simulate_times(point_, *result);
    std::printf("%s  %s\n", with_seed(point_name(point_)).c_str(), outcome_text(*result).c_str());
    std::fflush(stdout);
    return result;
  }

 private:
  [[nodiscard]] std::string with_seed(const std::string& name) const {
    return name + ",seed=" + std::to_string(seed_);
  }

  [[nodiscard]] std::vector<std::string> arguments() const {
    if (study_.script) return script_arguments(*study_.script, rounds_, point_, directory_, seed_);
    std::vector<std::string> settings = training_settings(point_);
    settings.push_back("run.seed=" + std::to_string(seed_));
    if (study_.chooses) settings.emplace_back("train.until=[]");  // the gap needs the final loss
    std::vector<std::string> words = with_settings(rounds_.training_arguments, settings);
    words.insert(words.end(), {"--run-dir", directory_, "--resume"});
    return words;
  }

  [[nodiscard]] bool is_settled() {
    const TrainingCurve curve = read_curve(directory_, study_);
    if (study_.chooses) return is_hopeless(study_, point_.target_runs.size(), curve.values);
    TargetRun run{.evaluations = curve.values};
    set_time_to_target(curve.metric, threshold_of(study_.target), run);
    if (run.reached) study_.metric = curve.metric;  // another metric may appear while the script stops
    return run.reached;
  }

  /// Reads a training that the study has watched. The first one fixes the metric of the study.
  std::optional<TargetRun> followed() {
    const trainer::RunOutcome outcome = trainer::read_outcome(directory_);
    if (outcome.exit_code == static_cast<int>(Fault::diverged)) return TargetRun{.diverged = true};
    if (!settled_ && outcome.status != "done") return std::nullopt;
    const TrainingCurve curve = read_curve(directory_, study_);
    if (curve.diverged && !settled_) return TargetRun{.diverged = true};
    if (curve.values.empty())
      throw Error(Fault::config,
                  "the training in '" + directory_.string() + "' has logged no " + metric_text(curve.metric),
                  study_.script ? "call lockstep.log_validation(NAME=VALUE) after each evaluation"
                                : "give the config validation data");
    study_.metric = curve.metric;
    TargetRun run{.evaluations = curve.values, .ended_early = settled_ && study_.chooses};
    if (study_.script) run.losses = read_losses(directory_);
    set_time_to_target(curve.metric, study_.chooses ? kUnknown : threshold_of(study_.target), run);
    run.evaluations = thinned(run.evaluations);
    return run;
  }

  [[nodiscard]] std::string outcome_text(const TargetRun& run) const {
    if (run.diverged) return "diverged";
    std::string outcome = run.reached ? "reached" : "not reached";
    if (study_.chooses)
      outcome = fmt::format("{}{} {:.4g}", run.ended_early ? "ended early at " : "",
                            metric_text(study_.metric), run.evaluations.back().value);
    return fmt::format("{} after {:.0f} steps and {}", outcome, run.steps, time_text(run.seconds));
  }

  const Rounds& rounds_;
  Study& study_;
  const Point& point_;
  std::int64_t seed_;
  fs::path directory_;
  bool settled_ = false;
};

/// Returns the index of the point to train next, or nothing. Points that have `failed` are skipped.
std::optional<std::size_t> next_training(const Rounds& rounds, const Study& study,
                                         const std::set<std::size_t>& failed) {
  if (study.chooses) return next_choice_training(study, rounds.seeds);
  for (const std::size_t at : wanted_points(study))
    if (!failed.contains(at) && !study.points[at].launches.empty() &&
        trainings_left(rounds, study.points[at]) > 0)
      return at;
  return std::nullopt;
}

}  // namespace

void check_trainings(const Rounds& rounds, const Config& training, const Study& study) {
  if (rounds.seeds == 0 || rounds.minutes <= 0) return;
  for (const Point& point : study.points)
    trainer::require_plan(training.with(training_settings(point)), {.ranks = point.ranks});
}

int missing_trainings(const Rounds& rounds, const Study& study) {
  const auto is_untimed = [&](std::size_t at) {
    return study.points[at].launches.empty() && study.points[at].failure.empty();
  };
  if (study.chooses && std::ranges::none_of(wanted_points(study), is_untimed) &&
      !next_training(rounds, study, {}))
    return 0;
  int missing = 0;
  for (const std::size_t at : wanted_points(study)) missing += trainings_left(rounds, study.points[at]);
  return missing;
}

void print_choice_plan(const Rounds& rounds, const Study& study) {
  if (!study.chooses || rounds.minutes <= 0 || missing_trainings(rounds, study) == 0) return;
  std::printf(
      "choosing among %zu settings: at most %d timed launches of %d steps, and then at most %s of those that "
      "save 10 %%\n",
      study.curves.size(), missing_launches(rounds, study), rounds.steps,
      count_text(missing_trainings(rounds, study), "whole training").c_str());
  std::fflush(stdout);
}

bool train_to_target(const Rounds& rounds, const SignalWatch& signals, Study& study,
                     std::vector<Error>& failures) {
  if (rounds.minutes <= 0) return true;
  // A choice leaves out points that have failed, so those of an earlier invocation get another try here.
  for (Point& point : study.points)
    if (study.chooses && failures.empty() && !point.launches.empty()) point.failure.clear();
  std::set<std::size_t> failed;
  double overhead_s = 0;
  while (const std::optional<std::size_t> at = next_training(rounds, study, failed)) try {
      if (!signals.name().empty()) return false;
      if (study.chooses) print_choice_cost(rounds, study, overhead_s);
      if (!study.chooses && overhead_s == 0 && failed.empty()) print_training_cost(rounds, study);
      const double began_s = now_s();
      Point& point = study.points[*at];
      const std::optional<TargetRun> run = Training(rounds, study, point).run(signals);
      if (!run) return false;
      overhead_s = now_s() - began_s - (run->evaluations.empty() ? 0 : run->evaluations.back().seconds);
      overhead_s = std::max(overhead_s, 1e-3);  // a resumed training counts its earlier launches too
      point.target_runs.push_back(*run);
      point.failure.clear();
      if (study.chooses) apply_choice_target(study);
      save_study(study, rounds.folder);
    } catch (const Error& error) {
      failed.insert(*at);
      record_failure(error, rounds, study.points[*at], study, failures);
    }
  return true;
}

}  // namespace lockstep::scaling
