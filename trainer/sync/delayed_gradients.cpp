#include "trainer/sync/delayed_gradients.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "comm/compress/compression.h"
#include "comm/compress/own.h"
#include "comm/note.h"
#include "core/vector/vector.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

/// Keys of the saved state. add_missing_prediction() supplies the first for older checkpoints.
constexpr auto kPredicts = "predicts", kPrediction = "prediction";

}  // namespace

DelayedGradients::DelayedGradients(const Options& options, const SyncContext& site)
    : site_(site),
      undelayed_(kBulk.make({}, site)),
      delay_(site.options.sync.traits.delay),
      warmup_(site.options.sync.traits.warmup_steps),
      predicts_(site.options.sync.traits.predicts),
      keeps_saved_mode_(options.text("predict") == "auto"),
      losses_(site_, delay_),
      prediction_(site_, delay_) {
  const comm::Compression& compression = site.exchange.compression();
  if (!compression.any()) return;
  zero_tail_ = make_array(site.step.replica.device(), Dtype::f32, kTailElements);
  nonfinite_ = make_array(site.step.replica.device(), Dtype::i64, 1);
  // 1-bit Adam must apply an exact gradient before it freezes its second moment.
  if (compression.options().momentum.kind == comm::MomentumKind::frozen &&
      compression.exact_steps() - compression.exact_from() <= delay_)
    warmup_ = std::max(warmup_, compression.exact_steps());
}

DelayedGradients::~DelayedGradients() {
  for (const Sum& sum : sums_) sum.summed.wait();
}

std::string DelayedGradients::text() const {
  const SyncOptions& sync = site_.options.sync;
  std::string text = fmt::format("{}: after {} synchronous steps, gradients are applied {} step(s) later; ",
                                 sync.name, warmup_, delay_);
  if (sync.traits.lead > 0) text += "a rank may run that many steps ahead of the slowest; ";
  if (comm::uses_own_compressor(site_.exchange.compression().options()))
    text += "this saves no time, because the exchange of your own compressor cannot overlap; ";
  if (predicts_) return text + prediction_.text();
  if (!keeps_saved_mode_) return text + "weights are not predicted";
  return text +
         "weights are not predicted, as earlier in this run. That can cost much loss, so consider sync." +
         sync.name + ".predict=on";
}

/// The losses of step t - delay + 1 directly follow the gradients that step t applies. Without a prediction
/// they have no lag, because it would change the running statistics of runs of earlier releases.
std::int64_t DelayedGradients::loss_lag() const noexcept {
  return std::max(site_.options.sync.traits.lead, predicts_ ? delay_ - 1 : 0);
}

DelayedGradients::Sum DelayedGradients::make_sum() const {
  const Device device = site_.step.replica.device();
  Sum sum{.gradients = make_array(device, gradients().dtype, gradients().count),
          .receipt = Receipt(site_.step, site_.agreement.scalars())};
  if (const std::int64_t flags = site_.agreement.usage().count; flags > 0)
    sum.used = make_array(device, Dtype::f32, flags);
  if (site_.exchange.compression().any()) sum.invalid = make_array(device, Dtype::f32, kTailElements);
  return sum;
}

void DelayedGradients::drop() {
  for (const Sum& sum : sums_) sum.summed.wait();
  sums_.clear();
  losses_.drop();
  prediction_.drop();
}

/// An evaluation leaves other weights in the working copy.
FlatSpan DelayedGradients::predicted_weights(std::int64_t step) {
  const FlatSpan weights = step < warmup_ ? FlatSpan{} : prediction_.weights();
  if (weights.count > 0) site_.step.replica.refresh_working(weights, site_.step.compute);
  return weights;
}

void DelayedGradients::begin(const comm::StepNumbers& numbers) {
  numbers_ = numbers;
  staleness_ = reports_age_ = 0;
  applied_reports_ = warms_up() ? nullptr : std::make_shared<std::vector<comm::BucketReport>>();
  if (loaded_) std::ranges::for_each(sums_, [&](Sum& sum) { sum.step += numbers.step; });
  loaded_ = false;
  if (!warms_up()) return;
  drop();  // of a run that had no such steps
  undelayed_->begin(numbers);
}

void DelayedGradients::losses_ready() { warms_up() ? undelayed_->losses_ready() : losses_.send(); }

void DelayedGradients::gradients_ready(int slots, const Event& ready) {
  if (warms_up()) undelayed_->gradients_ready(slots, ready);
}

void DelayedGradients::update() {
  if (warms_up()) return undelayed_->update();
  if (predicts_) prediction_.before_update();
  reports_age_ = losses_.receive(loss_lag());
  send(std::ssize(sums_) < delay_ ? apply_nothing() : apply_oldest());
  if (predicts_) prediction_.after_update(numbers_);
}

/// Steps without a delay may have left squares of their first gradients.
void DelayedGradients::decide(FlatSpan gradients) {
  site_.agreement.add_first_squares(gradients.part(0, 0));
  site_.agreement.decide(gradients);
}

DelayedGradients::Sum DelayedGradients::apply_nothing() {
  site_.model.idle(numbers_.step);
  decide(gradients().part(0, 0));
  return make_sum();
}

/// Gradients can be older than the delay only if a step was left out, which is a bug.
void DelayedGradients::check_oldest() {
  staleness_ = numbers_.step - sums_.front().step;
  if (staleness_ <= delay_) return;
  throw Error(Fault::internal,
              "step " + std::to_string(numbers_.step) + " would apply gradients of step " +
                  std::to_string(sums_.front().step) + ", but the staleness bound is " +
                  std::to_string(delay_) + " steps",
              "");
}

DelayedGradients::Sum DelayedGradients::apply_oldest() {
  check_oldest();
  site_.agreement.await(sums_.front().summed);
  sums_.front().receipt.check(&site_.agreement.scalars()->skip, site_.step.compute);
  Sum oldest = std::move(sums_.front());
  sums_.pop_front();
  if (oldest.reports) applied_reports_ = oldest.reports;
  decide(oldest.gradients.span);
  site_.model.run(oldest.gradients.span, oldest.used.span, site_.exchange.stream());
  return oldest;
}

/// Starts the all-reduce of this step's gradients.
void DelayedGradients::send(Sum sum) {
  if (sum.used.span.count > 0) losses_.copy_usage(sum.used.span);
  vector::cast(gradients(), sum.gradients.span, site_.step.compute);
  const bool compressed = site_.exchange.compression().any();
  if (compressed) open_verdict(sum);
  site_.exchange.begin(sum.gradients.span, {numbers_.step + delay_, numbers_.rate, numbers_.scale});
  site_.agreement.begin_wait();  // a user's compressor blocks here
  site_.exchange.complete(site_.exchange.buckets().back().last_slot, site_.step.compute.record());
  site_.agreement.end_wait();
  if (compressed)
    commit_compression(sum);
  else
    sum.receipt.request(site_.step.collectives, site_.exchange.stream());
  sum.step = numbers_.step;
  sum.summed = site_.exchange.stream().record();
  sums_.push_back(std::move(sum));
}

/// The gradients of a skipped step are invalid, as are those of the steps that were enqueued after it.
void DelayedGradients::open_verdict(const Sum& sum) {
  vector::fill(sum.invalid.span, kUnsentGradients, site_.step.compute);
  site_.step.kernels.mix(sum.invalid.span, zero_tail_.span, 0, site_.agreement.scalars(), site_.step.compute);
}

/// The next all-reduce may need the residuals before this one is applied, so the exchange stream commits
/// them. Compressors send zeros for NaN and Inf. The flag then puts an Inf into every rank's result, which
/// reverts the residuals and skips the step that would apply it.
void DelayedGradients::commit_compression(Sum& sum) {
  Stream& stream = site_.exchange.stream();
  comm::Compression& compression = site_.exchange.compression();
  auto* tail = static_cast<StepTail*>(sum.invalid.span.data);
  site_.step.kernels.poison(tail, static_cast<const std::int64_t*>(compression.nonfinite().data), stream);
  site_.step.collectives.sum(sum.invalid.span, stream);
  vector::add({&tail->loss, 1, Dtype::f32, stream.device()}, sum.gradients.span.part(0, 1), stream);
  vector::count_nonfinite(sum.gradients.span, nonfinite_.span, stream);
  auto* rejected = static_cast<std::int32_t*>(nonfinite_.span.data);  // the low half
  sum.receipt.request(site_.step.collectives, stream);
  sum.receipt.check(rejected, stream);
  compression.accept_unless(rejected, stream);
  const auto reports = std::make_shared<std::vector<comm::BucketReport>>();
  comm::note(stream, [reports, &compression, step = numbers_.step + delay_] {
    *reports = compression.reports(step);
    for (comm::BucketReport& report : *reports) report.exposed_s = 0;  // measured for the step only
  });
  sum.reports = reports;
}

/// Empty if the results are gradients. Otherwise they include momentum, and only a run with the same
/// signature can apply them.
std::vector<std::int64_t> DelayedGradients::momentum_signature() const {
  const comm::Compression& compression = site_.exchange.compression();
  if (compression.momentum() == comm::MomentumKind::none) return {};
  return {static_cast<std::int64_t>(compression.momentum()), compression.exact_steps(), delay_};
}

/// By name, because a resumed run may freeze other parameters.
void DelayedGradients::save_usage(StateWriter unused, FlatSpan used) const {
  if (used.count == 0) return;
  std::vector<float> flags(static_cast<std::size_t>(used.count));
  copy_to_host(used, flags.data());
  for (std::size_t i = 0; i < flags.size(); ++i)
    if (flags[i] == 0) unused.integer(site_.step.replica.store().layout().slots()[i].name, 1);
}

void DelayedGradients::save(StateWriter& writer) const {
  writer.integer("microbatches", site_.options.global_microbatches);
  writer.integer("sums", std::ssize(sums_));
  if (const auto signature = momentum_signature(); !signature.empty()) writer.integers("momentum", signature);
  for (std::size_t i = 0; i < sums_.size(); ++i) {
    sums_[i].summed.wait();
    StateWriter slots = writer.scope("sum " + std::to_string(i));
    save_slots(slots, site_.step.replica.store().layout(), sums_[i].gradients.span);
    save_usage(writer.scope("unused " + std::to_string(i)), sums_[i].used.span);
  }
  losses_.save(writer, loss_lag(), std::ssize(sums_));
  writer.integer(kPredicts, predicts_ ? 1 : 0);
  if (!prediction_.uses_own_gradient()) prediction_.save(writer.scope(kPrediction));
}

std::int64_t DelayedGradients::save_alone(StateWriter& writer, std::int64_t steps) const {
  writer.integer(kPredicts, predicts_ ? 1 : 0);
  return steps;
}

void DelayedGradients::save_own(StateWriter& writer) const {
  if (prediction_.uses_own_gradient()) prediction_.save(writer.scope(kPrediction));
}

void DelayedGradients::load_own(const StateReader& reader) {
  if (predicts_ && !sums_.empty()) prediction_.load(reader.scope(kPrediction));
}

DelayedGradients::Saved DelayedGradients::saved_in(const StateReader& reader) const {
  const auto signature = reader.has("momentum") ? reader.integers("momentum") : std::vector<std::int64_t>();
  if (!reader.has("sums") || signature != momentum_signature()) return {};
  const std::int64_t count = reader.integer("sums");
  return {.first = std::max<std::int64_t>(count - delay_, 0),
          .end = count,
          .share = static_cast<float>(site_.options.global_microbatches) /
                   static_cast<float>(reader.integer("microbatches"))};
}

void DelayedGradients::load(const StateReader& reader) {
  drop();
  if (keeps_saved_mode_ && reader.has(kPredicts)) predicts_ = reader.integer(kPredicts) != 0;
  const Saved saved = saved_in(reader);
  losses_.load(reader, saved.first, saved.end, saved.share);
  for (std::int64_t i = saved.first; i < saved.end; ++i) {
    const StateReader slots = reader.scope("sum " + std::to_string(i));
    const StateReader unused = reader.scope("unused " + std::to_string(i));
    Sum& sum = sums_.emplace_back(make_sum());
    sum.step = i - saved.end;
    std::vector<float> used;
    for (const Slot& slot : site_.step.replica.store().layout().slots()) {
      used.push_back(slots.has(slot.name) && !unused.has(slot.name) ? 1 : 0);
      if (!slots.has(slot.name)) continue;  // it was frozen
      std::vector<float> values = slots.floats(slot.name, slot.shape);
      std::ranges::transform(values, values.begin(), [&](float value) { return value * saved.share; });
      write_slot(slot, sum.gradients.span, values);
    }
    if (sum.used.span.count > 0) copy_from_host(used.data(), sum.used.span);
  }
  load_own(reader);  // a prediction from the last update is shared
  loaded_ = true;
}

}  // namespace lockstep::trainer
