#include "comm/transport/rank_group.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <utility>

#include "core/error.h"

namespace lockstep::comm {

namespace {

class RankGroup final : public Transport {
 public:
  RankGroup(std::unique_ptr<Transport> whole, std::vector<int> ranks, int rank)
      : whole_(std::move(whole)), ranks_(std::move(ranks)), rank_(rank) {}

  [[nodiscard]] int rank() const noexcept override { return rank_; }
  [[nodiscard]] int size() const noexcept override { return static_cast<int>(ranks_.size()); }
  [[nodiscard]] Topology topology() const override {
    const Topology whole = whole_->topology();
    std::vector<int> nodes;
    for (const int rank : ranks_) nodes.push_back(whole.node_of(rank));
    return Topology(nodes);
  }

  void transfer(std::span<const Send> sends, std::span<const Recv> receives, const Operation& operation,
                Stream& stream) override {
    std::vector<Send> outgoing(sends.begin(), sends.end());
    std::vector<Recv> incoming(receives.begin(), receives.end());
    for (Send& send : outgoing) send.to = in_whole(send.to);
    for (Recv& receive : incoming) receive.from = in_whole(receive.from);
    whole_->transfer(outgoing, incoming, of_group(operation), stream);
  }

  /// Turns this group into one of some of its ranks: whoever waits there is known by its number in the whole.
  [[nodiscard]] std::unique_ptr<Transport> part(std::vector<int> ranks, int rank) {
    for (int& each : ranks) each = in_whole(each);
    return std::make_unique<RankGroup>(std::move(whole_), std::move(ranks), rank);
  }
  [[nodiscard]] std::unique_ptr<Transport> duplicate() override {
    return make_rank_group(whole_->duplicate(), ranks_);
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

std::unique_ptr<Transport> make_rank_group(std::unique_ptr<Transport> whole, std::vector<int> ranks) {
  const auto me = std::find(ranks.begin(), ranks.end(), whole->rank());
  const bool ascends = std::adjacent_find(ranks.begin(), ranks.end(), std::greater_equal<>()) == ranks.end();
  if (me == ranks.end() || !ascends || ranks.front() < 0 || ranks.back() >= whole->size()) {
    throw Error(Fault::internal, fmt::format("ranks {} of {} are not a valid group for rank {}",
                                             fmt::join(ranks, ", "), whole->size(), whole->rank()));
  }
  const int rank = static_cast<int>(me - ranks.begin());
  if (auto* outer = dynamic_cast<RankGroup*>(whole.get())) return outer->part(ranks, rank);
  return std::make_unique<RankGroup>(std::move(whole), std::move(ranks), rank);
}

}  // namespace lockstep::comm
