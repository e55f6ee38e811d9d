#include "trainer/sync/async/server_client.h"

#include <utility>

#include "core/vector/vector.h"

namespace lockstep::trainer {

ServerClient::ServerClient(const AsyncPlan& plan, const SlotLayout& layout, FlatSpan values, FlatSpan unsent,
                           Stream& stream)
    : plan_(plan), stream_(stream), unsent_(unsent) {
  for (FlatArray* array : {&read_, &delta_}) *array = make_array(values.device, Dtype::f32, values.count);
  for (const AsyncPlan::Server& server : plan.servers)
    if (plan.compression.any())
      codecs_.push_back(
          comm::make_message_codec(layout_of(server.range, layout), values.device, plan.compression));
  vector::cast(values, read_.span, stream_);
  if (!codecs_.empty()) vector::axpy(-plan_.outer.rate, unsent_, values, stream_);
  stream_.synchronize();
}

FlatSpan ServerClient::wire(std::int64_t bytes) {
  if (wire_.span.count < bytes) wire_ = make_array(stream_.device(), Dtype::u8, bytes);
  return wire_.span.part(0, bytes);
}

void ServerClient::push(const Ticket& ticket, FlatSpan values, comm::Mailbox& mailbox) {
  const float share =
      static_cast<float>(plan_.groups[ticket.group].microbatches) / static_cast<float>(plan_.per_step);
  if (!codecs_.empty()) vector::axpy(plan_.outer.rate, unsent_, values, stream_);
  vector::axpy(-plan_.look_ahead, delta_.span, unsent_, stream_);
  vector::cast(read_.span, delta_.span, stream_);
  vector::axpy(-1, values, delta_.span, stream_);
  vector::scale(share, delta_.span, stream_);
  vector::axpy(1 + plan_.look_ahead, delta_.span, unsent_, stream_);
  const std::int64_t step = ticket.first / plan_.per_step;
  for (std::size_t i = 0; i < plan_.servers.size(); ++i) {
    const std::size_t index =
        (ticket.group + 1 + i) % plan_.servers.size();  // groups start at different servers
    const AsyncPlan::Server& server = plan_.servers[index];
    const FlatSpan part = unsent_.part(server.range.first, server.range.count);
    const FlatSpan sent = codecs_.empty() ? part : wire(codecs_[index]->bytes(step));
    if (!codecs_.empty())
      codecs_[index]->encode(part, sent, step, static_cast<std::uint64_t>(ticket.first), stream_);
    stream_.synchronize();
    AsyncMessage message =
        AsyncMessage::of({.sender = ticket.group,
                          .first = ticket.first,
                          .version = ticket.versions.empty() ? -1 : ticket.versions[index],
                          .end = ticket.first + ticket.steps * plan_.groups[ticket.group].microbatches},
                         static_cast<std::int64_t>(sent.bytes()));
    copy_to_host(sent, message.payload(sent.dtype, sent.count).data);
    mailbox.send(server.rank, kServicePort, std::move(message.words));
  }
  if (codecs_.empty()) vector::fill(unsent_, 0, stream_);
  stream_.synchronize();
}

void ServerClient::pull(AsyncMessage& reply, FlatSpan values) {
  const std::size_t index = reply.header().sender;
  const std::int64_t step = reply.header().first / plan_.per_step;
  const StateRange& range = plan_.servers[index].range;
  const FlatSpan part = read_.span.part(range.first, range.count);
  const FlatSpan received = codecs_.empty() ? part : wire(codecs_[index]->bytes(step));
  copy_from_host(reply.payload(received.dtype, received.count).data, received);
  if (!codecs_.empty()) codecs_[index]->add(received, part, step, stream_);
  const FlatSpan own = values.part(range.first, range.count);
  vector::cast(part, own, stream_);
  if (!codecs_.empty()) vector::axpy(-plan_.outer.rate, unsent_.part(range.first, range.count), own, stream_);
  stream_.synchronize();
}

void ServerClient::undo_look_ahead(FlatSpan values, FlatSpan momentum) {
  if (momentum.count > 0) vector::axpy(-plan_.look_ahead, delta_.span, momentum, stream_);
  vector::axpy(plan_.look_ahead * plan_.outer.rate * (1 + plan_.outer.momentum), delta_.span, values,
               stream_);
  stream_.synchronize();
}

}  // namespace lockstep::trainer
