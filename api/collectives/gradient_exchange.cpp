#include "api/collectives/gradient_exchange.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <string>

#include "comm/compress/compression.h"
#include "comm/compress/own.h"
#include "comm/compress/patterns/normalised.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/compress/rules.h"
#include "comm/exchange_settings.h"
#include "core/vector/vector.h"

namespace lockstep::api {
namespace {

/// Shared windows are only freed with the context, so a program that keeps creating exchanges must not get
/// one for each. Four cover the optimizers of a GAN or an actor-critic model.
constexpr int kSharedExchanges = 4;
/// Error feedback divides by the learning rate, so smaller ones count as 0.
constexpr float kSmallestRate = 1e-20f;
/// The values with one scale in int8 and int4. The gradients of two tensors can differ by any factor.
constexpr std::int64_t kScaledBlock = 256;

comm::ExchangeOptions loop_exchange_options(const Config& config, Device device) {
  comm::ExchangeOptions options = comm::exchange_options(config, {});
  options.device = device;
  options.compression.alignment = kScaledBlock;
  options.compression.tally = std::make_shared<comm::CompressionTally>();
  return options;
}

}  // namespace

GradientExchange::GradientExchange(Communicator& ranks, int number, const SlotLayout& layout, Device device,
                                   const Config& config)
    : ranks_(ranks),
      number_(number),
      device_(ranks.stream(device).device()),
      collectives_(ranks.connect(config, device)),
      counters_(make_array(device, Dtype::i64, 2)),
      numbers_{.scale = 1.0f / static_cast<float>(ranks.size())},
      exchange_(layout, *collectives_, loop_exchange_options(config, device)),
      order_(ranks.launch_order(device)) {
  const std::size_t bytes = static_cast<std::size_t>(layout.stored_count()) * sizeof(float);
  if (number < kSharedExchanges) gradients_.memory = collectives_->shared_memory(bytes);
  if (gradients_.memory.data() == nullptr) gradients_.memory = allocate(device, bytes);
  gradients_.span = gradients_.memory.view(Dtype::f32, layout.stored_count());
  for (const Slot& slot : layout.slots())
    addresses_.push_back(static_cast<float*>(gradients_.span.data) + slot.offset);
  for (const comm::Bucket& bucket : exchange_.buckets()) bucket_ends_.push_back(bucket.last_slot);
  const bool overlaps = config.section("exchange").boolean("overlap") &&
                        !comm::uses_own_compressor(exchange_.compression().options());
  info_ = {
      .gradients = addresses_.data(),
      .nonfinite = exchange_.compression().any() ? static_cast<std::int64_t*>(counters_.span.data) : nullptr,
      .overlap = overlaps ? 1 : 0,
      .bucket_count = std::ssize(bucket_ends_),
      .bucket_ends = bucket_ends_.data()};
  order_->add_queue(number_);
  note_compression(layout);
  ranks.note_unused(config);
}

void GradientExchange::note_compression(const SlotLayout& layout) const {
  const comm::CompressionOptions& options = exchange_.compression().options();
  if (!options.any() || ranks_.size() == 1) return;
  const comm::SlotRules rules(options);
  if (std::ranges::all_of(layout.slots(), [&](const Slot& slot) { return rules.choose(slot) == "none"; }))
    ranks_.note(
        "warning: compression has no effect, because 1-D tensors and those below compress.min_elements are "
        "never compressed; declare a flat gradient array of n values with the shape {1, n}");
  for (const std::string& pattern : rules.idle(layout.slots()))
    ranks_.note("no compressible parameter matches '" + pattern + "' in compress.rules");
  for (const std::string& text : comm::other_pattern_notes(options)) ranks_.note(text);
}

/// Collective. Reports the first step after the warm-up.
void GradientExchange::report_share() {
  const comm::Compression& compression = exchange_.compression();
  if (share_reported_ || !compression.any()) return;
  comm::CompressionTally& tally = *compression.options().tally;
  std::array bytes{static_cast<double>(tally.sent_bytes.exchange(0)),
                   static_cast<double>(tally.exact_bytes.exchange(0))};
  share_reported_ = numbers_.step >= compression.exact_steps() + comm::fill_steps(compression.options());
  if (!share_reported_) return;
  ranks_.sum(bytes);
  std::string name = compression.options().name;
  if (name == comm::kOwn.name) name = comm::own_class(compression.options().settings(name));
  if (bytes[1] > 0)
    ranks_.note(comm::compressed_share_text(name == "none" ? "compress.rules" : name, bytes[0] / bytes[1]));
}

void GradientExchange::ready(std::int64_t count, float learning_rate) {
  if (count < 0 || count > std::ssize(addresses_))
    throw Error(Fault::config, "count is not between 0 and the number of parameters");
  if (!std::isfinite(learning_rate) || learning_rate < 0)
    throw Error(Fault::config, "the learning rate is negative or not finite");
  if (!in_step_) {
    // At a rate of 0 compressors would send nothing, but the caller's optimizer still updates its moments.
    zero_rate_ = learning_rate < kSmallestRate;
    if (!zero_rate_) numbers_.rate = learning_rate;
    in_step_ = true;
    fresh_ = false;
  }
  const auto buckets = exchange_.buckets();
  for (; started_ < buckets.size() && buckets[started_].last_slot <= count; ++started_) {
    const Event written = device_.kind == DeviceKind::cpu ? Event() : ranks_.stream(device_).record();
    order_->enqueue(number_, [this, written, first = started_ == 0, slots = buckets[started_].last_slot] {
      if (first) exchange_.begin(gradients_.span, numbers_);
      exchange_.complete(slots, written);
    });
  }
}

void GradientExchange::finish() {
  if (started_ < exchange_.buckets().size())
    throw Error(Fault::config, "not all gradients are ready", "call lockstep_exchange_ready() first");
  ranks_.match("the end of a step of exchange " + std::to_string(number_));
  end_step(zero_rate_ ? State::revert : State::commit);
  report_share();
  ++numbers_.step;
}

void GradientExchange::cancel() {
  ranks_.match("the cancellation of exchange " + std::to_string(number_));
  if (!ranks_.on_any_rank(in_step_)) return;
  ready(std::ssize(addresses_), 0);
  end_step(State::revert);
}

void GradientExchange::end_step(State state) {
  order_->run([&] {
    in_step_ = false;
    started_ = 0;
    if (exchange_.compression().any()) update_compressors(state);
  });
  ranks_.stream(device_).wait(exchange_.stream().record());
  ranks_.complete(device_);
}

void GradientExchange::update_compressors(State state) {
  Stream& stream = exchange_.stream();
  comm::Compression& compression = exchange_.compression();
  // Compressors send zeros for NaN and Inf and count them. Uncompressed tensors pass them on.
  const FlatSpan nonfinite = counters_.span.part(0, 1), skip = counters_.span.part(1, 1);
  vector::count_nonfinite(gradients_.span, nonfinite, stream);
  vector::add(compression.nonfinite(), nonfinite, stream);
  collectives_->sum(nonfinite, stream);
  vector::fill(skip, state == State::revert ? 1.0f : 0.0f, stream);
  vector::add(nonfinite, skip, stream);
  static_assert(std::endian::native == std::endian::little, "the flag is the low half of the counter");
  compression.accept_unless(static_cast<const std::int32_t*>(skip.data), stream);
}

StateMap GradientExchange::save() {
  if (in_step_) throw Error(Fault::config, "a step is in flight", "finish or cancel it before saving");
  exchange_.stream().synchronize();
  StateMap state;
  StateWriter writer = StateWriter(state).scope(std::to_string(collectives_->rank()));
  exchange_.compression().save(writer);
  writer.integer("exchange_ranks", ranks_.size());
  writer.integer("exchange_step", numbers_.step);
  writer.real("exchange_rate", numbers_.rate);
  return state;
}

void GradientExchange::load(const StateMap& state) {
  if (!fresh_) throw Error(Fault::config, "the exchange has been used", "load the state into a new one");
  const auto of_rank = [&](std::int64_t rank) { return StateReader(state).scope(std::to_string(rank)); };
  const std::int64_t saved_ranks = of_rank(0).integer("exchange_ranks"),
                     step = of_rank(0).integer("exchange_step");
  for (std::int64_t rank = 1; rank < saved_ranks; ++rank) {
    if (of_rank(rank).integer("exchange_step") != step)
      throw Error(Fault::checkpoint, "the compressor states of the ranks are from different steps");
  }
  fresh_ = false;
  numbers_.step = step;
  numbers_.rate = static_cast<float>(of_rank(0).real("exchange_rate"));
  if (exchange_.compression().load(of_rank(collectives_->rank()))) return;
  for (std::int64_t rank = 0; rank < saved_ranks; ++rank) exchange_.compression().carry(of_rank(rank));
}

}  // namespace lockstep::api
