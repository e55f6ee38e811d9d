#include "trainer/sync/async/parameter_server.h"

#include <algorithm>
#include <utility>

#include "core/vector/vector.h"

namespace lockstep::trainer {

namespace {

FlatArray range_on_host(FlatSpan array, const StateRange& range) {
  if (array.count == 0) return {};
  FlatArray copy = make_array({}, Dtype::f32, range.count);
  copy_to_host(array.part(range.first, range.count), copy.span.data);
  return copy;
}

}  // namespace

ParameterServer::ParameterServer(const AsyncPlan& plan, std::size_t index, const SlotLayout& layout,
                                 FlatSpan values, FlatSpan momentum)
    : plan_(plan),
      index_(index),
      range_(plan.servers[index].range),
      values_(range_on_host(values, range_)),
      momentum_(range_on_host(momentum, range_)),
      readers_(plan.groups.size()),
      stream_(make_stream({}, {.name = "server update"})) {
  if (!plan.compression.any()) return;
  codec_ = comm::make_message_codec(layout_of(range_, layout), {}, plan.compression);
  work_ = make_array({}, Dtype::f32, range_.count);
  for (Reader& reader : readers_) reader.mirror = range_on_host(values, range_);
}

void ParameterServer::receive(AsyncMessage message, std::int64_t flags, const Reply& reply) {
  if (message.header().kind == MessageKind::leave)
    readers_[message.header().sender].version.reset();
  else
    deferred_.push_back(std::move(message));
  while (true) {
    const auto next =
        std::ranges::find_if(deferred_, [&](const AsyncMessage& each) { return admissible(each.header()); });
    if (next == deferred_.end()) return;
    const MessageHeader push = next->header();
    apply(*next);
    end_ = std::max(end_, push.end);
    reply(push.sender, reply_to(push, flags));
    readers_[push.sender].version = ++version_;
    deferred_.erase(next);
  }
}

/// After this update, it must still be possible to serve the earlier readers in time, oldest first.
bool ParameterServer::admissible(const MessageHeader& push) const {
  if (push.version >= 0) return push.version == version_;
  std::vector<std::int64_t> earlier;
  for (const Reader& reader : readers_)
    if (reader.version && reader.version < readers_[push.sender].version) earlier.push_back(*reader.version);
  std::ranges::sort(earlier);
  std::int64_t version = version_;
  for (const std::int64_t read : earlier)
    if (++version - read > plan_.staleness) return false;
  return true;
}

std::optional<std::size_t> ParameterServer::awaited() const {
  if (deferred_.empty()) return std::nullopt;
  const auto read = [&](const Reader& reader) { return reader.version.value_or(version_ + 1); };
  return static_cast<std::size_t>(std::ranges::min_element(readers_, {}, read) - readers_.begin());
}

/// The update of outer_step.h, which a server never has to skip.
void ParameterServer::apply(AsyncMessage& push) {
  const FlatSpan delta = codec_ ? work_.span : push.payload(Dtype::f32, range_.count);
  if (codec_) {
    const std::int64_t step = push.header().first / plan_.per_step;
    vector::fill(delta, 0, *stream_);
    codec_->add(push.payload(Dtype::u8, codec_->bytes(step)), delta, step, *stream_);
  }
  if (momentum_.span.count > 0) {
    vector::scale(plan_.outer.momentum, momentum_.span, *stream_);
    vector::add(delta, momentum_.span, *stream_);
    vector::axpy(plan_.outer.momentum, momentum_.span, delta, *stream_);
  }
  vector::axpy(-plan_.outer.rate, delta, values_.span, *stream_);
}

AsyncMessage ParameterServer::reply_to(const MessageHeader& push, std::int64_t flags) {
  const Reader& reader = readers_[push.sender];
  const std::int64_t step = push.first / plan_.per_step;
  const auto bytes = codec_ ? codec_->bytes(step) : static_cast<std::int64_t>(values_.span.bytes());
  AsyncMessage reply = AsyncMessage::of({.kind = MessageKind::values,
                                         .sender = index_,
                                         .first = push.first,
                                         .version = version_,
                                         .staleness = version_ - reader.version.value_or(0),
                                         .flags = flags,
                                         .end = end_},
                                        bytes);
  if (codec_) {
    const FlatSpan wire = reply.payload(Dtype::u8, bytes);
    vector::cast(values_.span, work_.span, *stream_);
    vector::axpy(-1, reader.mirror.span, work_.span, *stream_);
    codec_->encode(work_.span, wire, step, ~static_cast<std::uint64_t>(push.first), *stream_);
    codec_->add(wire, reader.mirror.span, step, *stream_);
  } else {
    vector::cast(values_.span, reply.payload(Dtype::f32, range_.count), *stream_);
  }
  stream_->synchronize();
  return reply;
}

void ParameterServer::store(FlatSpan values, FlatSpan momentum) const {
  copy_from_host(values_.span.data, values.part(range_.first, range_.count));
  if (momentum.count > 0) copy_from_host(momentum_.span.data, momentum.part(range_.first, range_.count));
}

}  // namespace lockstep::trainer
