// The table and the conclusion of a choice.
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <map>

#include "analysis/scaling/choice.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/script_study.h"
#include "analysis/scaling/tables.h"
#include "launch/shell_text.h"

namespace lockstep::scaling {

namespace {

std::string gap_text(const Study& study, const Estimate& gap) {
  if (std::isnan(gap.value)) return "-";
  const int decimals = static_cast<int>(std::clamp(std::ceil(1 - std::log10(tolerance_of(study))), 0.0, 9.0));
  const auto text = [&](double value) {
    const bool rounds_to_zero = std::abs(value) < 0.5 * std::pow(10, -decimals);
    return fmt::format("{:+.{}f}", rounds_to_zero ? 0 : value, decimals);
  };
  return text(gap.value) +
         (std::isnan(gap.low) ? "" : fmt::format(" ({} to {})", text(gap.low), text(gap.high)));
}

std::string set_options(const Study& study, const Point& point) {
  std::string options, arguments;
  for (const std::string& setting : point.settings)
    if (study.script && is_argument(study.script->command, setting))
      arguments += (arguments.empty() ? "" : ", ") + setting;
    else
      options += (options.empty() ? "--set " : " --set ") + launch::shell_quote(setting);
  if (arguments.empty()) return options;
  return options + (options.empty() ? "" : " and ") + arguments + " in the script's command";
}

std::string standing_text(const Candidate& candidate) {
  static const std::map<Standing, std::string> kTexts{
      {Standing::no_faster, "dropped: saves under 10 % of a step"},
      {Standing::diverged, "rejected: diverged"},
      {Standing::ended_early, "rejected: far behind, and ended early"},
      {Standing::worse, "rejected: the gap is too large"},
      {Standing::missed, "rejected: missed the target"},
      {Standing::not_sooner, "rejected: saves under 10 % of the time"},
      {Standing::undecided, "undecided"},
      {Standing::approved, "approved"}};
  const std::string& failure = candidate.point->failure;
  if (candidate.standing == Standing::failed) return "dropped: " + failure.substr(0, failure.find('\n'));
  if (candidate.standing == Standing::no_faster && has_idle_compressor(*candidate.point))
    return "dropped: the compressor is not applied";
  return kTexts.at(candidate.standing);
}

/// Returns " in 2 of 3" if only some seeds have reached the target, and else "".
std::string seeds_text(const Candidate& each) {
  if (each.reached == 0 || each.reached == each.pairs) return "";
  return fmt::format(" in {} of {}", each.reached, each.pairs);
}

std::string result_text(const Study& study, const Candidate& candidate) {
  const std::string speed = "reaches the target " + estimate_text(candidate.speedup) + " times as fast";
  return fmt::format("{}{}, with a gap of {} in the {}", candidate.reached > 0 ? speed : "misses the target",
                     seeds_text(candidate), gap_text(study, candidate.gap), metric_text(study.metric));
}

/// Returns what may decide an open candidate.
std::string advice_for(const Study& study, const Candidate& open) {
  if (lacks_other_seeds(study, *open.point)) return "One seed cannot decide that for a rule.";
  if (!(open.speedup.low > 1) && open.gap.high <= tolerance_of(study))
    return "Its training times vary, so an idle machine or more --seeds may decide.";
  if (noise_of(study) == Noise::arithmetic)
    return "The script sets its own seed, and its results vary by nondeterministic arithmetic. More --seeds "
           "repeat it, and may decide.";
  return "Its gap is not certain to be within the tolerance. More --seeds may decide, or a larger one with "
         "--choose=GAP.";
}

}  // namespace

std::string choice_name(std::vector<std::string> settings) {
  if (settings.size() > 1) std::erase(settings, "compress.name=none");
  for (std::string& each : settings)
    if (const std::size_t equals = each.find('=');
        each.substr(0, equals).ends_with(".name") || each.starts_with("preset="))
      each.erase(0, equals + 1);
    else if (const std::size_t dot = each.rfind('.', equals); dot != std::string::npos)
      each.erase(0, dot + 1);
  return settings_text(settings);
}

Table choice_table(const Study& study) {
  constexpr int kLinkColumn = 2;
  const Point& baseline = baseline_of(study);
  Table table{"Settings on " + size_text(baseline),
              {"settings", "step ms", "link ms", "MB sent", "seeds", "speed-up", "gap", "result"},
              {},
              true};
  const std::vector<Row> rows = rows_of(study);
  const auto add = [&](const Point& point, const std::string& speedup, const std::string& gap,
                       const std::string& result) {
    const auto row = std::ranges::find(rows, &point, &Row::point);
    const bool is_timed = row != rows.end();
    table.rows.push_back({choice_name(point.settings), amount_text(is_timed ? row->step_ms.value : kUnknown),
                          amount_text(is_timed ? row->link_ms : kUnknown),
                          amount_text(is_timed ? row->wire_bytes / 1e6 : kUnknown),
                          std::to_string(point.target_runs.size()), speedup, gap, result});
  };
  add(baseline, "-", "-", "baseline");
  for (const Candidate& each : candidates_of(study))
    add(*each.point, estimate_text(each.speedup) + seeds_text(each), gap_text(study, each.gap),
        standing_text(each));
  if (std::ranges::any_of(rows, [](const Row& row) { return std::isfinite(row.link_ms); })) return table;
  table.headers.erase(table.headers.begin() + kLinkColumn);
  for (std::vector<std::string>& cells : table.rows) cells.erase(cells.begin() + kLinkColumn);
  return table;
}

std::string choice_text(const Study& study) {
  if (const std::string problem = baseline_problem(study); !problem.empty())
    return "Undecided: " + problem + ".";
  const std::vector<Candidate> candidates = candidates_of(study);
  const Candidate *best = soonest(candidates, Standing::approved),
                  *open = soonest(candidates, Standing::undecided);
  std::vector<std::string> sentences;
  if (best != nullptr)
    sentences.push_back(
        fmt::format("Use {}. It {}.", set_options(study, *best->point), result_text(study, *best)));
  if (open != nullptr && open->pairs == 0) {
    sentences.emplace_back("Undecided: the study has not trained all settings yet.");
  } else if (open != nullptr && may_win(*open, best)) {
    sentences.push_back(fmt::format("Undecided: {} {}. {}", settings_text(open->point->settings),
                                    result_text(study, *open), advice_for(study, *open)));
  }
  if (const auto failed = std::ranges::count(candidates, Standing::failed, &Candidate::standing); failed > 0)
    sentences.push_back(fmt::format("{}{} of the {} could not be compared, after a failure.",
                                    sentences.empty() ? "Undecided: " : "", failed,
                                    count_text(std::ssize(candidates), "candidate")));
  if (sentences.empty())
    sentences.emplace_back(baseline_of(study).target_runs.empty()
                               ? "None helps: no setting saves 10 % of the step time."
                               : "None helps: no setting saves 10 % of the time to the same result.");
  if (noise_of(study) != Noise::seeds)
    sentences.emplace_back(
        "The script sets its own seed, so this holds only for that seed. To try others, pass {seed} as its "
        "argument.");
  return fmt::format("{}", fmt::join(sentences, " "));
}

std::string choice_method(const Study& study) {
  if (baseline_of(study).target_runs.empty()) return "";
  const std::string metric = metric_text(study.metric);
  const std::string target =
      study.target.empty() ? "the baseline's best " + metric + ", within the tolerance" : study.target;
  return fmt::format(
      "The speed-up is that of the time to the target, which is {}, in the trainings that reach "
      "it. The gap is how much worse the {} is, at its best or at the end, whichever is more. "
      "Both compare equal seeds, with 95 % confidence intervals. A setting is approved if its gap is within "
      "the tolerance of {:.2g}, by a test that allows for all candidates and seeds.",
      target, metric, tolerance_of(study));
}

}  // namespace lockstep::scaling
