#include "analysis/scaling/choice.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "analysis/scaling/analysis.h"
#include "analysis/scaling/run_times.h"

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
  if (candidate.reached == 0 || (!study.target.empty() && candidate.reached < candidate.pairs))
    return Standing::missed;
  return candidate.speedup.value < kLeastSpeedup ? Standing::not_sooner : Standing::undecided;
}

/// Returns the trainings that a point will probably have had when the choice is made.
std::size_t likely_count(const Study& study, const Candidate& candidate, int seeds) {
  const std::size_t done = candidate.point->target_runs.size();
  if (candidate.standing != Standing::undecided || !is_worth_training(study, *candidate.point)) return done;
  if (noise_of(study) == Noise::nothing || lacks_other_seeds(study, *candidate.point))
    return std::max<std::size_t>(done, 1);
  const std::size_t most = std::max(done, static_cast<std::size_t>(seeds));  // --seeds may have been lowered
  return std::min(most, std::max(done, kFewestRepeats) + 1);
}

}  // namespace

std::vector<std::vector<std::string>> choice_ladder(int ranks, int groups, bool of_script) {
  using SettingList = std::vector<std::string>;
  const std::string of_groups = "sync.hybrid.groups=" + std::to_string(groups);
  // Without staleness, the defaults of `hybrid` are local SGD between its groups.
  SettingList averaging{"sync.name=hybrid", of_groups, "sync.hybrid.staleness=0"};
  // Averaging the optimizer's state would add half as many bytes again.
  if (groups == ranks) averaging = {"sync.name=local_sgd", "sync.local_sgd.momentum=keep"};
  averaging.insert(averaging.end(), {"sync.period=4", "compress.name=int4"});
  SettingList sites{"preset=across_sites"};
  if (groups != 2) sites.push_back(of_groups);
  std::vector<SettingList> all{{"compress.name=auto"},
                               {"compress.name=int8"},
                               {"compress.name=int4"},
                               {"compress.name=powersgd"},
                               averaging,
                               sites};
  if (!of_script) all.push_back({"sync.name=delayed", "compress.name=int4"});
  return all;
}

const Point& baseline_of(const Study& study) { return study.points[study.curves.front().points.front()]; }

double tolerance_of(const Study& study) {
  const std::vector<TargetRun>& runs = baseline_of(study).target_runs;
  if (study.tolerance > 0 || runs.empty()) return study.tolerance;
  const double size = std::abs(best_value(study, runs.front()));
  return study.metric.ends_with("loss") ? std::min(kLossTolerance, kLossShare * size) : kMetricShare * size;
}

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

bool lacks_other_seeds(const Study& study, const Point& point) {
  // Identical evaluations also reveal a fixed seed, if the training losses for noise_of() are not recorded.
  const auto repeats = [&](const TargetRun& run) {
    return std::ranges::equal(run.evaluations, point.target_runs.front().evaluations, {}, &TimedValue::value,
                              &TimedValue::value);
  };
  return synchronisation_of(study, point).rule != "bulk" &&
         (noise_of(study) != Noise::seeds ||
          (point.target_runs.size() >= kFewestRepeats && std::ranges::all_of(point.target_runs, repeats)));
}

bool has_idle_compressor(const Point& point) {
  return point.sync.compressor != "none" && std::ranges::count(point.unused_settings, "compress.name") > 0;
}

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
      if (run.reached && base[seed].reached) speedups.push_back(base[seed].seconds / run.seconds);
    }
    candidate.gap = report::arithmetic_mean(gaps);
    candidate.speedup = report::geometric_mean(speedups);
    candidate.reached = speedups.size();
    candidate.standing = standing_of(study, candidate);
    candidates.push_back(candidate);
  }
  const std::ptrdiff_t contenders = std::ranges::count(candidates, Standing::undecided, &Candidate::standing);
  for (Candidate& each : candidates)
    if (each.standing == Standing::undecided && has_enough_seeds(study, each) &&
        baseline_reaches_target(study) && is_gap_proven(study, each, contenders) &&
        bound(each.speedup, each.speedup.low) > 1 && !lacks_other_seeds(study, *each.point))
      each.standing = Standing::approved;
  return candidates;
}

const Candidate* soonest(const std::vector<Candidate>& candidates, Standing standing) {
  const Candidate* best = nullptr;
  for (const Candidate& each : candidates)
    if (each.standing == standing &&
        (best == nullptr || each.speedup.value > std::fmax(best->speedup.value, 0)))
      best = &each;
  return best;
}

std::string baseline_problem(const Study& study) {
  const Point& baseline = baseline_of(study);
  if (!baseline.failure.empty()) return "the uncompressed run has failed";
  if (std::ranges::any_of(baseline.target_runs, &TargetRun::diverged)) return "the uncompressed run diverged";
  if (!baseline_reaches_target(study)) return "the uncompressed run does not reach " + study.target;
  return "";
}

bool may_win(const Candidate& open, const Candidate* approved) {
  return approved == nullptr || !(open.speedup.value <= approved->speedup.value);
}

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
    const bool is_open = each.standing == Standing::undecided && is_worth_training(study, *each.point) &&
                         (each.pairs == 0 || !lacks_other_seeds(study, *each.point));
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

}  // namespace lockstep::scaling
