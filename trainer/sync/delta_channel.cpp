#include "trainer/sync/delta_channel.h"

#include "core/vector/vector.h"
#include "trainer/sync/wire_costs.h"

namespace lockstep::trainer {

std::int64_t message_bytes(const WireCosts& wire, const SlotLayout& layout, std::int64_t step) {
  return comm::plan_message(layout, wire.compression().options()).bytes(step);
}

std::string message_text(const SyncContext& site) {
  if (!site.options.exchange.compression.any()) return "";
  const comm::MessagePlan plan =
      comm::plan_message(site.step.replica.store().layout(), site.options.exchange.compression);
  return "compression: a parameter delta of " + bytes_text(static_cast<std::size_t>(plan.exact_bytes)) +
         " is sent in " + bytes_text(static_cast<std::size_t>(plan.compressed_bytes));
}

DeltaChannel::DeltaChannel(const SyncContext& site, const SlotLayout& layout, Stream& stream)
    : site_(site),
      stream_(stream),
      plan_(comm::plan_message(layout, site.options.exchange.compression)),
      codec_(
          comm::make_message_codec(layout, site.step.replica.device(), site.options.exchange.compression)) {}

/// No message is larger than that of step 0.
FlatSpan DeltaChannel::wire(int index) {
  const auto [found, fresh] = wires_.try_emplace(index);
  if (fresh) found->second = make_array(site_.step.replica.device(), Dtype::u8, plan_.bytes(0));
  return found->second.span.part(0, plan_.bytes(step_));
}

void DeltaChannel::encode_delta(FlatSpan delta, FlatSpan residual, FlatSpan message, int key) {
  vector::add(residual, delta, stream_);
  codec_->encode(delta, message, step_, static_cast<std::uint64_t>(key), stream_);
  site_.step.kernels.mix(residual, delta, 0, site_.agreement.scalars(), stream_);
}

void DeltaChannel::encode_change(FlatSpan target, FlatSpan copy, FlatSpan message, int key) {
  vector::axpy(-1, copy, target, stream_);
  codec_->encode(target, message, step_, static_cast<std::uint64_t>(key), stream_);
}

void DeltaChannel::decode(FlatSpan message, FlatSpan base, FlatSpan to) {
  if (base.count == 0)
    vector::fill(to, 0, stream_);
  else if (base.data != to.data)
    vector::cast(base, to, stream_);
  codec_->add(message, to, step_, stream_);
}

}  // namespace lockstep::trainer
