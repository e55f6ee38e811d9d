#include "analysis/report/comparison.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <iterator>
#include <set>

#include "analysis/report/statistics.h"

namespace lockstep::report {

namespace {

std::vector<double> values_of(const Side& side, const std::string& name) {
  std::vector<double> values;
  for (const RunRecord& run : side.runs)
    if (const auto found = run.results.find(name); found != run.results.end() && std::isfinite(found->second))
      values.push_back(found->second);
  return values;
}

std::set<std::string> targets_of(const Side& before, const Side& after) {
  std::set<std::string> targets;
  for (const Side* side : {&before, &after})
    for (const RunRecord& run : side->runs)
      if (!run.target.empty()) targets.insert(run.target);
  return targets;
}

/// The mean, and of how many where not all runs have the figure.
std::string means_text(const std::vector<double>& values, const Side& side) {
  const Estimate mean = arithmetic_mean(values);
  return fmt::format("{:.4g}", mean.value) +
         (values.size() < side.runs.size() ? fmt::format(" (n = {})", values.size()) : "");
}

/// "1.2 (1.1 to 1.3)"; `sign` shows the direction of a difference.
std::string interval_text(const Estimate& estimate, bool sign) {
  const auto number = [&](double value) {
    return sign ? fmt::format("{:+.3g}", value) : fmt::format("{:.3f}", value);
  };
  if (!std::isfinite(estimate.low)) return number(estimate.value);
  return number(estimate.value) + " (" + number(estimate.low) + " to " + number(estimate.high) + ")";
}

/// What to make of an interval; `none` is the value of no difference.
std::string verdict_of(const Estimate& estimate, double none) {
  if (!std::isfinite(estimate.low)) return "unknown";
  return estimate.low > none || estimate.high < none ? "yes" : "no";
}

std::string speed_words(const Estimate& ratio, const Side& before, const Side& after) {
  const std::string times = fmt::format("{} has {} times the throughput of {}", after.name,
                                        interval_text(ratio, false), before.name);
  if (!std::isfinite(ratio.low)) return times + ". These runs are not enough to test for significance.";
  if (ratio.low > 1) return times + ": it is faster.";
  if (ratio.high < 1) return times + ": it is slower.";
  return times + ": the difference is not statistically significant.";
}

std::string value_words(const std::string& name, const Estimate& difference, const Side& before,
                        const Side& after) {
  if (difference.value == 0) return fmt::format("{} of {} equals that of {}.", name, after.name, before.name);
  const std::string text = fmt::format("{} of {} differs from that of {} by {}", name, after.name,
                                       before.name, interval_text(difference, true));
  if (!std::isfinite(difference.low)) return text + ". These runs are not enough to test for significance.";
  return text + (difference.low > 0    ? ": it is higher."
                 : difference.high < 0 ? ": it is lower."
                                       : ": the difference is not statistically significant.");
}

/// Adds the figure `name`, if both sides have it.
void add_figure(const std::string& name, const Side& before, const Side& after, Comparison& all) {
  const std::vector<double> from = values_of(before, name), to = values_of(after, name);
  if (from.empty() || to.empty()) return;
  const bool speed = name == kSpeed;
  const Estimate change = speed ? ratio_of_means(from, to) : difference_of_means(from, to);
  all.table.rows.push_back({name, means_text(from, before), means_text(to, after),
                            speed ? "ratio " + interval_text(change, false) : interval_text(change, true),
                            verdict_of(change, speed ? 1 : 0)});
  all.words.push_back(speed ? speed_words(change, before, after) : value_words(name, change, before, after));
}

/// Runs that share a seed and all settings are no independent ones.
void warn_of_copies(const Side& side, Comparison& all) {
  std::set<std::string> seeds;
  for (const RunRecord& run : side.runs)
    if (const auto seed = run.settings.find("run.seed"); seed != run.settings.end())
      seeds.insert(seed->second);
  if (side.runs.size() > 1 && seeds.size() == 1)
    all.words.push_back(
        fmt::format("All runs of {} use the same seed, so their metrics do not show the variation between "
                    "seeds. Vary run.seed.",
                    side.name));
}

/// What a run had learned halfway is no result of its settings; its speed is.
Side without_halfway_results(Side side, Comparison& all) {
  std::string others;
  for (RunRecord& run : side.runs) {
    if (run.status == "done") continue;
    others += (others.empty() ? "" : ", ") + run.name + (run.status.empty() ? "" : " (" + run.status + ")");
    std::erase_if(run.results,
                  [](const auto& result) { return result.first != kSpeed && result.first != kStepTime; });
    run.target.clear();
  }
  if (!others.empty())
    all.words.push_back(
        fmt::format("Unfinished runs of {} count only towards throughput: {}.", side.name, others));
  return side;
}

/// The runs that reach a target may do so soon while others fail: only all of them tell how long it takes.
void leave_out_missed(const std::string& until, Side& before, Side& after, Comparison& all) {
  bool missed = false;
  std::vector<std::string> words;
  for (const Side* side : {&before, &after}) {
    const auto wanted = static_cast<std::size_t>(std::ranges::count(side->runs, until, &RunRecord::target));
    if (wanted == 0) continue;
    const std::size_t reached = values_of(*side, "steps to " + until).size();
    missed = missed || reached < wanted;
    words.push_back(fmt::format("{} reached {} in {} of {} runs.", side->name, until, reached, wanted));
  }
  if (!missed) return;
  std::ranges::move(words, std::back_inserter(all.words));
  for (Side* side : {&before, &after})
    for (RunRecord& run : side->runs)
      for (const char* unit : {"steps to ", "seconds to "}) run.results.erase(unit + until);
}

/// A mean speed against a median one would say nothing.
void compare_like_speeds(Side& before, Side& after) {
  const auto mean = [](const RunRecord& run) { return std::isfinite(run.median_speed); };
  if (std::ranges::all_of(before.runs, mean) && std::ranges::all_of(after.runs, mean)) return;
  for (Side* side : {&before, &after})
    for (RunRecord& run : side->runs)
      if (mean(run)) run.results[kSpeed] = run.median_speed;
}

}  // namespace

Comparison compared(const Side& all_before, const Side& all_after) {
  Comparison all;
  Side before = without_halfway_results(all_before, all);
  Side after = without_halfway_results(all_after, all);
  compare_like_speeds(before, after);
  for (const std::string& until : targets_of(before, after)) leave_out_missed(until, before, after, all);
  all.table = {
      .title = after.name + " compared with " + before.name,
      .headers = {"", fmt::format("{}, mean of {}", before.name, before.runs.size()),
                  fmt::format("{}, mean of {}", after.name, after.runs.size()), "difference", "significant"}};
  std::set<std::string> names;
  for (const Side* side : {&before, &after})
    for (const RunRecord& run : side->runs)
      for (const auto& [name, value] : run.results)
        if (name != kSpeed) names.insert(name);
  add_figure(kSpeed, before, after, all);
  for (const std::string& name : names) add_figure(name, before, after, all);
  for (const Side* side : {&before, &after}) warn_of_copies(*side, all);
  return all;
}

}  // namespace lockstep::report
