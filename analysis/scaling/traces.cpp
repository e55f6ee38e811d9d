// Takes steps apart: what the compute track of each rank did, and why it stood still.
#include <algorithm>
#include <cmath>
#include <utility>

#include "analysis/report/diagnosis_text.h"
#include "analysis/scaling/run_times.h"

namespace lockstep::scaling {

namespace {

constexpr const char* kSums = "wait for sums";

using Interval = std::pair<double, double>;

/// How long any of them runs.
double length(std::vector<Interval> intervals) {
  std::ranges::sort(intervals);
  double sum = 0, end = 0;
  for (const Interval& next : intervals) {
    const double from = std::max(next.first, end);
    sum += std::max(0.0, next.second - from);
    end = std::max(end, next.second);
  }
  return sum;
}

/// How long something of `some` runs while nothing of `others` does.
double length_beside(const std::vector<Interval>& some, std::vector<Interval> others) {
  const double busy = length(others);
  others.insert(others.end(), some.begin(), some.end());
  return length(others) - busy;
}

/// A step lasts from one wait for sums to the next, for ranks leave that together. Where a rule of
/// synchronisation has no such wait in every step, it lasts from its first kernel to that of the next. The
/// first traced one is left out.
std::vector<Interval> windows_of(const std::vector<Span>& spans) {
  std::vector<double> ends, begins;
  std::int64_t step = -1;
  for (const Span& span : spans) {
    if (span.track != "compute") continue;
    if (span.name == kSums) ends.push_back(span.end);
    if (span.step != step) begins.push_back(span.begin);
    step = span.step;
  }
  const bool waits = ends.size() == begins.size();
  const std::vector<double>& marks = waits ? ends : begins;
  std::vector<Interval> windows;
  for (std::size_t mark = waits ? 1 : 2; mark < marks.size(); ++mark)
    windows.emplace_back(marks[mark - 1], marks[mark]);
  return windows;
}

/// The parts in the window of the spans that `wanted` picks.
template <class Wanted>
std::vector<Interval> inside(const std::vector<Span>& spans, const Interval& window, Wanted wanted) {
  std::vector<Interval> found;
  for (const Span& span : spans) {
    const double begin = std::max(span.begin, window.first), end = std::min(span.end, window.second);
    if (begin < end && wanted(span)) found.emplace_back(begin, end);
  }
  return found;
}

/// One step of one rank, in ms.
struct RankStep {
  double all = 0;
  Phases phases;
  [[nodiscard]] double busy() const { return all - phases.exposed - phases.data; }
  /// Until it came to the sums.
  [[nodiscard]] double own() const { return all - phases.exposed; }
};

RankStep traced_step(const std::vector<Span>& spans, const Interval& window) {
  const auto on = [&](const std::string& track, const std::string& start = "") {
    return inside(spans, window,
                  [&](const Span& span) { return span.track == track && span.name.starts_with(start); });
  };
  const auto named = [&](const std::string& start) { return length(on("compute", start)); };
  const double kernels = length(inside(spans, window, [](const Span& span) {
    return span.track == "compute" && span.name != "feed" && span.name != kSums;
  }));
  RankStep step{.all = window.second - window.first};
  Phases& phases = step.phases;
  phases.data = named("feed") + length_beside(on("host"), on("compute"));
  phases.forward = named("forward") - named("forward again");
  phases.backward = named("backward") + named("forward again");
  phases.exposed = named(kSums);
  phases.update = kernels - phases.forward - phases.backward;
  phases.other = std::max(0.0, step.busy() - kernels);
  phases.communication = length(on("communication"));
  return step;
}

void add_phases(const Phases& more, double weight, Phases& sum) {
  for (double Phases::*part : {&Phases::data, &Phases::forward, &Phases::backward, &Phases::update,
                               &Phases::exposed, &Phases::other, &Phases::communication})
    sum.*part += weight * more.*part;
}

/// Adds one step of all ranks.
void add_step(const std::vector<RankStep>& ranks, double weight, Launch& launch) {
  const double share = weight / static_cast<double>(ranks.size());
  double least_wait = ranks.front().phases.data, all = 0, busy = 0;
  for (std::size_t rank = 0; rank < ranks.size(); ++rank) {
    const RankStep& step = ranks[rank];
    add_phases(step.phases, share, launch.phases);
    launch.ranks[rank].busy_ms += weight * step.busy();
    launch.ranks[rank].samples_ms += weight * step.phases.data;
    all += share * step.all;
    busy += share * step.busy();
    least_wait = std::min(least_wait, step.phases.data);
  }
  const auto last = std::ranges::max_element(ranks, {}, &RankStep::own);
  launch.ranks[static_cast<std::size_t>(last - ranks.begin())].last += weight;
  launch.traced_ms += all;
  launch.least_work_ms += weight * std::ranges::min_element(ranks, {}, &RankStep::busy)->busy();
  launch.waits.communication += all - weight * last->own();
  launch.waits.samples += weight * least_wait;
  launch.waits.uneven_samples += weight * (last->phases.data - least_wait);
  launch.waits.uneven_work += weight * last->busy() - busy;
}

}  // namespace

void add_traces(const std::vector<std::vector<Span>>& ranks, Launch& launch) {
  std::vector<std::vector<Interval>> windows;
  for (const std::vector<Span>& spans : ranks) windows.push_back(windows_of(spans));
  const std::size_t steps = std::ranges::min_element(windows, {}, &std::vector<Interval>::size)->size();
  if (steps == 0) return;
  launch.ranks.resize(ranks.size());
  for (std::size_t step = 0; step < steps; ++step) {
    std::vector<RankStep> all;
    for (std::size_t rank = 0; rank < ranks.size(); ++rank)
      all.push_back(traced_step(ranks[rank], windows[rank][step]));
    add_step(all, 1 / static_cast<double>(steps), launch);
  }
}

void add_simulated_work(const std::vector<double>& computed_ms, Launch& launch) {
  std::vector<RankStep> ranks;
  for (const double work_ms : computed_ms) {
    const double waited_ms = std::max(0.0, launch.step_ms - work_ms);
    const double link_ms = std::max(0.0, launch.step_ms - std::ranges::max(computed_ms));
    ranks.push_back({launch.step_ms, {.exposed = waited_ms, .other = work_ms, .communication = link_ms}});
  }
  launch.phases = {};
  launch.ranks.resize(ranks.size());
  add_step(ranks, 1, launch);
  launch.waited_ms = launch.phases.exposed;
  launch.is_simulated = true;
}

void add_diagnosis(const trainer::LiveStatus& status, Launch& launch) {
  std::vector<RankStep> ranks;
  for (const trainer::RankStatus& rank : status.ranks) {
    const trainer::StepPhases& ms = rank.phases_ms;
    if (!(ms.wait >= 0 && report::total_ms(ms) > 0)) return;
    const auto known = [](double value) { return std::fmax(value, 0); };
    ranks.push_back({report::total_ms(ms),
                     {.data = known(ms.data),
                      .forward = known(ms.forward),
                      .backward = known(ms.backward),
                      .update = known(ms.optimizer),
                      .exposed = ms.wait,
                      .other = known(ms.other)}});
  }
  if (ranks.empty()) return;
  launch.ranks.resize(ranks.size());
  add_step(ranks, 1, launch);
  // These are means over steps, in which even the slowest rank waits whenever another one is last.
  const double in_turn = std::fmax(launch.waits.communication - status.exposed_comm_ms, 0);
  launch.waits.communication -= in_turn;
  launch.waits.uneven_work += in_turn;
}

}  // namespace lockstep::scaling
