#include "comm/compress/audit/audit.h"

#include <algorithm>
#include <utility>

#include "core/error.h"

namespace lockstep::comm::audit {
namespace {

/// The steps between later audits. A prime meets each of several alternating passes.
constexpr std::int64_t kAuditPeriod = 7;
/// The steps after which the sums of an audit have almost always reached the host.
constexpr std::int64_t kHostDelaySteps = 1, kGpuDelaySteps = 3;
/// So many audits follow each new exchange without a gap.
constexpr std::int64_t kFirstAudits = std::int64_t{kAgreeingWindows} * kWindowAudits;

}  // namespace

void Audit::restart(const AuditedExchange& exchange) {
  compresses_ = exchange.compresses;
  tensors_.clear();
  std::set<std::string> normalised;
  for (const AuditedTensor& tensor : exchange.tensors) {
    include(tensor);
    if (tensor.has_running_rms) normalised.insert(tensor.name);
  }

  // The running RMS survives the time between two compressing exchanges.
  const bool awaits_exchange = compresses_ && tensors_.empty();
  if (!awaits_exchange) {
    if (!std::ranges::includes(normalised_, normalised)) filled_step_ = steps_ + exchange.fill_steps;
    normalised_ = std::move(normalised);
  }

  first_step_ = steps_;
  in_a_row_ = std::max<std::int64_t>(filled_step_ - steps_, 0) + kFirstAudits;
  pending_.clear();
  strikes_ = {};
  begin_window();
}

void Audit::include(const AuditedTensor& tensor) { tensors_[tensor.name] = tensor; }

void Audit::hurry() { in_a_row_ = std::max<std::int64_t>(in_a_row_, kWindowAudits); }

void Audit::begin_window() {
  places_ = {.window = places_.window + 1, .seed = steps_};
  sampled_ = 0;
}

bool Audit::is_due() const { return compresses_ && (in_a_row_ > 0 || steps_ % kAuditPeriod == 0); }

bool Audit::is_typical() const {
  const bool has_exchange = !tensors_.empty() && steps_ > first_step_;
  return !compresses_ || (has_exchange && steps_ >= filled_step_);
}

void Audit::end_step(Sampled sampled) {
  ++steps_;
  if (sampled != Sampled::no) {
    --in_a_row_;
    ++sampled_;
    const std::int64_t delay = sampled == Sampled::on_gpu ? kGpuDelaySteps : kHostDelaySteps;
    pending_.push_back(
        {.ripe_step = steps_ + delay, .window = places_.window, .ends_window = sampled_ == kWindowAudits});
  }
  // The steps that fill the running RMS have too small an error, so no window contains them.
  if (sampled_ == kWindowAudits || steps_ <= filled_step_) begin_window();
}

bool Audit::has_ripe_audit() const { return !pending_.empty() && steps_ >= pending_.front().ripe_step; }

std::vector<Share> Audit::evaluate(std::span<const float> sums, std::span<const SampledTensor> tensors) {
  if (pending_.empty()) throw Error(Fault::internal, "no audit is pending");
  const std::vector<Tolerance> tolerances = tolerances_of(tensors);
  const std::optional<Reading> reading = read_sample(sums, tensors, members_);
  const Pending oldest = pending_.front();
  pending_.pop_front();
  ++evaluated_;
  if (!reading) {
    failure_ = kDifferentValues;
    return {};
  }
  any_flag_ = reading->any_flag;
  check_estimate(*reading, tolerances);
  add_to_window(*reading, oldest.window);
  return oldest.ends_window ? window_shares() : std::vector<Share>();
}

std::vector<Tolerance> Audit::tolerances_of(std::span<const SampledTensor> tensors) const {
  std::vector<Tolerance> tolerances;
  for (const SampledTensor& tensor : tensors) {
    const auto known = tensors_.find(tensor.name);
    if (known == tensors_.end())
      throw Error(Fault::internal, "the audited exchange has no tensor '" + tensor.name + "'");
    tolerances.push_back(known->second.tolerance);
  }
  return tolerances;
}

void Audit::check_estimate(const Reading& reading, std::span<const Tolerance> tolerances) {
  const std::vector<std::string> faulty = strikes_.add(reading.tensors, tolerances);
  if (!faulty.empty()) failure_ = "the decoded values of " + listing(faulty) + " are far from the true mean";
  if (strikes_.any()) {
    // Audits without a gap settle the suspicion soon, and other places rule out an unlucky sample.
    in_a_row_ = std::max(in_a_row_, 1 + kGpuDelaySteps);
    begin_window();
  }
}

void Audit::add_to_window(const Reading& reading, std::int64_t window) {
  if (window != summed_window_) {
    summed_window_ = window;
    sums_.clear();
    summed_names_.clear();
  }
  for (const Measurement& found : reading.tensors) {
    if (tensors_.at(found.name).compressor == "none" || !is_finite(found)) continue;
    if (!sums_.contains(found.name)) summed_names_.push_back(found.name);
    sums_[found.name].add(found);
  }
}

std::vector<Share> Audit::window_shares() const {
  std::vector<Share> shares;
  for (const std::string& name : summed_names_) {
    Share& share = shares.emplace_back(sums_.at(name).share(normalised_.contains(name)));
    share.name = name;
    share.compressor = tensors_.at(name).compressor;
  }
  return shares;
}

}  // namespace lockstep::comm::audit
