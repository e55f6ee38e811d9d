#include "comm/rank_group.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <utility>

#include "core/error.h"

namespace lockstep::comm {

namespace {

/// Forwards messages to a transport that is reserved for the groups of one partition.
class RankGroup final : public Transport, public Splittable {
 public:
  RankGroup(std::unique_ptr<Transport> whole, std::vector<int> ranks, int rank)
      : whole_(std::move(whole)), ranks_(std::move(ranks)), rank_(rank) {}

  [[nodiscard]] int rank() const noexcept override { return rank_; }
  [[nodiscard]] int size() const noexcept override { return static_cast<int>(ranks_.size()); }
  [[nodiscard]] Topology topology() const override { return topology_of(ranks_, whole_->topology()); }

  void transfer(std::span<const Send> sends, std::span<const Recv> receives, const Operation& operation,
                Stream& stream) override {
    std::vector<Send> outgoing(sends.begin(), sends.end());
    std::vector<Recv> incoming(receives.begin(), receives.end());
    for (Send& send : outgoing) send.to = in_whole(send.to);
    for (Recv& receive : incoming) receive.from = in_whole(receive.from);
    whole_->transfer(outgoing, incoming, of_group(operation), stream);
  }

  /// Reports name ranks by their numbers in the whole, so groups are not nested.
  [[nodiscard]] std::unique_ptr<Transport> split(std::vector<int> ranks, int rank) override {
    for (int& each : ranks) each = in_whole(each);
    return std::make_unique<RankGroup>(whole_->duplicate(), std::move(ranks), rank);
  }
  [[nodiscard]] std::unique_ptr<Transport> duplicate() override {
    return std::make_unique<RankGroup>(whole_->duplicate(), ranks_, rank_);
  }
  [[nodiscard]] Traffic traffic() const noexcept override { return whole_->traffic(); }
  [[nodiscard]] bool capturable() const noexcept override { return whole_->capturable(); }
  void watch(const Operation& operation, const Event& begin, const Event& end, Stream& stream) override {
    whole_->watch(of_group(operation), begin, end, stream);
  }

 private:
  [[nodiscard]] int in_whole(int rank) const {
    if (rank >= 0 && rank < size()) return ranks_[static_cast<std::size_t>(rank)];
    throw Error(Fault::internal,
                fmt::format("a message addresses rank {}, but the group has {} ranks", rank, size()));
  }
  [[nodiscard]] Operation of_group(Operation operation) const {
    operation.group = ranks_;
    return operation;
  }

  std::unique_ptr<Transport> whole_;
  std::vector<int> ranks_;
  int rank_;
};

}  // namespace

std::unique_ptr<Transport> split_transport(Transport& parent, std::vector<int> ranks) {
  const auto me = std::find(ranks.begin(), ranks.end(), parent.rank());
  const bool ascends = std::adjacent_find(ranks.begin(), ranks.end(), std::greater_equal<>()) == ranks.end();
  if (me == ranks.end() || !ascends || ranks.front() < 0 || ranks.back() >= parent.size()) {
    throw Error(Fault::internal, fmt::format("ranks {} of {} are not a valid group for rank {}",
                                             fmt::join(ranks, ", "), parent.size(), parent.rank()));
  }
  const int rank = static_cast<int>(me - ranks.begin());
  if (auto* own = dynamic_cast<Splittable*>(&parent)) return own->split(std::move(ranks), rank);
  return std::make_unique<RankGroup>(parent.duplicate(), std::move(ranks), rank);
}

Topology topology_of(const std::vector<int>& ranks, const Topology& whole) {
  std::vector<int> nodes;
  for (const int rank : ranks) nodes.push_back(whole.node_of(rank));
  return Topology(nodes).with_latency_bytes(whole.latency_bytes());
}

}  // namespace lockstep::comm
