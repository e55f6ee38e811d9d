#include "comm/transport/host_transport.h"

#include <spdlog/fmt/fmt.h>

#include <utility>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/traffic_log.h"

namespace lockstep::comm {

void HostTransport::check(int peer, const FlatSpan& data) const {
  if (peer < 0 || peer >= size()) {
    throw Error(Fault::internal,
                fmt::format("a message addresses rank {}, but there are {} ranks", peer, size()));
  }
  if (!takes(data.device.kind)) {
    throw Error(Fault::device,
                "this transport supports only host memory, but the message is in device memory",
                "choose a transport for that device, or set device: cpu");
  }
}

void HostTransport::transfer(std::span<const Send> sends, std::span<const Recv> receives,
                             const Operation& operation, Stream& stream) {
  std::vector<Send> outgoing;
  std::vector<Recv> incoming;
  for (const Send& send : sends) {
    check(send.to, send.data);
    if (send.data.count > 0) outgoing.push_back(send);
  }
  for (const Recv& receive : receives) {
    check(receive.from, receive.data);
    if (receive.data.count > 0) incoming.push_back(receive);
  }
  if (outgoing.empty() && incoming.empty()) return;
  stream.host([this, operation, outgoing = std::move(outgoing), incoming = std::move(incoming)] {
    const std::optional<Dtype> type = type_of(outgoing, incoming);
    publish(position_in(operation, true, type));
    move(outgoing, incoming, operation);
    publish(position_in(operation, false, type));
    std::int64_t bytes = 0;
    for (const Send& send : outgoing) bytes += static_cast<std::int64_t>(send.data.bytes());
    count(static_cast<std::int64_t>(outgoing.size()), bytes);
    for (const Send& send : outgoing)  // an all-to-all also sends to the rank itself
      if (send.to == rank_) process_traffic().host_bytes -= static_cast<std::int64_t>(send.data.bytes());
  });
}

std::optional<Dtype> HostTransport::type_of(std::span<const Send> sends,
                                            std::span<const Recv> receives) noexcept {
  if (!sends.empty()) return sends.front().data.dtype;
  if (!receives.empty()) return receives.front().data.dtype;
  return std::nullopt;
}

Error HostTransport::other_call(const Operation& operation, int peer) {
  return {Fault::communication, fmt::format("rank {} calls a collective other than {} at sequence {}", peer,
                                            operation.name, operation.sequence)};
}

void HostTransport::count(std::int64_t messages, std::int64_t bytes) noexcept {
  messages_ += messages;
  bytes_ += bytes;
  process_traffic().host_bytes += bytes;
}

bool HostTransport::has_stages() {
  if (shared_ != nullptr) return true;
  std::vector<std::byte*> stages = share(SharedExchange::stage_bytes());
  if (stages.empty()) return false;
  shared_ = std::make_unique<SharedExchange>(rank_, stages, crowded_);
  return true;
}

SharedExchange& HostTransport::shared() {
  if (!has_stages()) {
    throw Error(Fault::communication, "not enough shared memory (/dev/shm) for the all-reduce on this node",
                "enlarge it (docker run --shm-size=1g) or set allreduce.name to halving_doubling");
  }
  return *shared_;
}

/// A call with 0 bytes creates only the stages, which the first sum would otherwise create.
Memory HostTransport::shared_memory(std::size_t bytes) {
  if (!shares() || !has_stages() || bytes == 0) return {};  // blocks must leave room for the stages
  std::vector<std::byte*> blocks = share(bytes);
  if (blocks.empty()) return {};
  std::byte* const mine = blocks[static_cast<std::size_t>(rank_)];
  shared().add_blocks(std::move(blocks), bytes);
  return {mine, bytes, Device{}, [](void*) {}};
}

bool HostTransport::shared_sum(const Plan& plan, FlatSpan data, const Operation& operation, Stream& stream) {
  if (size() == 1 || data.count == 0) return true;
  if (!shares() || data.device.kind != DeviceKind::cpu) return false;
  const bool whole = plan.rounds.size() == 1;
  if (whole && data.bytes() > SharedExchange::piece_bytes()) return false;
  const Cost cost = plan.cost();
  stream.host([this, whole, cost, data, operation] {
    publish(position_in(operation, true, data.dtype));
    const Deadline deadline(deadline_s_);
    const auto impatience = [&](const SharedExchange::Missing& missing) {
      stop_if_hopeless(operation, deadline, missing);
    };
    shared().belong_to(signature_of(position_in(operation, true, data.dtype)));
    try {
      whole ? shared().one_shot(data, impatience) : shared().two_shot(data, impatience);
    } catch (const OtherCall& other) {
      const Error error = other_call(operation, other.peer);
      tell_failure(error);
      throw Error(error);
    } catch (const std::exception& error) {
      tell_failure(error);
      throw;
    }
    publish(position_in(operation, false, data.dtype));
    count(cost.messages, cost.elements * static_cast<std::int64_t>(size_of(data.dtype)));
  });
  return true;
}

Traffic HostTransport::traffic() const noexcept { return {messages_.load(), bytes_.load()}; }

}  // namespace lockstep::comm
