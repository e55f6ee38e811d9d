#include "comm/forecast/virtual_time.h"

#include <algorithm>
#include <cmath>

#include "comm/forecast/planned_allreduce.h"

namespace lockstep::comm {
namespace {

std::size_t rank_index(int index) { return static_cast<std::size_t>(index); }

/// The sender of message i.
int sender(const SendGroup& each, int i) { return each.one_sender ? each.from : each.from + i; }

/// What passes the links of nodes in a round, in one direction.
struct NodeLoads {
  explicit NodeLoads(int nodes) : seconds(rank_index(nodes)), messages(rank_index(nodes)) {}
  void clear() {
    std::ranges::fill(seconds, 0);
    std::ranges::fill(messages, 0);
  }
  /// All messages are there: those that share a link hinder each other.
  void crowd(double crowding) {
    if (crowding == 0) return;
    for (std::size_t node = 0; node < seconds.size(); ++node)
      seconds[node] *= 1 + crowding * std::max(0.0, messages[node] - 1);
  }

  std::vector<double> seconds, messages;
};

/// Seconds that shared links need for what a round puts on them.
class SharedLinks {
 public:
  explicit SharedLinks(const VirtualNetwork& network)
      : network_(network),
        fabric_(network.fabric && network.fabric->links() > 0 ? network.fabric.get() : nullptr),
        ports_(rank_index(network.topology.ranks())),
        out_(network.topology.nodes()),
        in_(network.topology.nodes()),
        links_(fabric_ != nullptr ? rank_index(fabric_->links()) : 0) {
    for (int link = 0; link < static_cast<int>(links_.size()); ++link)
      s_per_byte_.push_back(network.across.s_per_byte / fabric_->width(link));
  }

  void load(const WholeRound& round) {
    for (std::vector<double>* each : {&ports_, &links_}) std::ranges::fill(*each, 0);
    for (NodeLoads* each : {&out_, &in_}) each->clear();
    for (const SendGroup& each : round.sends) {
      const double bytes = network_.bytes_of(each.elements);
      for (int i = 0; i < each.messages; ++i) add(sender(each, i), each.to + i, bytes);
    }
    for (NodeLoads* each : {&out_, &in_}) each->crowd(network_.crowding);
  }

  /// Of the busiest link that the message shares.
  [[nodiscard]] double busiest_s(int sender, int receiver) {
    const int from = node_of(sender), to = node_of(receiver);
    if (from == to) return ports_[rank_index(receiver)];
    double busiest = std::max(out_.seconds[rank_index(from)], in_.seconds[rank_index(to)]);
    for (const int link : way(from, to)) busiest = std::max(busiest, links_[rank_index(link)]);
    return busiest;
  }
  /// The latency that the fabric adds to the message.
  [[nodiscard]] double hops_s(int sender, int receiver) {
    if (fabric_ == nullptr || fabric_->hop_s() == 0 || !crosses(sender, receiver)) return 0;
    return fabric_->hop_s() * static_cast<double>(way(node_of(sender), node_of(receiver)).size());
  }
  [[nodiscard]] bool crosses(int sender, int receiver) const { return node_of(sender) != node_of(receiver); }

 private:
  void add(int sender, int receiver, double bytes) {
    const int from = node_of(sender), to = node_of(receiver);
    if (from == to) {
      ports_[rank_index(receiver)] += bytes * network_.inside.s_per_byte;
      return;
    }
    const double seconds = bytes * network_.across.s_per_byte;
    out_.seconds[rank_index(from)] += seconds;
    out_.messages[rank_index(from)] += 1;
    in_.seconds[rank_index(to)] += seconds;
    in_.messages[rank_index(to)] += 1;
    for (const int link : way(from, to)) links_[rank_index(link)] += bytes * s_per_byte_[rank_index(link)];
  }
  [[nodiscard]] int node_of(int rank) const { return network_.topology.node_of(rank); }
  const std::vector<int>& way(int from, int to) {
    way_.clear();
    if (fabric_ != nullptr) fabric_->route(from, to, way_);
    return way_;
  }

  const VirtualNetwork& network_;
  const Fabric* fabric_;
  std::vector<double> ports_;  ///< by rank: what comes from its own node
  NodeLoads out_, in_;
  std::vector<double> links_;       ///< of the fabric
  std::vector<double> s_per_byte_;  ///< of the fabric's links
  std::vector<int> way_;
};

/// The same where every rank has a node of its own and nodes share nothing: plain loops over ranks.
class OwnLinks {
 public:
  explicit OwnLinks(const VirtualNetwork& network)
      : network_(network), out_(network.topology.ranks()), in_(network.topology.ranks()) {}
  [[nodiscard]] static bool fit(const VirtualNetwork& network) {
    return network.topology.nodes() == network.topology.ranks() &&
           (!network.fabric || network.fabric->links() == 0);
  }

  void load(const WholeRound& round) {
    for (NodeLoads* each : {&out_, &in_}) each->clear();
    for (const SendGroup& each : round.sends) {
      put(each, network_.bytes_of(each.elements) * network_.across.s_per_byte, out_.seconds, in_.seconds);
      if (network_.crowding > 0) put(each, 1, out_.messages, in_.messages);
    }
    for (NodeLoads* each : {&out_, &in_}) each->crowd(network_.crowding);
  }
  [[nodiscard]] double busiest_s(int sender, int receiver) const {
    return std::max(out_.seconds[rank_index(sender)], in_.seconds[rank_index(receiver)]);
  }
  [[nodiscard]] static double hops_s(int /*sender*/, int /*receiver*/) { return 0; }
  [[nodiscard]] static bool crosses(int /*sender*/, int /*receiver*/) { return true; }

 private:
  /// Adds `amount` for every message at its sender and at its receiver.
  static void put(const SendGroup& each, double amount, std::vector<double>& senders,
                  std::vector<double>& receivers) {
    double* const from = &senders[rank_index(each.from)];
    double* const to = &receivers[rank_index(each.to)];
    if (each.one_sender) *from += each.messages * amount;
    for (int i = 0; i < each.messages && !each.one_sender; ++i) from[i] += amount;
    for (int i = 0; i < each.messages; ++i) to[i] += amount;
  }

  const VirtualNetwork& network_;
  NodeLoads out_, in_;
};

/// The times of a message of one size on one kind of link.
struct MessageTime {
  MessageTime(const Line& line, const MessageCosts& costs, double bytes)
      : travel_s(line.latency_s),
        latency_s(std::max(0.0, line.latency_s + costs.extra_s(bytes))),
        gap_s(std::min(costs.gap_s.value_or(latency_s), latency_s)),
        busy_s(gap_s + bytes * line.s_per_byte) {}

  /// From the start of a round in which its sender has been busy for `sent_s`, including this message.
  [[nodiscard]] double arrival_s(double sent_s, double busiest_s) const {
    return latency_s + std::max(sent_s - gap_s, busiest_s);
  }

  double travel_s, latency_s, gap_s, busy_s;
};

/// The time at each rank, moved on round by round.
template <class Links>
class Clocks {
 public:
  Clocks(const VirtualNetwork& network, std::span<const double> start, bool senders_wait = true)
      : network_(network),
        links_(network),
        senders_wait_(senders_wait),
        now_(rank_index(network.topology.ranks())) {
    std::ranges::copy(start, now_.begin());
    sent_s_.resize(now_.size());
  }

  void pass(const WholeRound& round) {
    links_.load(round);
    next_ = now_;
    std::ranges::fill(sent_s_, 0);
    for (const SendGroup& each : round.sends) send(each);
    const double add_s = network_.bytes_of(1) * network_.add_s_per_byte;
    now_.swap(next_);
    for (std::size_t rank = 0; rank < round.added.size(); ++rank)
      now_[rank] += static_cast<double>(round.added[rank]) * add_s;
  }
  [[nodiscard]] std::vector<double> take() { return std::move(now_); }

 private:
  void send(const SendGroup& each) {
    const double bytes = network_.bytes_of(each.elements);
    const MessageTime inside(network_.inside, network_.inside_costs, bytes);
    const MessageTime across(network_.across, network_.across_costs, bytes);
    for (int i = 0; i < each.messages; ++i) {
      const int from = sender(each, i), to = each.to + i;
      const MessageTime& time = links_.crosses(from, to) ? across : inside;
      const double sent_s = sent_s_[rank_index(from)] += time.busy_s;
      const double arrived = now_[rank_index(from)] + links_.hops_s(from, to) +
                             time.arrival_s(sent_s, links_.busiest_s(from, to));
      double &sender_s = next_[rank_index(from)], &receiver_s = next_[rank_index(to)];
      sender_s = std::max(sender_s, senders_wait_ ? arrived : arrived - time.travel_s + time.gap_s);
      receiver_s = std::max(receiver_s, arrived);
    }
  }

  const VirtualNetwork& network_;
  Links links_;
  bool senders_wait_;
  std::vector<double> now_, next_, sent_s_;
};

template <class Links>
std::vector<double> ends_s(PlannedAllreduce& plan, const VirtualNetwork& network,
                           std::span<const double> start) {
  Clocks<Links> clocks(network, start);
  for (std::int64_t index = 0; index < plan.rounds(); ++index) clocks.pass(plan.round(index));
  return clocks.take();
}

}  // namespace

double MessageCosts::extra_s(double bytes) const {
  if (extra.empty()) return 0;
  const auto above = std::ranges::lower_bound(extra, bytes, {}, &std::pair<double, double>::first);
  if (above == extra.begin()) return above->second;
  if (above == extra.end()) return extra.back().second;
  const auto below = above - 1;
  return std::lerp(below->second, above->second, (bytes - below->first) / (above->first - below->first));
}

double rounds_s(std::span<const WholeRound> rounds, const VirtualNetwork& network) {
  Clocks<SharedLinks> clocks(network, {}, false);
  for (const WholeRound& round : rounds) clocks.pass(round);
  return std::ranges::max(clocks.take());
}

std::vector<double> allreduce_finish_times_s(const Schedule& schedule, const VirtualNetwork& network,
                                             std::int64_t count, std::span<const double> start) {
  PlannedAllreduce plan(schedule, network.topology, count);
  return OwnLinks::fit(network) ? ends_s<OwnLinks>(plan, network, start)
                                : ends_s<SharedLinks>(plan, network, start);
}

double sum_s(const Schedule& schedule, const VirtualNetwork& network, std::int64_t count) {
  return std::ranges::max(allreduce_finish_times_s(schedule, network, count));
}

}  // namespace lockstep::comm
