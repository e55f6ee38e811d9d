#include "cli/scale/scale_rounds.h"

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <set>

#include "core/error.h"
#include "core/system/host_clock.h"
#include "core/system/output.h"
#include "slurm/sweep.h"
#include "tools/report/run_record.h"
#include "tools/scaling/analysis.h"
#include "tools/scaling/machine.h"
#include "tools/scaling/plan.h"
#include "tools/scaling/run_times.h"
#include "trainer/report/progress.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;
using scaling::Point;
using scaling::Study;

/// The rest of the first line of `log` that starts with `label`.
std::string logged_line(const std::string& log, const std::string& label) {
  std::ifstream file(log);
  for (std::string line; std::getline(file, line);)
    if (line.starts_with(label + "  "))
      return line.substr(std::min(line.size(), line.find_first_not_of(' ', label.size())));
  return "";
}

/// What a launch trained, on which data and where, from the header of its log and the records of its ranks.
void describe_launch(const fs::path& folder, Point& point, Study& study) {
  const std::string log = folder / "launch.log", model = logged_line(log, "model"),
                    data = logged_line(log, "data");
  const std::string ranks = logged_line(log, "ranks"), label = "all-reduce algorithm: ";
  if (const std::size_t at = ranks.find(label); at != std::string::npos)
    point.algorithm = ranks.substr(at + label.size(), ranks.find(',', at) - at - label.size());
  const std::size_t comma = data.rfind(',');
  if (comma != std::string::npos) point.steps_per_epoch = std::strtoll(data.c_str() + comma + 1, nullptr, 10);
  std::ifstream config(folder / "run/config.yaml");
  auto settings = scaling::settings_in({std::istreambuf_iterator<char>(config), {}});
  const long threads =
      std::strtol(settings["device." + settings["device.name"] + ".threads"].c_str(), nullptr, 10);
  const bool gpu = model.find(", on cuda") != std::string::npos;
  scaling::GpuSharing sharing{.allowed = settings["device.cuda.share"] == "true"};
  if (const auto index = settings.find("device.cuda.index"); index != settings.end())
    sharing.index = static_cast<int>(std::strtol(index->second.c_str(), nullptr, 10));
  study.add_facts(scaling::read_placement(folder / "ranks", gpu ? 0 : static_cast<int>(std::max(1L, threads)),
                                          point, sharing));
  if (const char* const cores = std::getenv("SLURM_CPUS_PER_TASK"))
    point.placement.allocated_cores = point.ranks * static_cast<int>(std::strtol(cores, nullptr, 10));
  study.add_facts({"model: " + model, "data: " + data.substr(0, comma)});
}

/// Stays if the launch fails.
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

scaling::Launch launch(const Rounds& rounds, const trainer::SignalWatch& signals, Point& point,
                       Study& study) {
  const fs::path folder = fresh_launch_folder(rounds, point);
  const std::string run = folder / "run";
  std::vector<std::string> words =
      with_settings(rounds.words, scaling::point_settings(*rounds.config, point));
  words.insert(words.end(), {"--run-dir", run});
  RankLauncher starter = rounds.starter;
  std::ranges::move(scaling::placement_recorder(fs::absolute(folder / "ranks")),
                    std::back_inserter(starter.prefix));
  run_launch(starter, point.ranks, words, folder / "launch.log", signals);
  scaling::Launch times;
  if (signals.name().empty()) {
    times = scaling::read_launch_times(run, point.ranks, rounds.steps);
    describe_launch(folder, point, study);
  }
  remove_launch_folder(folder);
  return times;
}

/// Asks `lockstep train --dry-run`, once per model. It runs where the ranks run, because this process may
/// lack their container or GPU. The count stays unknown if it fails.
void count_flops(const Rounds& rounds, const trainer::SignalWatch& signals, Point& point,
                 const Study& study) {
  for (const Point& other : study.points)
    if (other.flops_per_sample > 0 && scaling::local_settings(other) == scaling::local_settings(point))
      point.flops_per_sample = other.flops_per_sample;
  if (point.flops_per_sample > 0) return;
  const fs::path folder = fresh_launch_folder(rounds, point);
  std::vector<std::string> words =
      with_settings(rounds.words, scaling::point_settings(*rounds.config, point));
  words.emplace_back("--dry-run");
  try {
    run_launch(rounds.starter, point.ranks, words, folder / "launch.log", signals);
    point.flops_per_sample = std::strtod(logged_line(folder / "launch.log", "per sample").c_str(), nullptr);
  } catch (const Error& error) {
    std::printf("cannot count the model's FLOPs: %s\n", error.what());
  }
  remove_launch_folder(folder);
}

bool lacks(const Point& point, int round) {
  return std::ranges::find(point.launches, round, &scaling::Launch::round) == point.launches.end();
}

/// Whether three rounds or more tell every efficiency to one part in a hundred.
bool tight(const Rounds& rounds, const Study& study) {
  constexpr std::size_t kFewest = 3;
  constexpr double kWidth = 0.01;
  std::vector<scaling::Row> rows = scaling::rows_of(study);
  std::erase_if(rows, [&](const scaling::Row& row) { return !rounds.covers(*row.point); });
  return std::ranges::count(rows, false, &scaling::Row::reference) > 0 &&
         std::ranges::all_of(rows, [](const scaling::Row& row) {
           const scaling::Estimate& found = row.efficiency;
           return row.reference || (row.point->launches.size() >= kFewest &&
                                    found.high - found.low < 2 * kWidth * found.value);
         });
}

/// Points that a curve wants, in the order of a round: every other one goes backwards, so that a machine that
/// grows slower favours none.
std::vector<std::size_t> order_of(const Rounds& rounds, const Study& study, int round) {
  std::vector<std::size_t> order = scaling::wanted_points(study);
  std::erase_if(order, [&](std::size_t at) { return !rounds.covers(study.points[at]); });
  if (round % 2 == 1) std::ranges::reverse(order);
  return order;
}

/// The time for a study, and what of it launches take.
class Budget {
 public:
  Budget(const Rounds& rounds, std::size_t points) : rounds_(rounds), took_s_(points) {}
  void note(std::size_t point, double seconds) { took_s_[point] = seconds; }
  /// Whether another launch of the point would end in time, if it takes as long as its last one.
  [[nodiscard]] bool fits(std::size_t point) const { return took_s_[point] < left_s(); }
  /// Of all launches that `study` lacks; points that were not started yet count as the longest one.
  [[nodiscard]] double to_go_s(const Study& study) const {
    const double longest = std::ranges::max(took_s_);
    double sum = 0;
    for (const std::size_t at : order_of(rounds_, study, 0))
      for (int round = 0; round < rounds_.repeat; ++round)
        if (lacks(study.points[at], round)) sum += took_s_[at] > 0 ? took_s_[at] : longest;
    return std::min(sum, std::max(0.0, left_s()));
  }

 private:
  [[nodiscard]] double left_s() const { return begin_s_ + 60 * rounds_.minutes - now_s(); }

  const Rounds& rounds_;
  std::vector<double> took_s_;  ///< by point; 0: not started yet
  double begin_s_ = now_s();
};

/// The number of this call, behind those whose launches `study` holds.
int next_call(const Study& study) {
  int last = 0;
  for (const Point& point : study.points)
    for (const scaling::Launch& launch : point.launches) last = std::max(last, launch.call);
  return last + 1;
}

/// Whether there is no time for launches at all. Then the study must hold some to report.
bool starts_none(const Rounds& rounds, const Study& study) {
  if (rounds.minutes > 0) return false;
  if (!scaling::rows_of(study).empty()) return true;
  throw Error(
      Fault::config,
      "--minutes 0 only reports existing results, but '" + rounds.folder + "' has none for these rank counts",
      "omit --minutes, or point --output to an existing study");
}

void tell(const Point& point, const scaling::Launch& times, int repeat, double seconds, double to_go_s) {
  const std::string settings = scaling::settings_text(point.settings);
  std::printf("round %d/%d  %9s  batch %lld%s  %.4g ms per step  (took %s, ETA at most %s)\n",
              times.round + 1, repeat, scaling::ranks_text(point.ranks).c_str(),
              static_cast<long long>(point.batch), settings.empty() ? "" : ("  " + settings).c_str(),
              times.step_ms, trainer::duration_text(seconds).c_str(),
              trainer::duration_text(to_go_s).c_str());
  std::fflush(stdout);
}

}  // namespace

void save_study(const Study& study, const std::string& folder) {
  const std::string file = folder + "/scaling.json";
  if (const std::error_code refusal = replace_file(file, scaling::study_text(study)))
    throw Error(Fault::config, "cannot write '" + file + "': " + refusal.message(),
                "choose another --output");
}

std::string point_directory(const Point& point) {
  constexpr std::size_t kLongestName = 200;
  std::string text = "ranks=" + std::to_string(point.ranks) + ",batch=" + std::to_string(point.batch);
  for (const std::string& setting : point.settings) text += "," + setting;
  const std::string name = folder_name(text).substr(0, kLongestName);
  return name == text ? name : name + "-" + std::to_string(std::hash<std::string>()(text) % 1'000'000);
}

std::vector<std::string> with_settings(std::vector<std::string> words,
                                       const std::vector<std::string>& settings) {
  for (const std::string& setting : settings) words.insert(words.end(), {"--set", setting});
  return words;
}

void record_failure(const Error& error, const Rounds& rounds, Point& point, const Study& study,
                    std::vector<Error>& failures) {
  point.failure = error.what();
  save_study(study, rounds.folder);
  std::printf("skipping %s after a failure\n", point_directory(point).c_str());
  std::fflush(stdout);
  failures.push_back(error);
}

int missing_launches(const Rounds& rounds, const Study& study) {
  int missing = 0;
  for (int round = 0; round < (tight(rounds, study) ? 1 : rounds.repeat); ++round)
    for (const std::size_t at : order_of(rounds, study, round))
      missing += lacks(study.points[at], round) ? 1 : 0;
  return missing;
}

bool measure(const Rounds& rounds, const trainer::SignalWatch& signals, Study& study,
             std::vector<Error>& failures) {
  if (starts_none(rounds, study)) return true;
  Budget budget(rounds, study.points.size());
  const int call = next_call(study);
  std::set<std::size_t> failed;
  for (int round = 0; round < rounds.repeat && (round == 0 || !tight(rounds, study)); ++round) {
    for (const std::size_t at : order_of(rounds, study, round)) try {
        Point& point = study.points[at];
        if (!lacks(point, round) || failed.contains(at)) continue;
        if (!point.launches.empty() && !budget.fits(at)) continue;
        const double started = now_s();
        const scaling::CoreUse others = rounds.local_only ? scaling::core_use() : scaling::CoreUse{};
        scaling::Launch times = launch(rounds, signals, point, study);
        if (!signals.name().empty()) return false;
        times.round = round;
        times.call = call;
        times.other_cores = others.busy;
        times.idle_cores = others.idle;
        point.launches.push_back(times);
        point.failure.clear();
        save_study(study, rounds.folder);
        budget.note(at, now_s() - started);
        tell(point, times, rounds.repeat, now_s() - started, budget.to_go_s(study));
      } catch (const Error& error) {
        failed.insert(at);
        record_failure(error, rounds, study.points[at], study, failures);
      }
  }
  for (const std::size_t at : order_of(rounds, study, 0))
    if (!study.points[at].launches.empty() && !failed.contains(at) && signals.name().empty())
      count_flops(rounds, signals, study.points[at], study);
  return signals.name().empty();
}

}  // namespace lockstep::cli
