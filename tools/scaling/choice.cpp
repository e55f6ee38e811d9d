#include "tools/scaling/choice.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cmath>

#include "launch/shell_text.h"
#include "tools/scaling/analysis.h"
#include "tools/scaling/run_times.h"
#include "tools/scaling/script_study.h"
#include "tools/scaling/tables.h"

namespace lockstep::scaling {

namespace {

constexpr double kLeastSpeedup = 1 / 0.9;  // a candidate must save 10 % of the time
/// The default tolerance of a loss is in nats. The share limits it for small losses, such as a squared error.
constexpr double kLossTolerance = 0.02, kLossShare = 0.05;
constexpr double kMetricShare = 0.005;  // for other metrics, such as accuracy
/// A training is ended early if it is this many tolerances behind the baseline at half as many steps.
constexpr double kHopelessGap = 3;
/// The chance that a study approves any candidate whose gap exceeds the tolerance.
constexpr double kFalseApprovals = 0.05;

enum class Standing {
  failed,
  no_faster,
  diverged,
  ended_early,
  worse,
  missed,
  not_sooner,
  undecided,
  approved
};

struct Candidate {
  const Point* point;
  std::size_t pairs = 0;  ///< the seeds that both it and the baseline have trained with
  Estimate gap = {};      ///< the larger of those of the best and the final value; positive is worse
  Estimate speedup = {};  ///< of the time to the target
  Standing standing = Standing::undecided;
};

const Point& baseline_of(const Study& study) { return study.points[study.curves.front().points.front()]; }

/// Returns 1 for a metric that should fall, and -1 for one that should rise.
double sign_of(const Study& study) { return rises(study.metric) ? -1 : 1; }

double final_value(const TargetRun& run) {
  return run.evaluations.empty() || run.ended_early ? kUnknown : run.evaluations.back().value;
}

/// Each evaluation counts as the median of itself and its neighbours, so that one outlier is not the best.
auto best_evaluation(const Study& study, const TargetRun& run) {
  const std::vector<TimedValue>& all = run.evaluations;
  return std::ranges::min_element(all, {}, [&](const TimedValue& each) {
    const double own = sign_of(study) * each.value;
    if (&each == &all.front() || &each == &all.back()) return std::pair(own, own);
    const std::array near{sign_of(study) * (&each - 1)->value, own, sign_of(study) * (&each + 1)->value};
    return std::pair(report::median(near), own);
  });
}

double best_value(const Study& study, const TargetRun& run) {
  return std::isnan(final_value(run)) ? kUnknown : best_evaluation(study, run)->value;
}

double tolerance_of(const Study& study) {
  const std::vector<TargetRun>& runs = baseline_of(study).target_runs;
  if (study.tolerance > 0 || runs.empty()) return study.tolerance;
  const double size = std::abs(best_value(study, runs.front()));
  return study.metric.ends_with("loss") ? std::min(kLossTolerance, kLossShare * size) : kMetricShare * size;
}

/// What makes the trainings of one setting differ.
enum class Noise { seeds, arithmetic, nothing };

/// A script that sets its own seed begins each training with the same losses. Equal evaluations would not
/// show that, because accuracies tie by chance.
Noise noise_of(const Study& study) {
  constexpr double kRounding = 1e-4;
  const auto is_close = [](double one, double other) {
    return std::abs(one - other) <= kRounding * std::abs(one);
  };
  bool has_pairs = false, all_equal = true;
  for (const Point& point : study.points) {
    for (std::size_t seed = 1; seed < point.target_runs.size(); ++seed) {
      const TargetRun &first = point.target_runs.front(), &run = point.target_runs[seed];
      if (std::isnan(final_value(first) + final_value(run))) continue;
      if (first.losses.size() < 2 || first.losses.size() != run.losses.size() ||
          !std::equal(first.losses.begin(), first.losses.end() - 1, run.losses.begin(), is_close))
        return Noise::seeds;
      has_pairs = true;
      all_equal = all_equal && first.losses == run.losses && final_value(first) == final_value(run);
    }
  }
  return !has_pairs ? Noise::seeds : all_equal ? Noise::nothing : Noise::arithmetic;
}

/// A compressor that gives way to a script's hook would only repeat the candidate without it.
bool has_idle_compressor(const Point& point) {
  return point.sync.compressor != "none" && std::ranges::count(point.unused_settings, "compress.name") > 0;
}

double bound(const Estimate& each, double limit) { return std::isnan(limit) ? each.value : limit; }

/// A t-test. Each of the `contenders` is tested after each seed from the third, so all these tests share
/// kFalseApprovals.
bool is_gap_proven(const Study& study, const Candidate& candidate, std::ptrdiff_t contenders) {
  const Estimate& gap = candidate.gap;
  const double margin = tolerance_of(study) - gap.value, freedom = static_cast<double>(candidate.pairs) - 1;
  if (!(gap.high > gap.value)) return margin >= 0;
  if (gap.high > tolerance_of(study)) return false;
  const double error = (gap.high - gap.value) / report::student_limit(freedom);
  const std::size_t tests = std::max<std::size_t>(candidate.pairs, kMostChoiceSeeds) - kFewestRepeats + 1;
  return 0.5 * report::student_tail(margin / error, freedom) * static_cast<double>(tests) *
             static_cast<double>(contenders) <=
         kFalseApprovals;
}

/// Whether it has the trainings that a verdict needs. Without any noise, one is the run that the user would
/// get.
bool has_enough_seeds(const Study& study, const Candidate& candidate) {
  return candidate.pairs >= (noise_of(study) == Noise::nothing ? 1 : kFewestRepeats);
}

bool baseline_reaches_target(const Study& study) {
  return study.target.empty() || std::ranges::all_of(baseline_of(study).target_runs, &TargetRun::reached);
}

/// Returns why a candidate is out, or Standing::undecided.
Standing standing_of(const Study& study, const Candidate& candidate) {
  const Point& point = *candidate.point;
  const auto any = [&](auto has) { return std::ranges::any_of(point.target_runs, has); };
  if (!point.failure.empty()) return Standing::failed;
  if (point.launches.empty() || baseline_of(study).launches.empty()) return Standing::undecided;
  if (!is_worth_training(study, point)) return Standing::no_faster;
  if (any(&TargetRun::diverged)) return Standing::diverged;
  if (any(&TargetRun::ended_early)) return Standing::ended_early;
  if (!has_enough_seeds(study, candidate)) return Standing::undecided;
  if (bound(candidate.gap, candidate.gap.low) > tolerance_of(study)) return Standing::worse;
  if (!baseline_reaches_target(study)) return Standing::undecided;
  if (!study.target.empty() && !std::ranges::all_of(point.target_runs, &TargetRun::reached))
    return Standing::missed;
  return candidate.speedup.value < kLeastSpeedup ? Standing::not_sooner : Standing::undecided;
}

/// Returns the candidates in the order of the ladder.
std::vector<Candidate> candidates_of(const Study& study) {
  const std::vector<TargetRun>& base = baseline_of(study).target_runs;
  std::vector<Candidate> candidates;
  for (const Curve& curve : std::span(study.curves).subspan(1)) {
    const Point& point = study.points[curve.points.front()];
    Candidate candidate{&point, std::min(base.size(), point.target_runs.size())};
    std::vector<double> gaps, speedups;
    for (std::size_t seed = 0; seed < candidate.pairs; ++seed) {
      const TargetRun& run = point.target_runs[seed];
      const double gap = std::max(sign_of(study) * (final_value(run) - final_value(base[seed])),
                                  sign_of(study) * (best_value(study, run) - best_value(study, base[seed])));
      if (std::isnan(gap)) continue;
      gaps.push_back(gap);
      speedups.push_back(base[seed].seconds / point.target_runs[seed].seconds);
    }
    candidate.gap = report::arithmetic_mean(gaps);
    candidate.speedup = report::geometric_mean(speedups);
    candidate.standing = standing_of(study, candidate);
    candidates.push_back(candidate);
  }
  const std::ptrdiff_t contenders = std::ranges::count(candidates, Standing::undecided, &Candidate::standing);
  for (Candidate& each : candidates)
    if (each.standing == Standing::undecided && has_enough_seeds(study, each) &&
        baseline_reaches_target(study) && is_gap_proven(study, each, contenders) &&
        bound(each.speedup, each.speedup.low) > 1)
      each.standing = Standing::approved;
  return candidates;
}

/// Returns the candidate of this standing that reaches the target soonest, or null.
const Candidate* soonest(const std::vector<Candidate>& candidates, Standing standing) {
  const Candidate* best = nullptr;
  for (const Candidate& each : candidates)
    if (each.standing == standing && (best == nullptr || each.speedup.value > best->speedup.value))
      best = &each;
  return best;
}

std::string gap_text(const Study& study, const Estimate& gap) {
  if (std::isnan(gap.value)) return "-";
  const int decimals = static_cast<int>(std::clamp(std::ceil(1 - std::log10(tolerance_of(study))), 0.0, 9.0));
  const auto text = [&](double value) { return fmt::format("{:+.{}f}", value, decimals); };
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
  return options + (options.empty() ? "" : " and ") + "the script's arguments for " + arguments;
}

std::string standing_text(const Candidate& candidate) {
  const std::string& failure = candidate.point->failure;
  switch (candidate.standing) {
    case Standing::failed:
      return "dropped: " + failure.substr(0, failure.find('\n'));
    case Standing::no_faster:
      if (has_idle_compressor(*candidate.point)) return "dropped: the compressor is not applied";
      return "dropped: saves under 10 % of a step";
    case Standing::diverged:
      return "rejected: diverged";
    case Standing::ended_early:
      return "rejected: far behind, and ended early";
    case Standing::worse:
      return "rejected: the gap is too large";
    case Standing::missed:
      return "rejected: missed the target";
    case Standing::not_sooner:
      return "rejected: saves under 10 % of the time";
    case Standing::approved:
      return "approved";
    case Standing::undecided:
      break;
  }
  return "undecided";
}

std::string result_text(const Study& study, const Candidate& candidate) {
  return fmt::format("reaches the target {} times as fast, with a gap of {} in the {}",
                     estimate_text(candidate.speedup), gap_text(study, candidate.gap),
                     metric_text(study.metric));
}

/// Returns why no candidate can be compared with the baseline, or an empty text.
std::string baseline_problem(const Study& study) {
  const Point& baseline = baseline_of(study);
  if (!baseline.failure.empty()) return "the uncompressed run has failed";
  if (std::ranges::any_of(baseline.target_runs, &TargetRun::diverged)) return "the uncompressed run diverged";
  if (!baseline_reaches_target(study)) return "the uncompressed run does not reach " + study.target;
  return "";
}

/// Whether `open` may still be chosen over `approved`, which may be null.
bool may_win(const Candidate& open, const Candidate* approved) {
  return approved == nullptr || !(open.speedup.value <= approved->speedup.value);
}

/// Returns what may decide an open candidate.
std::string advice_for(const Study& study, const Candidate& open) {
  if (!(open.speedup.low > 1) && open.gap.high <= tolerance_of(study))
    return "Its training times vary, so an idle machine or more --seeds may decide.";
  if (noise_of(study) == Noise::arithmetic)
    return "The script sets its own seed, and its results vary by nondeterministic arithmetic. More --seeds "
           "repeat it, and may decide.";
  return "Its gap is not certain to be within the tolerance. More --seeds may decide, or a larger one with "
         "--choose=GAP.";
}

/// Returns the trainings that a point will probably have had when the choice is made.
std::size_t likely_count(const Study& study, const Candidate& candidate, int seeds) {
  const std::size_t done = candidate.point->target_runs.size();
  if (candidate.standing != Standing::undecided || !is_worth_training(study, *candidate.point)) return done;
  if (noise_of(study) == Noise::nothing) return std::max<std::size_t>(done, 1);
  return std::min(static_cast<std::size_t>(seeds), std::max(done, kFewestRepeats) + 1);
}

}  // namespace

std::vector<std::size_t> likely_trainings(const Study& study, int seeds) {
  std::vector<std::size_t> counts{baseline_of(study).target_runs.size()};
  for (const Candidate& each : candidates_of(study)) {
    counts.push_back(likely_count(study, each, seeds));
    if (each.standing == Standing::undecided && noise_of(study) != Noise::nothing)
      counts.front() = std::max(counts.front(), counts.back());
  }
  return counts;
}

bool is_worth_training(const Study& study, const Point& point) {
  // Two short launches can differ by more than the threshold, so one good round is enough.
  const auto saves = [&](const Launch& launch) {
    const std::vector<Launch>& base = baseline_of(study).launches;
    const auto same = std::ranges::find(base, launch.round, &Launch::round);
    return same != base.end() && same->step_ms >= kLeastSpeedup * launch.step_ms;
  };
  return point.failure.empty() && !has_idle_compressor(point) && std::ranges::any_of(point.launches, saves);
}

std::optional<std::size_t> next_choice_training(const Study& study, int seeds) {
  if (!baseline_problem(study).empty()) return std::nullopt;
  const std::vector<Candidate> candidates = candidates_of(study);
  const Point& baseline = baseline_of(study);
  const auto order = [&](const Candidate& each) {
    return std::pair(each.pairs, -speedup_over(baseline, *each.point).value);
  };
  const std::size_t most = noise_of(study) == Noise::nothing ? 1 : static_cast<std::size_t>(seeds);
  const Candidate* next = nullptr;
  for (const Candidate& each : candidates) {
    const bool is_open = each.standing == Standing::undecided && is_worth_training(study, *each.point);
    const bool is_wanted =
        each.pairs < kFewestRepeats || may_win(each, soonest(candidates, Standing::approved));
    if (is_open && is_wanted && each.pairs < most && (next == nullptr || order(each) < order(*next)))
      next = &each;
  }
  if (next == nullptr) return std::nullopt;
  // The second seed goes to the fastest candidate first, which shows cheaply whether seeds have an effect.
  const bool is_probe = next->pairs == 1 && next->point->target_runs.size() == 1;
  const Point* const point =
      baseline.target_runs.size() == next->pairs && !is_probe ? &baseline : next->point;
  return static_cast<std::size_t>(point - study.points.data());
}

bool is_hopeless(const Study& study, std::size_t seed, const std::vector<TimedValue>& curve) {
  const std::vector<TargetRun>& runs = baseline_of(study).target_runs;
  if (seed >= runs.size() || runs[seed].evaluations.empty() || curve.empty()) return false;
  const std::vector<TimedValue>& base = runs[seed].evaluations;
  // Returns the mean over the second half of the steps up to `end`, or NaN if there is no value.
  const auto mean_until = [&](const std::vector<TimedValue>& values, std::int64_t end) {
    std::vector<double> kept;
    for (const TimedValue& each : values)
      if (2 * each.step > end && each.step <= end) kept.push_back(sign_of(study) * each.value);
    return kept.empty() ? kUnknown : report::arithmetic_mean(kept).value;
  };
  const std::int64_t step = curve.back().step;
  const double limit = mean_until(curve, step) - kHopelessGap * tolerance_of(study);
  // The second comparison is for a validation loss that rises again in all runs.
  return 2 * step >= base.back().step && step < base.back().step && mean_until(base, step / 2) < limit &&
         mean_until(base, step) < limit;
}

void apply_choice_target(Study& study) {
  const std::vector<TargetRun>& base = baseline_of(study).target_runs;
  const double sign = sign_of(study);
  for (Point& point : study.points) {
    for (std::size_t seed = 0; seed < point.target_runs.size() && !base.empty(); ++seed) {
      const double threshold =
          study.target.empty()
              ? best_value(study, base[std::min(seed, base.size() - 1)]) + sign * tolerance_of(study)
              : threshold_of(study.target);
      TargetRun& run = point.target_runs[seed];
      if (run.evaluations.empty()) continue;
      // The target counts once it stays met up to the best value, because a noisy curve may dip below it
      // long before.
      const auto meets = [&](const TimedValue& each) { return sign * each.value <= sign * threshold; };
      const auto best = best_evaluation(study, run);
      auto since = best;
      while (since != run.evaluations.cbegin() && meets(*(since - 1))) --since;
      run.reached = meets(*best);
      const TimedValue& last = run.reached ? *since : run.evaluations.back();
      run.steps = static_cast<double>(last.step);
      run.seconds = last.seconds;
      run.samples = run.steps * static_cast<double>(point.batch);
    }
  }
}

std::optional<std::vector<std::string>> chosen_settings(const Study& study) {
  const std::vector<Candidate> candidates = candidates_of(study);
  if (!baseline_problem(study).empty()) return std::nullopt;
  if (const Candidate* const best = soonest(candidates, Standing::approved)) return best->point->settings;
  for (const Standing open : {Standing::undecided, Standing::failed})
    if (soonest(candidates, open) != nullptr) return std::nullopt;
  return std::vector<std::string>();
}

std::string choice_name(std::vector<std::string> settings) {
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
    add(*each.point, estimate_text(each.speedup), gap_text(study, each.gap), standing_text(each));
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
      "The speed-up is that of the time to the target, which is {}; a training that misses it counts with "
      "its whole time. The gap is how much worse the {} is, at its best or at the end, whichever is more. "
      "Both compare equal seeds, with 95 % confidence intervals. A setting is approved if its gap is within "
      "the tolerance of {:.2g}, by a test that allows for all candidates and seeds.",
      target, metric, tolerance_of(study));
}

}  // namespace lockstep::scaling
