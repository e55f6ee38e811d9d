// Time to accuracy: trains each point of a study until `train.until` is reached.
#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <optional>
#include <set>

#include "tools/scaling/launch/rounds.h"
#include "tools/scaling/plan.h"
#include "tools/scaling/run_times.h"
#include "tools/scaling/tables.h"
#include "trainer/recipe/recipe.h"

namespace lockstep::scaling {

namespace {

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
  std::printf("%s to %s: up to %s (%s node-hours) plus start-up and evaluation; --timing-only skips this\n",
              count_text(trainings, "training").c_str(), study.target.c_str(), time_text(seconds).c_str(),
              amount_text(node_hours).c_str());
  std::fflush(stdout);
}

/// Empty if interrupted.
std::optional<TargetRun> train_point(const Rounds& rounds, const trainer::SignalWatch& signals,
                                     const Point& point, std::int64_t seed) {
  const std::string name = point_directory(point) + ",seed=" + std::to_string(seed);
  const std::filesystem::path run = std::filesystem::path(rounds.folder) / kTrainingsDirectory / name;
  std::filesystem::create_directories(run);
  std::vector<std::string> arguments = with_settings(rounds.training_arguments, training_settings(point));
  arguments.insert(arguments.end(),
                   {"--set", "run.seed=" + std::to_string(seed), "--run-dir", run, "--resume"});
  RankLauncher launcher = rounds.launcher;
  launcher.checkpoints = true;
  try {
    run_launch(launcher, point.ranks, arguments, run, signals);
  } catch (const Error&) {
    if (!read_target_run(run)) throw;
  }
  std::optional<TargetRun> result = read_target_run(run);
  if (!result && !signals.name().empty()) return result;
  if (!result)
    throw Error(Fault::communication, "the training in '" + run.string() + "' ended without a result",
                "see launch.log there");
  result->seed = seed;
  if (result->diverged)
    std::printf("%s  diverged\n", name.c_str());
  else
    std::printf("%s  %s after %.0f steps and %s\n", name.c_str(), result->reached ? "reached" : "not reached",
                result->steps, time_text(result->seconds).c_str());
  std::fflush(stdout);
  return result;
}

}  // namespace

void check_trainings(const Rounds& rounds, const Config& training, const Study& study) {
  if (rounds.seeds == 0 || rounds.minutes <= 0) return;
  for (const Point& point : study.points)
    trainer::require_plan(training.with(training_settings(point)), {.ranks = point.ranks});
}

int missing_trainings(const Rounds& rounds, const Study& study) {
  int missing = 0;
  for (const std::size_t at : wanted_points(study)) missing += trainings_left(rounds, study.points[at]);
  return missing;
}

bool train_to_target(const Rounds& rounds, const trainer::SignalWatch& signals, Study& study,
                     std::vector<Error>& failures) {
  if (rounds.minutes <= 0) return true;
  print_training_cost(rounds, study);
  for (const std::size_t at : wanted_points(study)) try {
      Point& point = study.points[at];
      const auto first_seed =
          static_cast<std::int64_t>(number_setting(study.training, point.settings, "run.seed"));
      while (!point.launches.empty() && trainings_left(rounds, point) > 0) {
        if (!signals.name().empty()) return false;
        const auto run = train_point(rounds, signals, point, first_seed + std::ssize(point.target_runs));
        if (!run) return false;
        point.target_runs.push_back(*run);
        point.failure.clear();
        save_study(study, rounds.folder);
      }
    } catch (const Error& error) {
      record_failure(error, rounds, study.points[at], study, failures);
    }
  return true;
}

}  // namespace lockstep::scaling
