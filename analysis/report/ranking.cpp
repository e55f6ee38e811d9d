#include "analysis/report/ranking.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <limits>
#include <optional>
#include <set>
#include <utility>

#include "core/error.h"
#include "core/excerpt.h"
#include "trainer/metric/criterion.h"

namespace lockstep::report {

namespace {

constexpr const char* kTrainingLoss = "training loss";

/// A run that was interrupted has no summary, but may have been evaluated.
double ranked_value(const RunRecord& run, const std::string& name) {
  if (run.status == "failed") return kUnknown;
  if (name == "seconds") return run.seconds;
  if (name == kTrainingLoss) return run.training_loss;
  if (const auto found = run.results.find(name); found != run.results.end()) return found->second;
  return !run.evaluations.empty() && run.evaluations.back().metric == name ? run.evaluations.back().value
                                                                           : kUnknown;
}

/// Returns whether higher values of the result `name` are better, or nothing if that is unknown. A run that
/// selected its best checkpoint by this result has recorded the direction.
std::optional<bool> higher_is_better(const std::string& name, const std::vector<RunRecord>& runs) {
  for (const RunRecord& run : runs)
    if (!run.evaluations.empty() && run.evaluations.back().metric == name &&
        !run.evaluations.back().mode.empty())
      return run.evaluations.back().mode != "min";
  if (name == kStepTime || name.starts_with("seconds") || name.starts_with("steps")) return false;
  return name.ends_with("/s") ? true : trainer::known_direction(name);
}

/// Removes a suffix "=max" or "=min" from `by`. Returns whether it was "=max", or nothing if there is no
/// suffix.
std::optional<bool> take_direction(std::string& by) {
  if (!by.ends_with("=max") && !by.ends_with("=min")) return std::nullopt;
  const bool higher = by.ends_with("=max");
  by.resize(by.rfind('='));
  return higher;
}

/// The primary metric of most runs.
std::string common_metric(const std::vector<RunRecord>& runs) {
  std::map<std::string, int> counts;
  for (const RunRecord& run : runs)
    if (!run.evaluations.empty() && !run.evaluations.back().metric.empty())
      ++counts[run.evaluations.back().metric];
  const auto compares_speed = [](const RunRecord& run) { return run.of_script && !run.in_sweep; };
  if (counts.empty()) return std::ranges::any_of(runs, compares_speed) ? kStepTime : kTrainingLoss;
  return std::ranges::max_element(counts, {}, [](const auto& count) { return count.second; })->first;
}

/// The results that decide the order, the most important first.
std::vector<std::string> ranking_criteria(const std::vector<RunRecord>& runs, const std::string& by) {
  std::set<std::string> targets, known{"seconds", kTrainingLoss};
  for (const RunRecord& run : runs) {
    if (run.status == "done") targets.insert(run.target);
    for (const auto& result : run.results) known.insert(result.first);
  }
  const std::string metric = common_metric(runs);
  if (by.empty() && targets.size() == 1 && !targets.begin()->empty())
    return {"seconds to " + *targets.begin(), metric};
  if (by.empty() || by == metric) return {metric};
  if (known.contains(by)) return {by, metric};
  throw Error(Fault::config, "--rank-by: no run has the result '" + excerpt(by) + "'",
              fmt::format("choose one of: {}", fmt::join(known, ", ")));
}

/// Smaller is better.
std::vector<double> ranking_key(const RunRecord& run, const std::vector<std::string>& criteria,
                                const std::set<std::string>& falling) {
  std::vector<double> key{run.status == "done" ? 0.0 : run.status == "failed" ? 2.0 : 1.0};
  for (const std::string& name : criteria) {
    const double value = ranked_value(run, name);
    key.push_back(!std::isfinite(value)    ? std::numeric_limits<double>::infinity()
                  : falling.contains(name) ? value
                                           : -value);
  }
  return key;
}

/// Keys with more than one value. The settings of a component that only some runs select do not count.
std::set<std::string> differing_keys(const std::vector<RunRecord>& runs) {
  std::map<std::string, std::string> first;
  std::set<std::string> keys;
  for (const RunRecord& run : runs)
    for (const auto& [key, value] : run.settings)
      if (!key.starts_with("slurm.") && first.emplace(key, value).first->second != value) keys.insert(key);
  return keys;
}

/// Empty unless runs with different loss settings are ranked by a result that depends on them.
std::string loss_warning(const std::vector<std::string>& criteria, const std::set<std::string>& keys) {
  const auto key =
      std::ranges::find_if(keys, [](const std::string& each) { return each.starts_with("loss."); });
  const std::string& name = criteria.front();
  if (key == keys.end() ||
      (name.find("loss") == std::string::npos && name.find("perplexity") == std::string::npos))
    return "";
  return fmt::format(
      "Warning: the runs differ in {}, so their losses are not comparable. Choose another result with "
      "--rank-by.",
      *key);
}

/// "a: rate.peak=0.1, run.seed=2". Settings that the name contains, as in a Slurm sweep, are not repeated.
std::string run_label(const RunRecord& run, const std::set<std::string>& keys) {
  std::vector<std::string> settings;
  for (const auto& [key, value] : run.settings)
    if (keys.contains(key) && ("," + run.name + ",").find("," + key + "=" + value + ",") == std::string::npos)
      settings.push_back(key + "=" + value);
  std::string name;
  for (const char c : run.name) name += c == ',' ? ", " : std::string(1, c);
  return settings.empty() ? name : fmt::format("{}: {}", name, fmt::join(settings, ", "));
}

std::string ranked_text(double value) {
  return !std::isfinite(value)
             ? "-"
             : fmt::format(fmt::runtime(std::abs(value) < 1e4 ? "{:.4g}" : "{:.0f}"), value);
}

std::string state_of(const RunRecord& run) { return run.status.empty() ? "unknown" : run.status; }

std::string unfinished_reason(const RunRecord& run) {
  if (!run.reason.empty()) return readable(run.reason);
  return run.status == "running" ? "still running, or killed"
                                 : "it recorded no outcome; see the log of its job";
}

}  // namespace

Ranking rank_runs(std::vector<RunRecord> runs, std::string by) {
  std::optional<bool> direction = take_direction(by);
  const std::vector<std::string> criteria = ranking_criteria(runs, by);
  if (!direction) direction = higher_is_better(criteria.front(), runs);
  // Without `by`, the direction is known: the runs have kept their highest value as the best.
  const bool is_guess = !direction && !by.empty();
  for (RunRecord& run : runs)
    for (const auto& [name, value] : run.facts)
      if (name == "ranks") run.settings[name] = value;
  const std::set<std::string> keys = differing_keys(runs);
  std::set<std::string> falling;
  for (const std::string& name : criteria)
    if (!(name == criteria.front() ? direction : higher_is_better(name, runs)).value_or(true))
      falling.insert(name);
  std::ranges::stable_sort(runs, {},
                           [&](const RunRecord& run) { return ranking_key(run, criteria, falling); });
  Ranking ranking;
  Table& table = ranking.table;
  table = {fmt::format("Runs by {}, {} first", fmt::join(criteria, ", then "), is_guess ? "highest" : "best"),
           {"#", "status"},
           {},
           true};
  table.headers.insert(table.headers.end(), criteria.begin(), criteria.end());
  table.headers.insert(table.headers.end(), {"steps", "time", "run and settings that differ"});
  ranking.unfinished = {"Runs that did not finish", {"#", "status", "reason"}, {}, true};
  std::map<std::string, int> states;
  for (const RunRecord& run : runs) {
    std::vector<std::string> row{std::to_string(table.rows.size() + 1), state_of(run)};
    for (const std::string& name : criteria) {
      const double value = ranked_value(run, name);
      const bool missed = run.status == "done" && name.starts_with("seconds to ") && !std::isfinite(value);
      row.push_back(missed ? "not reached" : ranked_text(value));
    }
    row.insert(row.end(), {ranked_text(run.last_step),
                           std::isfinite(run.seconds) ? trainer::duration_text(run.seconds) : "-",
                           run_label(run, keys)});
    table.rows.push_back(row);
    if (run.status != "done") ranking.unfinished.rows.push_back({row[0], row[1], unfinished_reason(run)});
    ++states[state_of(run)];
  }
  std::vector<std::string> counts;
  for (const auto& [state, count] : states) counts.push_back(fmt::format("{} {}", count, state));
  ranking.summary.push_back(fmt::format("{} run(s): {}.", runs.size(), fmt::join(counts, ", ")));
  if (is_guess)
    ranking.summary.push_back(fmt::format(
        "It is not known whether {0} should rise or fall: pass --rank-by {0}=max or {0}=min.", by));
  else if (states.contains("done") && std::isfinite(ranked_value(runs.front(), criteria.front())))
    ranking.summary.push_back(
        fmt::format("Best: {} ({}: {}).", runs.front().name, criteria.front(), table.rows.front()[2]));
  if (const std::string warning = loss_warning(criteria, keys); !warning.empty())
    ranking.summary.push_back(warning);
  ranking.runs = std::move(runs);
  return ranking;
}

std::string ranking_text(const Ranking& ranking) {
  std::string text = terminal_table(ranking.table) + "\n";
  if (!ranking.unfinished.rows.empty()) text += terminal_table(ranking.unfinished) + "\n";
  for (const std::string& sentence : ranking.summary) text += terminal_table({sentence, {}, {}});
  return text;
}

}  // namespace lockstep::report
