#include "analysis/scaling/launch/rounds.h"

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <map>
#include <set>

#include "analysis/scaling/analysis.h"
#include "analysis/scaling/launch/script_launch.h"
#include "analysis/scaling/machine.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/script_study.h"
#include "analysis/scaling/traffic.h"
#include "core/error.h"
#include "core/system/host_clock.h"
#include "slurm/sweep.h"
#include "trainer/report/log_lines.h"
#include "trainer/setup/effective_settings.h"

namespace lockstep::scaling {

namespace {

namespace fs = std::filesystem;

/// Records what a launch trained, on which data and where.
void describe_launch(const fs::path& folder, Point& point, Study& study) {
  const auto summary = trainer::read_summary(folder);
  if (!summary)
    throw Error(Fault::communication, "the launch in '" + folder.string() + "' ended without a summary",
                "see launch.log there");
  const trainer::RunFacts& facts = summary->facts;
  point.algorithm = facts.schedule;
  if (!facts.compression_pattern.empty()) point.algorithm += "; compressed: " + facts.compression_pattern;
  point.steps_per_epoch = facts.steps_per_epoch;
  auto settings = trainer::read_settings(folder);
  const long threads =
      std::strtol(settings["device." + settings["device.name"] + ".threads"].c_str(), nullptr, 10);
  const bool gpu = facts.device == "cuda";
  GpuSharing sharing{.allowed = settings["device.cuda.share"] == "true"};
  if (const auto index = settings.find("device.cuda.index"); index != settings.end())
    sharing.index = static_cast<int>(std::strtol(index->second.c_str(), nullptr, 10));
  study.add_facts(
      read_placement(folder / "ranks", gpu ? 0 : static_cast<int>(std::max(1L, threads)), point, sharing));
  if (study.parameters == 0) study.parameters = facts.parameters;
  study.add_facts({"model: " + trainer::model_text(facts), "data: " + facts.data});
}

std::string swept_key(const std::string& setting) { return setting.substr(0, setting.find('=')); }

void record_unused_settings(const fs::path& folder, Point& point) {
  point.unused_settings = trainer::read_summary(folder).value_or(trainer::RunSummary()).unused_settings;
  std::erase_if(point.unused_settings, [&](const std::string& key) {
    return std::ranges::count(point.settings, key, swept_key) == 0;
  });
}

/// Returns whether the trainings to a target may use a key although the timed launches do not, because
/// those override a setting of its section.
bool is_hidden_by_timing(const Rounds& rounds, const std::string& key) {
  const std::string section = key.substr(0, key.find('.') + 1);
  return rounds.seeds > 0 && std::ranges::any_of(rounds.arguments, [&](const std::string& word) {
           return word.starts_with(section) && std::ranges::count(rounds.training_arguments, word) == 0;
         });
}

/// Throws once the launches have shown that a swept setting has no effect at any point.
void reject_idle_sweep(const Rounds& rounds, const Study& study) {
  if (study.chooses) return;  // a candidate without an effect saves no time, and is dropped for that
  std::map<std::string, bool> is_idle;
  for (const std::size_t at : wanted_points(study)) {
    const Point& point = study.points[at];
    for (const std::string& setting : point.settings) {
      bool& idle = is_idle.try_emplace(swept_key(setting), true).first->second;
      idle = idle && std::ranges::count(point.unused_settings, swept_key(setting)) > 0;
    }
  }
  for (const auto& [key, idle] : is_idle)
    if (idle && !is_hidden_by_timing(rounds, key))
      throw trainer::idle_sweep_error(key, "no launch has used it");
}

/// It is kept if the launch fails.
fs::path fresh_launch_folder(const Rounds& rounds, const Point& point) {
  const fs::path folder = fs::path(rounds.folder) / "launch" / point_directory(point);
  fs::remove_all(folder);
  fs::create_directories(folder / "ranks");
  return folder;
}

void remove_launch_folder(const fs::path& folder) {
  std::error_code in_use;
  fs::remove_all(folder, in_use);
  fs::remove(folder.parent_path(), in_use);
}

Launch timed_launch(const Rounds& rounds, const SignalWatch& signals, Point& point, Study& study) {
  const fs::path folder = fresh_launch_folder(rounds, point);
  std::vector<std::string> arguments;
  if (study.script) {
    fs::create_directory(folder / kScriptOutputDirectory);
    arguments = script_arguments(*study.script, rounds, point, folder);
  } else {
    arguments = with_settings(rounds.arguments, point_settings(*rounds.config, point));
    arguments.insert(arguments.end(), {"--run-dir", folder});
  }
  RankLauncher launcher = rounds.launcher;
  std::ranges::move(placement_recorder(fs::absolute(folder / "ranks")), std::back_inserter(launcher.prefix));
  run_launch(launcher, point.ranks, arguments, folder, signals);
  if (const std::int64_t cycle = traffic_cycle(folder);
      cycle <= kMostAutomaticSteps && signals.name().empty()) {
    const int steps = timed_steps(point, rounds.steps);
    point.sync.cycle = std::max(point.sync.cycle, cycle);
    if (timed_steps(point, rounds.steps) > steps) return timed_launch(rounds, signals, point, study);
  }
  Launch times;
  if (signals.name().empty()) {
    times = study.script ? read_script_launch(folder, rounds.steps, point, study)
                         : read_launch_times(folder, point.ranks, timed_steps(point, rounds.steps),
                                             uses_simulated_time(study));
    if (!study.script) describe_launch(folder, point, study);
    study.add_note(add_traffic(folder, point.ranks, times));
    record_unused_settings(folder, point);
    if (const char* const cores = std::getenv("SLURM_CPUS_PER_TASK"))
      point.placement.allocated_cores = point.ranks * static_cast<int>(std::strtol(cores, nullptr, 10));
  }
  remove_launch_folder(folder);
  return times;
}

/// Asks `lockstep train --dry-run`, once per model. It runs where the ranks run, because this process may
/// lack their container or GPU. The count stays unknown if it fails.
void add_flops(const Rounds& rounds, const SignalWatch& signals, Point& point, const Study& study) {
  for (const Point& other : study.points)
    if (other.flops_per_sample > 0 && compute_settings(other.settings) == compute_settings(point.settings))
      point.flops_per_sample = other.flops_per_sample;
  if (point.flops_per_sample > 0) return;
  const fs::path folder = fresh_launch_folder(rounds, point);
  std::vector<std::string> arguments = with_settings(rounds.arguments, point_settings(*rounds.config, point));
  arguments.insert(arguments.end(), {"--dry-run", "--flops-file", folder / "flops"});
  try {
    run_launch(rounds.launcher, point.ranks, arguments, folder, signals);
    std::ifstream(folder / "flops") >> point.flops_per_sample;
  } catch (const Error& error) {
    std::printf("cannot count the model's FLOPs: %s\n", error.what());
  }
  remove_launch_folder(folder);
}

bool lacks_round(const Point& point, int round) {
  return std::ranges::find(point.launches, round, &Launch::round) == point.launches.end();
}

/// Whether at least three rounds determine every efficiency to within 1 %.
bool precise_enough(const Rounds& rounds, const Study& study) {
  constexpr std::size_t kFewest = 3;
  constexpr double kWidth = 0.01;
  std::vector<Row> rows = rows_of(study);
  std::erase_if(rows, [&](const Row& row) { return !rounds.covers(*row.point); });
  return std::ranges::count(rows, false, &Row::reference) > 0 &&
         std::ranges::all_of(rows, [](const Row& row) {
           const Estimate& found = row.efficiency;
           return row.reference || (row.point->launches.size() >= kFewest &&
                                    found.high - found.low < 2 * kWidth * found.value);
         });
}

/// The points to measure in a round. Odd rounds run in reverse, so that a drift in the machine's speed
/// favours no point.
std::vector<std::size_t> order_of(const Rounds& rounds, const Study& study, int round) {
  std::vector<std::size_t> order = wanted_points(study);
  std::erase_if(order, [&](std::size_t at) { return !rounds.covers(study.points[at]); });
  if (round % 2 == 1) std::ranges::reverse(order);
  return order;
}

/// The time budget of a study, and the last duration of each point.
class Budget {
 public:
  Budget(const Rounds& rounds, std::size_t points) : rounds_(rounds), durations_s_(points) {}
  void record(std::size_t point, double seconds) { durations_s_[point] = seconds; }
  /// Whether another launch of the point would end in time, if it takes as long as its last one.
  [[nodiscard]] bool fits(std::size_t point) const { return durations_s_[point] < left_s(); }
  /// The time of all missing launches. Points that have not run yet count as the longest one.
  [[nodiscard]] double eta_s(const Study& study) const {
    const double longest = std::ranges::max(durations_s_);
    double sum = 0, first = 0;  // a point's first launch runs even over budget
    for (const std::size_t at : order_of(rounds_, study, 0)) {
      if (study.points[at].launches.empty() && study.points[at].failure.empty()) first += longest;
      for (int round = 0; round < rounds_.repeat; ++round)
        if (lacks_round(study.points[at], round)) sum += durations_s_[at] > 0 ? durations_s_[at] : longest;
    }
    return std::min(sum, std::max(first, left_s()));
  }

 private:
  [[nodiscard]] double left_s() const { return begin_s_ + 60 * rounds_.minutes - now_s(); }

  const Rounds& rounds_;
  std::vector<double> durations_s_;  ///< by point; 0: not started yet
  double begin_s_ = now_s();
};

/// The number of this invocation: one more than any in `study`.
int next_call(const Study& study) {
  int last = 0;
  for (const Point& point : study.points)
    for (const Launch& launch : point.launches) last = std::max(last, launch.call);
  return last + 1;
}

/// Whether launches are disabled. Then the study must already have results.
bool report_only(const Rounds& rounds, const Study& study) {
  if (rounds.minutes > 0) return false;
  if (!rows_of(study).empty()) return true;
  throw Error(
      Fault::config,
      "--minutes 0 only reports existing results, but '" + rounds.folder + "' has none for these rank counts",
      "omit --minutes, or point --output to an existing study");
}

void print_launch(const Point& point, const Launch& times, int repeat, double seconds, double eta_s) {
  std::printf("round %d/%d  %9s%s%s  %.4g ms per step  (took %s, ETA at most %s)\n", times.round + 1, repeat,
              ranks_text(point.ranks).c_str(), batch_text(point, "  batch ").c_str(),
              settings_text(point.settings, "  ").c_str(), times.step_ms,
              trainer::duration_text(seconds).c_str(), trainer::duration_text(eta_s).c_str());
  std::fflush(stdout);
}

}  // namespace

void save_study(const Study& study, const std::string& folder) {
  write_output(folder + "/scaling.json", study_text(study));
}

std::string point_name(const Point& point) {
  std::string text = "ranks=" + std::to_string(point.ranks) + batch_text(point, ",batch=");
  for (const std::string& setting : point.settings) text += "," + setting;
  return text;
}

std::string point_directory(const Point& point) {
  constexpr std::size_t kLongestName = 200;
  const std::string text =
      point_name(point) + (point.compressor_hash.empty() ? "" : "," + point.compressor_hash);
  const std::string name = slurm::folder_name(text).substr(0, kLongestName);
  return name == text ? name : name + "-" + std::to_string(std::hash<std::string>()(text) % 1'000'000);
}

std::vector<std::string> with_settings(std::vector<std::string> arguments,
                                       const std::vector<std::string>& settings) {
  for (const std::string& setting : settings) arguments.insert(arguments.end(), {"--set", setting});
  return arguments;
}

void record_failure(const Error& error, const Rounds& rounds, Point& point, const Study& study,
                    std::vector<Error>& failures) {
  point.failure = error.what();
  save_study(study, rounds.folder);
  std::printf("skipping %s after a failure\n", point_name(point).c_str());
  std::fflush(stdout);
  const bool is_candidate = study.chooses && &point != &study.points[study.curves.front().points.front()];
  const bool is_unfit = error.fault() == Fault::config || error.fault() == Fault::diverged;
  if (!(is_candidate && is_unfit)) failures.push_back(error);
}

int missing_launches(const Rounds& rounds, const Study& study) {
  int missing = 0;
  for (int round = 0; round < (precise_enough(rounds, study) ? 1 : rounds.repeat); ++round)
    for (const std::size_t at : order_of(rounds, study, round))
      missing += lacks_round(study.points[at], round) ? 1 : 0;
  return missing;
}

bool measure(const Rounds& rounds, const SignalWatch& signals, Study& study, std::vector<Error>& failures) {
  reject_idle_sweep(rounds, study);
  if (report_only(rounds, study)) return true;
  Budget budget(rounds, study.points.size());
  const int call = next_call(study);
  std::set<std::size_t> failed;
  for (int round = 0; round < rounds.repeat && (round == 0 || !precise_enough(rounds, study)); ++round) {
    for (const std::size_t at : order_of(rounds, study, round)) try {
        Point& point = study.points[at];
        if (!lacks_round(point, round) || failed.contains(at)) continue;
        if (!point.launches.empty() && !budget.fits(at)) continue;
        const double started = now_s();
        const CoreUse others = rounds.local_only ? core_use() : CoreUse{};
        Launch times = timed_launch(rounds, signals, point, study);
        if (!signals.name().empty()) return false;
        times.round = round;
        times.call = call;
        times.other_cores = others.busy;
        times.idle_cores = others.idle;
        point.launches.push_back(times);
        point.failure.clear();
        infer_scaling_mode(study);
        save_study(study, rounds.folder);
        budget.record(at, now_s() - started);
        print_launch(point, times, rounds.repeat, now_s() - started, budget.eta_s(study));
      } catch (const Error& error) {
        failed.insert(at);
        record_failure(error, rounds, study.points[at], study, failures);
        // Each further launch would run the whole script for nothing.
        if ((study.chooses || dynamic_cast<const NoSteps*>(&error) != nullptr) && rows_of(study).empty())
          return true;
      }
    reject_idle_sweep(rounds, study);
  }
  if (study.script || study.chooses) return signals.name().empty();
  for (const std::size_t at : order_of(rounds, study, 0))
    if (!study.points[at].launches.empty() && !failed.contains(at) && signals.name().empty())
      add_flops(rounds, signals, study.points[at], study);
  return signals.name().empty();
}

}  // namespace lockstep::scaling
