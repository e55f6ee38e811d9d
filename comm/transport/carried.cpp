// Ranks whose messages the caller carries: `lockstep run` hands in PyTorch's Gloo when no MPI launcher has
// started them. Nothing here calls MPI.
#include <spdlog/fmt/fmt.h>

#include <array>
#include <atomic>
#include <cstring>
#include <utility>
#include <vector>

#include "comm/transport/host_transport.h"
#include "comm/transport/processors.h"
#include "comm/worlds.h"
#include "core/system/host_name.h"

namespace lockstep::comm {

namespace {

struct CarriedRanks {
  Carry carry;
  int rank;
  Topology topology;
  std::atomic<int> transports{0};  ///< all ranks create them in the same order
};

class CarriedTransport final : public HostTransport {
 public:
  CarriedTransport(CarriedRanks& ranks, double deadline_s)
      : HostTransport(ranks.rank, ranks.topology, false, deadline_s),
        ranks_(ranks),
        id_(ranks.transports++ & 0xffff) {}
  [[nodiscard]] std::unique_ptr<Transport> duplicate() override {
    return std::make_unique<CarriedTransport>(ranks_, deadline_s());
  }
  [[nodiscard]] bool has_unknown_link() const override { return topology().nodes() > 1; }

 private:
  /// Copies the messages to this rank itself, and passes all others to the caller's Carry in one batch.
  void move(std::span<const Send> sends, std::span<const Recv> receives,
            const Operation& operation) override {
    std::vector<CarriedMessage> messages;
    std::vector<FlatSpan> from_self;
    const auto add = [&](const FlatSpan& data, int peer, bool is_send) {
      messages.push_back({data.data, static_cast<std::int64_t>(data.bytes()), peer, is_send ? 1 : 0});
    };
    for (const Recv& each : receives)
      each.from == rank() ? from_self.push_back(each.data) : add(each.data, each.from, false);
    std::size_t copied = 0;
    for (const Send& each : sends) {
      if (each.to != rank())
        add(each.data, each.to, true);
      else if (copied < from_self.size() && from_self[copied].bytes() == each.data.bytes())
        std::memmove(from_self[copied++].data, each.data.data, each.data.bytes());
      else
        throw other_call(operation, rank());
    }
    // The signature has 15 bits. It keeps the messages of different calls apart.
    const int tag = id_ << 15 | signature_of(position_in(operation, true, type_of(sends, receives)));
    std::array<char, kCarryErrorBytes> error{};
    if (messages.empty() || ranks_.carry(messages.data(), static_cast<int>(messages.size()), tag,
                                         deadline_s(), error.data()) == 0)
      return;
    throw Error(Fault::communication,
                fmt::format("{} (sequence {}) failed: {}", operation.name, operation.sequence, error.data()),
                "if a rank needs longer between two collectives, increase run.deadline_s");
  }
  void publish(const Position& /*position*/) override {}

  CarriedRanks& ranks_;
  int id_;  ///< the upper 16 of a tag's 31 bits
};

class CarriedWorld final : public World {
 public:
  CarriedWorld(Carry carry, int rank, Topology topology)
      : ranks_{carry, rank, std::move(topology)},
        neighbours_(ranks_.topology.ranks_of(ranks_.topology.node_of(rank))) {}
  [[nodiscard]] int rank() const noexcept override { return ranks_.rank; }
  [[nodiscard]] int size() const noexcept override { return ranks_.topology.ranks(); }
  [[nodiscard]] int local_rank() const noexcept override {
    return static_cast<int>(std::ranges::find(neighbours_, rank()) - neighbours_.begin());
  }
  [[nodiscard]] int local_size() const noexcept override { return static_cast<int>(neighbours_.size()); }
  [[nodiscard]] int processors() const noexcept override { return count(own_processors()); }
  [[nodiscard]] std::string host() const override { return this_host(); }
  [[nodiscard]] std::unique_ptr<Transport> transport(double deadline_s) override {
    return std::make_unique<CarriedTransport>(ranks_, deadline_s);
  }
  [[nodiscard]] std::string description() const override { return "gloo"; }

 private:
  CarriedRanks ranks_;
  std::vector<int> neighbours_;  ///< the ranks of this node
};

}  // namespace

std::unique_ptr<World> make_carried_world(Carry carry, int rank, Topology topology) {
  return std::make_unique<CarriedWorld>(carry, rank, std::move(topology));
}

}  // namespace lockstep::comm
