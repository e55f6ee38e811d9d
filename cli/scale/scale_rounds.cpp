#include "cli/scale/scale_rounds.h"

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <fstream>

#include "core/error.h"
#include "core/system/host_clock.h"
#include "core/system/output.h"
#include "tools/scaling/analysis.h"
#include "tools/scaling/machine.h"
#include "tools/scaling/plan.h"
#include "tools/scaling/run_times.h"
#include "trainer/report/progress.h"

namespace lockstep::programs {

namespace {

namespace fs = std::filesystem;
using scaling::Point;
using scaling::Study;

/// The lines in which a launch says what it trains, on what, and over what.
std::vector<std::string> header_of(const std::string& log) {
  std::vector<std::string> lines;
  std::ifstream file(log);
  for (std::string line; std::getline(file, line) && !line.starts_with("step ");)
    for (const char* start : {"model ", "data ", "ranks "})
      if (line.starts_with(start)) lines.push_back(line.substr(0, line.find(' ')) + ": " + line.substr(9));
  return lines;
}

scaling::Launch launch(const Rounds& rounds, const trainer::SignalWatch& signals, const Point& point,
                       std::vector<std::string>& header) {
  const fs::path folder = fs::path(rounds.folder) / "launch";
  fs::remove_all(folder);
  fs::create_directories(folder);
  const std::string log = folder / "launch.log", run = folder / "run";
  std::vector<std::string> words = rounds.words;
  words.insert(words.end(), {"--run-dir", run});
  for (const std::string& setting : scaling::point_settings(*rounds.config, point))
    words.insert(words.end(), {"--set", setting});
  run_launch(rounds.starter, point.ranks, words, log, signals);
  if (!signals.name().empty()) return {};
  header = header_of(log);
  const scaling::Launch times = scaling::read_launch_times(run, point.ranks, rounds.steps);
  fs::remove_all(folder);
  return times;
}

bool lacks(const Point& point, int round) {
  return std::ranges::find(point.launches, round, &scaling::Launch::round) == point.launches.end();
}

/// Whether three rounds or more tell every efficiency to one part in a hundred.
bool tight(const Study& study) {
  constexpr std::size_t kFewest = 3;
  constexpr double kWidth = 0.01;
  const std::vector<scaling::Row> rows = scaling::rows_of(study);
  return std::ranges::count(rows, false, &scaling::Row::reference) > 0 &&
         std::ranges::all_of(rows, [](const scaling::Row& row) {
           const scaling::Estimate& found = row.efficiency;
           return row.reference || (row.point->launches.size() >= kFewest &&
                                    found.high - found.low < 2 * kWidth * found.value);
         });
}

/// Points that a curve wants, in the order of a round: every other one goes backwards, so that a machine that
/// grows slower favours none.
std::vector<std::size_t> order_of(const Study& study, int round) {
  std::vector<std::size_t> order;
  for (std::size_t at = 0; at < study.points.size(); ++at)
    if (std::ranges::any_of(study.curves, [&](const auto& curve) {
          return std::ranges::find(curve.points, at) != curve.points.end();
        }))
      order.push_back(at);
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
    for (const std::size_t at : order_of(study, 0))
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
  throw Error(Fault::config,
              "--minutes 0 only reports existing results, but '" + rounds.folder +
                  "' has none for the smallest rank count",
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

bool measure(const Rounds& rounds, const trainer::SignalWatch& signals, Study& study) {
  if (starts_none(rounds, study)) return true;
  Budget budget(rounds, study.points.size());
  const int call = next_call(study);
  for (int round = 0; round < rounds.repeat; ++round) {
    if (round > 0 && tight(study)) return true;
    for (const std::size_t at : order_of(study, round)) {
      Point& point = study.points[at];
      if (!lacks(point, round)) continue;
      if (!point.launches.empty() && !budget.fits(at)) continue;
      const double started = now_s();
      const scaling::CoreUse others = rounds.local_only ? scaling::core_use() : scaling::CoreUse{};
      std::vector<std::string> header;
      scaling::Launch times = launch(rounds, signals, point, header);
      if (!signals.name().empty()) return false;
      times.round = round;
      times.call = call;
      times.other_cores = others.busy;
      times.idle_cores = others.idle;
      point.launches.push_back(times);
      study.add_facts(header);
      save_study(study, rounds.folder);
      budget.note(at, now_s() - started);
      tell(point, times, rounds.repeat, now_s() - started, budget.to_go_s(study));
    }
  }
  return true;
}

}  // namespace lockstep::programs
