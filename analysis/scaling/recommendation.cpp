#include "analysis/scaling/recommendation.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <set>

#include "analysis/scaling/tables.h"

namespace lockstep::scaling {

namespace {

using Candidates = std::vector<const Row*>;

/// An evaluation interval above this fraction of a training can decide the ranking.
constexpr double kCoarseEvaluation = 0.1;

/// The first of `sorted`, and all over which its `advantage` is not certainly above 1.
template <class Advantage>
Candidates indistinguishable(const Candidates& sorted, Advantage advantage) {
  Candidates best;
  for (const Row* row : sorted)
    if (best.empty() || !(advantage(*sorted.front()->point, *row->point).low > 1)) best.push_back(row);
  return best;
}

Estimate time_advantage(const Point& best, const Point& other) {
  return target_ratio(best, other, &TargetRun::seconds);
}

Estimate throughput_advantage(const Point& best, const Point& other) { return speedup_over(other, best); }

template <class Text>
std::string candidate_list(const Candidates& rows, Text text) {
  std::vector<std::string> texts;
  for (const Row* row : rows) texts.push_back(text(*row));
  return fmt::format("{}", fmt::join(texts, "; "));
}

/// "4 ranks on 2 nodes, batch 64, compress.name=int8".
std::string candidate_name(const Row& row) {
  return size_text(*row.point) + batch_text(*row.point, ", batch ") +
         settings_text(row.point->settings, ", ");
}

std::string candidate_time(const Row& row) {
  return candidate_name(row) + ", in " + time_range_text(row.target.seconds);
}

bool has_target_interval(const Row* row) { return std::isfinite(row->target.seconds.low); }

std::string tie_finding(const Study& study, const Candidates& best) {
  const auto ranks = [](const Row* row) { return row->point->ranks; };
  const Row* const smallest = *std::ranges::min_element(best, {}, ranks);
  const bool unique = std::ranges::count(best, smallest->point->ranks, ranks) == 1;
  return fmt::format(
      "The best configurations cannot be told apart by their time to the target ({}): {}. More --seeds may "
      "separate them.{}",
      study.target, candidate_list(best, candidate_time),
      unique ? " Of these, " + candidate_name(*smallest) + " needs the fewest ranks." : "");
}

std::string soonest_finding(const Study& study, const TargetRanking& ranking) {
  const Candidates& reached = ranking.reached;
  if (reached.empty())
    return fmt::format(
        "No configuration reached the target ({}) in every training, so none is recommended. Train for more "
        "steps or choose an easier target, with a new --output.",
        study.target);
  const Row& first = *reached.front();
  if (reached.size() == 1 && ranking.missed.empty())
    return fmt::format("The target ({}) was reached with {}{}.", study.target, candidate_time(first),
                       has_target_interval(&first) ? "" : "; --seeds 3 gives a confidence interval");
  if (ranking.recommended() != nullptr) {
    const std::string text =
        fmt::format("Recommended by time to the target ({}): {}.", study.target, candidate_time(first));
    if (reached.size() == 1) return text + " No other configuration reached it in every training.";
    return fmt::format("{} The next best ({}) took {} times as long.", text, candidate_name(*reached[1]),
                       estimate_text(time_advantage(*first.point, *reached[1]->point)));
  }
  if (std::ranges::all_of(ranking.best, has_target_interval)) return tie_finding(study, ranking.best);
  return fmt::format(
      "The target ({}) was reached soonest with {}{}. With fewer than three trainings, configurations cannot "
      "be told apart from chance; --seeds 3 gives confidence intervals.",
      study.target, candidate_time(first),
      reached.size() > 1 ? ", and next with " + candidate_time(*reached[1]) : "");
}

/// A training that ran out of steps shows only that its time to the target is longer than its own duration.
std::string miss_text(const Row& row, double soonest_s) {
  const std::vector<TargetRun>& runs = row.point->target_runs;
  const bool diverged = std::ranges::any_of(runs, &TargetRun::diverged);
  const bool cut_short = !diverged && std::ranges::all_of(runs, [&](const TargetRun& run) {
    return run.reached || run.seconds < soonest_s;
  });
  return fmt::format("{} (missed in {} of {}{})", candidate_name(row),
                     std::ranges::count(runs, false, &TargetRun::reached),
                     count_text(std::ssize(runs), "training"),
                     diverged    ? ", diverged"
                     : cut_short ? ", but ran out of steps before the best time, so it may win with more"
                                 : "");
}

std::string resolution_finding(const Study& study, const Row& soonest) {
  const Point& point = *soonest.point;
  const double epochs = number_setting(study.training, point.settings, "eval.every_epochs");
  double interval = number_setting(study.training, point.settings, "eval.every_steps");
  if (interval == 0) interval = (epochs > 0 ? epochs : 1) * static_cast<double>(point.steps_per_epoch);
  if (!(interval > kCoarseEvaluation * soonest.target.steps.value)) return "";
  return fmt::format(
      "The target was checked every {:.0f} steps and reached soonest after {:.0f}, so differences in "
      "convergence of up to {:.0f} % are not resolved. A shorter evaluation interval resolves them.",
      interval, soonest.target.steps.value, 100 * std::min(1.0, interval / soonest.target.steps.value));
}

std::string throughput_only_text(const Study& study) {
  const std::string text =
      "This rests on throughput only: compression and relaxed synchronisation may need more steps for the "
      "same result. ";
  if (study.script && study.target.empty())
    return text + "Add --choose to compare the time to the same loss.";
  if (!study.target.empty())
    return text + "To train to the target (" + study.target + "), repeat the command without --timing-only.";
  const bool evaluates = number_setting(study.training, {}, "eval.every_steps") > 0 ||
                         number_setting(study.training, {}, "eval.every_epochs") > 0;
  return fmt::format("{}To compare the time to a target, add --set train.until.loss=VALUE{} --seeds 3.", text,
                     evaluates ? "" : " --set eval.every_steps=N");
}

std::string fastest_settings(const Candidates& sorted, const Candidates& best, const Row& base) {
  const auto name = [](const Row& row) { return settings_text(row.curve->settings); };
  const Row& first = *sorted.front();
  const std::string where = fmt::format("of {} settings on {} ({} scaling)", sorted.size(),
                                        ranks_text(first.point->ranks), mode_name(first.curve->mode));
  const auto lead_over = [&](const Row& other) {
    return estimate_text(throughput_advantage(*first.point, *other.point)) + " times that of " + name(other);
  };
  if (best.size() == 1)
    return fmt::format("Highest throughput {}: {}, with {}{}.", where, name(first), lead_over(*sorted[1]),
                       &base == &first || &base == sorted[1] ? "" : " and " + lead_over(base));
  const bool intervals = std::all_of(best.begin() + 1, best.end(), [&](const Row* row) {
    return std::isfinite(throughput_advantage(*first.point, *row->point).low);
  });
  if (!intervals)
    return fmt::format(
        "Highest measured throughput {}: {}, with {}. With fewer than three launches, the settings cannot be "
        "told apart from chance.",
        where, name(first), lead_over(*sorted[1]));
  return fmt::format("The fastest {} cannot be told apart: {}. More launches (--repeat) may separate them.",
                     where, candidate_list(best, name));
}

}  // namespace

const Row* TargetRanking::recommended() const {
  return best.size() == 1 && has_target_interval(best.front()) ? best.front() : nullptr;
}

TargetRanking rank_by_target(const std::vector<Row>& rows) {
  TargetRanking ranking;
  std::set<const Point*> seen;
  for (const Row& row : rows) {
    if (!seen.insert(row.point).second) continue;
    if (row.point->target_runs.empty())
      ranking.untrained.push_back(&row);
    else
      (row.missed_target() ? ranking.missed : ranking.reached).push_back(&row);
  }
  std::ranges::stable_sort(ranking.reached, {}, [](const Row* row) { return row->target.seconds.value; });
  ranking.best = indistinguishable(ranking.reached, time_advantage);
  return ranking;
}

std::vector<std::string> target_findings(const Study& study, const std::vector<Row>& rows) {
  const TargetRanking ranking = rank_by_target(rows);
  if (!ranking.trained()) return {};
  std::vector<std::string> findings{soonest_finding(study, ranking)};
  const double soonest_s = ranking.reached.empty() ? 0 : ranking.reached.front()->target.seconds.value;
  if (!ranking.missed.empty())
    findings.push_back(
        "Missed the target: " +
        candidate_list(ranking.missed, [&](const Row& row) { return miss_text(row, soonest_s); }) + ".");
  if (!ranking.untrained.empty())
    findings.push_back("Not trained to the target, and so not compared: " +
                       candidate_list(ranking.untrained, candidate_name) + ".");
  if (!ranking.reached.empty()) findings.push_back(resolution_finding(study, *ranking.reached.front()));
  std::erase(findings, "");
  return findings;
}

std::string throughput_finding(const Study& study, const std::vector<const Row*>& rows) {
  Candidates sorted;
  for (const Row* row : rows)
    if (std::ranges::count(sorted, row->point, &Row::point) == 0) sorted.push_back(row);
  std::ranges::stable_sort(sorted, {}, [](const Row* row) { return row->step_ms.value; });
  const Candidates best = indistinguishable(sorted, throughput_advantage);
  std::vector<std::string> sentences;
  if (sorted.size() > 1) sentences.push_back(fastest_settings(sorted, best, *rows.front()));
  if (std::ranges::any_of(best, [](const Row* row) { return row->lossy && row->point->target_runs.empty(); }))
    sentences.push_back(throughput_only_text(study));
  else if (sorted.size() > 1 && !sorted.front()->point->target_runs.empty())
    sentences.emplace_back(sorted.front()->missed_target() ? "The fastest missed the target."
                                                           : "Choose by the time to the target instead.");
  return fmt::format("{}", fmt::join(sentences, " "));
}

}  // namespace lockstep::scaling
