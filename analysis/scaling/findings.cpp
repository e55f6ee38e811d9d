#include "analysis/scaling/findings.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <iterator>
#include <utility>

#include "analysis/scaling/bottleneck.h"
#include "analysis/scaling/caveats.h"
#include "analysis/scaling/choice.h"
#include "analysis/scaling/forecast_text.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/recommendation.h"
#include "analysis/scaling/tables.h"

namespace lockstep::scaling {

namespace {

constexpr std::size_t kMostVariants = 3;

std::string curve_name(const Curve& curve) {
  return std::string(curve.mode == Mode::weak ? "Weak" : "Strong") + " scaling" +
         settings_text(curve.settings, " with ");
}

std::string verdict(const Row& first, const Row& last) {
  if (std::isnan(last.speedup.value))
    return fmt::format("{}: {} and {} were not measured in the same round.", curve_name(*last.curve),
                       ranks_text(first.point->ranks), ranks_text(last.point->ranks));
  return fmt::format("{}: {} ranks reach {} times the throughput of {}; efficiency {}{}.",
                     curve_name(*last.curve), last.point->ranks, estimate_text(last.speedup),
                     ranks_text(first.point->ranks), estimate_text(last.efficiency),
                     std::isnan(last.speedup.low) ? ", without a confidence interval" : "");
}

/// The rows of a mode at its largest number of ranks, a curve each.
std::vector<const Row*> largest(const std::vector<Row>& rows, Mode mode) {
  std::vector<const Row*> last;
  for (const Row& row : rows) {
    if (row.curve->mode != mode) continue;
    if (!last.empty() && last.front()->point->ranks < row.point->ranks) last.clear();
    if (last.empty() || last.front()->point->ranks == row.point->ranks) last.push_back(&row);
  }
  return last;
}

/// Compares the first row with those that differ from it in one setting, which covers each swept value.
std::string sweep_finding(const std::vector<const Row*>& rows) {
  const Point& base = *rows.front()->point;
  std::vector<std::string> ratios;
  for (const Row* row : rows) {
    std::vector<std::string> own = row->point->settings;
    std::erase_if(own, [&](const std::string& each) { return std::ranges::count(base.settings, each) > 0; });
    if (own.size() == 1)
      ratios.push_back(own[0] + " has " + estimate_text(speedup_over(base, *row->point)) +
                       " times the throughput");
  }
  if (rows.size() < 3 || ratios.empty()) return "";  // throughput_finding() compares two rows
  return fmt::format("Changing one setting of {} on {} ({} scaling): {}.", settings_text(base.settings),
                     ranks_text(base.ranks), mode_name(rows.front()->curve->mode), fmt::join(ratios, "; "));
}

/// Which sizes of the curve of `first` keep the efficiency `least`, which miss it, and which are undecided.
std::string efficient_size(const std::vector<Row>& rows, const Row& first, double least) {
  const Row *kept = nullptr, *next = nullptr;  // the end of the sizes that all keep it, and the one after
  std::vector<int> above, below, undecided;    // from `next` on
  for (const Row& row : rows) {
    if (row.curve != first.curve || row.reference) continue;
    const bool keeps = row.efficiency.low >= least;
    if (keeps && next == nullptr) {
      kept = &row;
      continue;
    }
    if (next == nullptr) next = &row;
    (keeps ? above : row.efficiency.high < least ? below : undecided).push_back(row.point->ranks);
  }
  std::string text;
  if (kept != nullptr)
    text = fmt::format(" The efficiency is at least {:g} up to {}{}.", least, size_text(*kept->point),
                       next == nullptr ? ", the largest size measured" : "");
  else if (next != nullptr && above.empty() && undecided.empty())
    return fmt::format(" The efficiency is below {:g} already with {}.", least, size_text(*next->point));
  if (!undecided.empty())
    text += fmt::format(" The measurements do not show whether the efficiency reaches {:g} with {} ranks.",
                        least, fmt::join(undecided, " or "));
  if (!above.empty())
    text += fmt::format(" It is at least {:g} with {} ranks.", least, fmt::join(above, " and "));
  if (!below.empty())
    text += fmt::format(" It is below {:g} with {} ranks.", least, fmt::join(below, " and "));
  return text;
}

/// The same for the forecast sizes, relative to the measured reference `first`. Empty unless all measured
/// sizes keep the limit, and the forecast model explains at least two of them.
std::string efficient_forecast(const Study& study, const std::vector<Row>& rows, const Row& first) {
  int measured = 0, explained = 0;
  for (const Row& row : rows) {
    if (row.curve != first.curve) continue;
    if (!row.reference && !(row.efficiency.low >= study.min_efficiency)) return "";
    measured = row.point->ranks;
  }
  for (const CheckedPoint& check : study.outlook.checks) {
    if (&first != forecast_reference(rows, check.mode, check.settings)) continue;
    if (std::abs(check.model_ms / check.measured_ms - 1) > kLargestModelError) return "";
    ++explained;
  }
  const Predicted* kept = nullptr;
  for (const Predicted& size : study.outlook.points) {
    if (&first != forecast_reference(rows, size.mode, size.settings) || size.ranks <= measured) continue;
    const double per_rank = 1e3 * static_cast<double>(size.batch) / size.step_ms / size.ranks;
    const Estimate efficiency =
        proportional(per_rank * first.point->ranks / first.samples_per_s, speedup_range(size));
    if (!(efficiency.low >= study.min_efficiency) || size.ranks > kFarExtrapolation * measured) break;
    kept = &size;
  }
  if (kept == nullptr || explained < 2) return "";
  return fmt::format(" The whole range of the forecast keeps {:g} up to {}.", study.min_efficiency,
                     ranks_text(kept->ranks));
}

std::string cost_finding(const Row& row) {
  std::string text;
  if (std::isfinite(row.flops_per_s))
    text = "sustains " + flops_range_text(inversely_proportional(row.flops_per_s, row.step_ms));
  if (std::isfinite(row.training.seconds)) {
    text += fmt::format("{}would take {} for its {:.0f} steps", text.empty() ? "" : " and ",
                        time_range_text(proportional(row.training.seconds, row.step_ms)), row.training.steps);
    if (row.point->nodes > 0)
      text += ", or " +
              amount_range_text(proportional(row.training.hours_on(row.point->nodes), row.step_ms)) +
              " node-hours";
  }
  if (text.empty()) return text;
  return fmt::format("With {} ({} scaling{}), the training {}.{}", size_text(*row.point),
                     mode_name(row.curve->mode), settings_text(row.point->settings, ", "), text,
                     row.missed_target() ? " This configuration missed the target." : "");
}

void add_outliers(const Study& study, std::vector<std::string>& advice) {
  for (const Point& point : study.points) {
    std::vector<double> times;
    for (const Launch& launch : point.launches) times.push_back(launch.step_ms);
    for (const std::size_t odd : report::outliers(times))
      advice.push_back(fmt::format(
          "Launch {} on {} is an outlier: {:.3g} ms per step, compared with a median of {:.3g}.",
          point.launches[odd].round + 1, ranks_text(point.ranks), times[odd], report::median(times)));
  }
}

void add_failures(const Study& study, std::vector<std::string>& advice) {
  for (const std::size_t at : wanted_points(study))
    if (const Point& point = study.points[at]; !point.failure.empty())
      advice.push_back(fmt::format("Failed{}: {}", settings_text(point.settings, " with "),
                                   point.failure.substr(0, point.failure.find("\nTraceback"))));
}

const Row& reference_of(const std::vector<Row>& rows, const Row& row) {
  return *std::ranges::find(rows, row.curve, &Row::curve);
}

/// One that missed the target only if all did.
const Row& fastest_of(const std::vector<const Row*>& rows) {
  return **std::ranges::min_element(
      rows, {}, [](const Row* row) { return std::pair(row->missed_target(), row->step_ms.value); });
}

/// Returns a warning if an efficiency is too far above 1, or "". Larger total caches rarely add over 20 %.
std::string implausible_text(const std::vector<Row>& rows) {
  constexpr double kMostPlausible = 1.2;
  const auto most =
      std::ranges::max_element(rows, {}, [](const Row& row) { return std::fmax(row.efficiency.value, 0); });
  if (most == rows.end() || !(most->efficiency.value > kMostPlausible)) return "";
  return fmt::format(
      "An efficiency of {:.2f} on {}{} is implausible: the reference was probably slowed down. Measure again "
      "on an idle machine, with a new --output.",
      most->efficiency.value, ranks_text(most->point->ranks), settings_text(most->point->settings, " with "));
}

}  // namespace

std::vector<std::string> findings_of(const Study& study, const std::vector<Row>& rows) {
  std::vector<std::string> findings =
      study.chooses ? std::vector{choice_text(study)} : target_findings(study, rows);
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const std::vector<const Row*> last = largest(rows, mode);
    if (last.empty() || study.chooses) continue;
    findings.insert(findings.end(), {throughput_finding(study, last), sweep_finding(last)});
    for (const Row* row : last) {
      // The table has all variants, so a large sweep gets sentences only on its first and its fastest.
      const bool is_notable = last.size() <= kMostVariants || row == last.front() || row == &fastest_of(last);
      if (const Row& first = reference_of(rows, *row); is_notable && !row->reference)
        findings.push_back(verdict(first, *row) + efficient_size(rows, first, study.min_efficiency) +
                           efficient_forecast(study, rows, first));
    }
    findings.push_back(cost_finding(fastest_of(last)));
  }
  findings.push_back(implausible_text(rows));
  std::erase(findings, "");
  std::ranges::move(forecast_findings(study.outlook, rows), std::back_inserter(findings));
  std::ranges::move(caveats_of(study), std::back_inserter(findings));
  return findings;
}

std::vector<std::string> headline_of(const Study& study, const std::vector<Row>& rows,
                                     const std::vector<std::string>& findings) {
  if (study.chooses || rows.empty()) return {findings.begin(), findings.begin() + (study.chooses ? 1 : 0)};
  std::vector<std::string> headline;
  const auto take = [&](const std::string& start) {
    const auto found =
        std::ranges::find_if(findings, [&](const auto& each) { return each.starts_with(start); });
    if (!start.empty() && found != findings.end()) headline.push_back(*found);
  };
  for (const Mode mode : {Mode::strong, Mode::weak})
    if (const std::vector<const Row*> last = largest(rows, mode); !last.empty())
      take(verdict(reference_of(rows, fastest_of(last)), fastest_of(last)));
  take(implausible_text(rows));
  const std::vector<const Row*> last = largest(rows, rows.front().curve->mode);
  std::vector<const Row*> traced = last;
  std::erase_if(traced, [](const Row* row) { return row->apart; });
  if (!traced.empty()) {  // the cause and its evidence are the first two sentences, and advice follows
    const std::string text =
        describe_bottleneck(reference_of(rows, fastest_of(traced)), fastest_of(traced)) + " ";
    const std::size_t first = text.find(". "), second = text.find(". ", first + 1);
    headline.push_back(text.substr(0, (second == std::string::npos ? first : second) + 1));
  }
  take(rank_by_target(rows).trained() ? findings.front() : throughput_finding(study, last));
  take("Forecast for ");
  return headline;
}

std::vector<std::string> diagnosis_of(const Study& study, const std::vector<Row>& rows) {
  std::vector<std::string> advice;
  if (study.chooses) return advice;
  add_failures(study, advice);
  add_outliers(study, advice);
  if (!study.separate_jobs && spans_invocations(study))
    advice.emplace_back("Use a new directory (--output) to measure all points in one invocation.");
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const std::vector<const Row*> last = largest(rows, mode);
    if (last.empty() || fastest_of(last).apart) continue;
    const Row& row = fastest_of(last);
    advice.push_back(describe_bottleneck(reference_of(rows, row), row));
    if (const std::string& remedy = row.point->script.remedy; !remedy.empty())
      advice.push_back(fmt::format("Verdict of the last launch on {}{}: {}", ranks_text(row.point->ranks),
                                   settings_text(row.curve->settings, " with "), remedy));
  }
  if (std::ranges::any_of(rows, &Row::apart))
    advice.emplace_back(
        "Efficiency factors and the likely bottleneck are reported only for sync.name=bulk: with other "
        "synchronisation rules, ranks do not finish each step together, so traces cannot attribute waiting "
        "time.");
  std::ranges::move(forecast_advice(study.outlook), std::back_inserter(advice));
  return advice;
}

}  // namespace lockstep::scaling
