#include "comm/compress/auto/group_choice.h"

#include <algorithm>
#include <cassert>
#include <cmath>
#include <limits>

namespace lockstep::comm {
namespace {

// Each rank fills only its own table of the first all-reduce, so the sum gathers them. A table has a header,
// and then a row for each step. A time that a step lacks is infinite.
enum HeaderField : std::size_t { kReportedSteps, kIsOff };
enum TimeField : std::size_t {
  kWaitTime,
  kStepTime,
  kHiddenTime,
  kLastShare,
  kLatencyTime,
  kBulkTime,
  kHalfTime,
  kTimeFields
};
/// The steps whose times travel together. A decision is due after eight.
constexpr std::size_t kMostReportedSteps = 16, kTableRows = 1 + kMostReportedSteps;
constexpr float kLacking = std::numeric_limits<float>::infinity();

enum AnnouncedField : std::size_t {
  kNewLevel,
  kNewProbe,
  kNextSteps,
  kIsSteady,
  kNewParts,
  kAnnouncedFields
};

void write_times(const OwnTimes& times, std::span<float> row) {
  std::ranges::fill(row, kLacking);
  if (times.step) {
    row[kWaitTime] = static_cast<float>(times.step->wait_s);
    row[kStepTime] = static_cast<float>(times.step->step_s);
    row[kHiddenTime] = static_cast<float>(times.step->hidden_s);
    row[kLastShare] = static_cast<float>(times.step->last_share);
  }
  if (times.probe) {
    row[kLatencyTime] = static_cast<float>(times.probe->latency_s);
    row[kBulkTime] = static_cast<float>(times.probe->bulk_s);
    row[kHalfTime] = static_cast<float>(times.probe->half_s);
  }
}

}  // namespace

void GroupChoice::use_link(std::shared_ptr<SharedProbes> link) {
  if (link == link_) return;
  link_ = std::move(link);
  known_probes_ = 0;
}

void GroupChoice::end_step(const StepFacts& facts) {
  ended_.push_back({facts, level_});
  ++steps_;
  waiting_ = std::max(waiting_ - 1, 0);
  if (steps_ == due_) duty_ = ChoiceDuty::report;
}

std::span<float> GroupChoice::row(int rank, std::size_t index) {
  return std::span(sums_).subspan((static_cast<std::size_t>(rank) * kTableRows + index) * kTimeFields,
                                  kTimeFields);
}

/// Returns the values to sum, and plans the duty that needs their sums.
std::span<float> GroupChoice::sum_until(ChoiceDuty next) {
  duty_ = next;
  waiting_ = is_settled_ ? delay_ : static_cast<int>(has_moved_);
  return sums_;
}

std::span<float> GroupChoice::report(std::span<const OwnTimes> times, bool is_off) {
  assert(duty() == ChoiceDuty::report && times.size() <= ended_.size());
  is_overruled_ = false;
  sums_.assign(static_cast<std::size_t>(ranks_) * kTableRows * kTimeFields, 0);
  const std::size_t count = std::min(times.size(), kMostReportedSteps);
  row(rank_, 0)[kReportedSteps] = static_cast<float>(count);
  row(rank_, 0)[kIsOff] = static_cast<float>(is_off);
  for (std::size_t i = 0; i < count; ++i) write_times(times[i], row(rank_, 1 + i));
  return sum_until(ChoiceDuty::decide);
}

std::optional<std::size_t> GroupChoice::digest() {
  assert(duty() == ChoiceDuty::decide);
  std::size_t count = kMostReportedSteps;
  for (int rank = 0; rank < ranks_; ++rank) {
    if (row(rank, 0)[kIsOff] > 0) {
      level_ = 0;
      duty_ = ChoiceDuty::none;
      return std::nullopt;
    }
    count = std::min(count, static_cast<std::size_t>(row(rank, 0)[kReportedSteps]));
  }
  if (rank_ == 0 && (!choice_ || choice_->level() != level_)) choice_.emplace(level_);
  for (std::size_t i = 0; i < count; ++i) {
    add_times(ended_.front(), 1 + i);
    ended_.pop_front();
  }
  return count;
}

/// Passes a step's least times to the first rank's AutoChoice, which leaves out stragglers.
void GroupChoice::add_times(const EndedStep& step, std::size_t index) {
  if (!choice_) return;
  std::span<const float> waits_least = row(0, index);
  const double never_s = std::numeric_limits<double>::infinity();
  LinkProbe probe{never_s, never_s, never_s, step.facts.probe_share, step.facts.is_largest_probe, ranks_};
  for (int rank = 0; rank < ranks_; ++rank) {
    const std::span<const float> times = row(rank, index);
    if (times[kWaitTime] < waits_least[kWaitTime]) waits_least = times;
    probe.latency_s = std::min<double>(probe.latency_s, times[kLatencyTime]);
    probe.bulk_s = std::min<double>(probe.bulk_s, times[kBulkTime]);
    probe.half_s = std::min<double>(probe.half_s, times[kHalfTime]);
  }
  if (step.facts.is_typical && step.level == level_ && std::isfinite(waits_least[kWaitTime]))
    choice_->add(StepTime{waits_least[kStepTime], waits_least[kWaitTime], waits_least[kHiddenTime],
                          waits_least[kLastShare], step.facts.is_whole});
  if (step.facts.bytes > 0) bytes_ = step.facts.bytes;
  if (probe.share > 0 && std::isfinite(probe.bulk_s)) {
    choice_->add(probe);
    known_probes_ = link_->count + 1;
    *link_ = {.latest = probe, .bytes = probe.share * bytes_, .count = known_probes_};
  }
}

/// Passes another exchange's new probe to the AutoChoice, and returns whether there was one.
bool GroupChoice::borrow_probe() {
  if (!choice_ || known_probes_ == link_->count || bytes_ == 0) return false;
  known_probes_ = link_->count;
  LinkProbe probe = link_->latest;
  probe.share = link_->bytes / bytes_;
  probe.is_largest = probe.share >= 1;
  choice_->add(probe);
  return true;
}

/// Requests a probe only if no other exchange has a new one, or is timing one. It waits for that once, so a
/// probe that never arrives only causes a delay.
AutoDecision GroupChoice::decide_with_shared_probes(const std::vector<LevelCost>& levels) {
  if (!choice_) return {};
  if (awaits_probe_ && borrow_probe()) awaits_probe_ = false;
  AutoDecision decision = choice_->decide(levels);
  if (decision.probe_share > 0 && borrow_probe()) decision = choice_->decide(levels);
  if (decision.is_steady) known_probes_ = link_->count;  // an unwanted probe would be old when it is needed
  if (decision.probe_share == 0) return decision;
  awaits_probe_ = link_->is_probing && !awaits_probe_;
  if (awaits_probe_) decision.probe_share = 0;
  link_->is_probing = true;
  return decision;
}

Announcement GroupChoice::decide(const std::vector<LevelCost>& levels) {
  const AutoDecision decision = decide_with_shared_probes(levels);
  if (decision.level != level_) {
    // Neither the first steps nor the turns within a trial are a selection.
    if (has_changed_ && !decision.is_trying) flush();
    has_changed_ = true;
  }
  note_ = decision.note;
  if (decision.is_steady) flush();
  decided_parts_ = decision.parts;
  return {decision.level, decision.probe_share, decision.steps, decision.is_steady};
}

std::span<float> GroupChoice::announce(const Announcement& decided) {
  sums_.assign(kAnnouncedFields, 0);
  if (rank_ == 0) {
    sums_[kNewLevel] = static_cast<float>(decided.level);
    sums_[kNewProbe] = static_cast<float>(decided.probe_share);
    sums_[kNextSteps] = static_cast<float>(decided.steps);
    sums_[kIsSteady] = static_cast<float>(decided.is_steady);
    sums_[kNewParts] = static_cast<float>(decided_parts_);
  }
  return sum_until(ChoiceDuty::apply);
}

double GroupChoice::apply() {
  assert(duty() == ChoiceDuty::apply);
  duty_ = ChoiceDuty::none;
  if (is_overruled_) {
    if (sums_[kNewProbe] > 0) link_->is_probing = false;
    due_ = steps_ + 1;
    return 0;
  }
  const auto level = static_cast<std::size_t>(sums_[kNewLevel]);
  has_moved_ = has_moved_ || level != level_;
  // Each change of the parts builds a new exchange, so they change only together with the level.
  if (level != level_ || parts_ == 0) parts_ = static_cast<int>(sums_[kNewParts]);
  level_ = level;
  due_ = steps_ + static_cast<std::int64_t>(sums_[kNextSteps]);
  is_settled_ = is_settled_ || sums_[kIsSteady] > 0;
  return sums_[kNewProbe];
}

void GroupChoice::follow(std::size_t level) {
  if (level == level_) return;
  level_ = level;
  note_.clear();
  is_overruled_ = true;
}

void GroupChoice::flush() {
  if (!note_.empty()) notes_.push_back(std::exchange(note_, {}));
}

}  // namespace lockstep::comm
