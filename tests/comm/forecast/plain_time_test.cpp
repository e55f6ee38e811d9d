// Virtual time handles messages that are alike together. This says the same message by message, straight from
// the plans, at numbers of ranks where that is quick: on even and uneven links, with ranks that come late.
#include <gtest/gtest.h>

#include <algorithm>

#include "comm/forecast/virtual_time.h"
#include "comm/named.h"
#include "tests/comm/plans.h"

namespace lockstep::comm::plain_time_test {
namespace {

std::size_t at(int index) { return static_cast<std::size_t>(index); }

/// What one link needs for a round, by name: "out 3".
using Loads = std::map<std::pair<std::string, int>, double>;

class PlainTime {
 public:
  explicit PlainTime(const VirtualNetwork& network) : network_(network) {}

  std::vector<double> ends(const Schedule& schedule, std::int64_t count, std::vector<double> now) const {
    const std::vector<Plan> plans = plans_of(schedule, network_.topology, count);
    for (std::size_t round = 0; round < plans[0].rounds.size(); ++round) now = after(plans, round, now);
    return now;
  }

 private:
  /// The links that a message takes, each with seconds a byte.
  [[nodiscard]] Loads links(int from, int to) const {
    const int a = network_.topology.node_of(from), b = network_.topology.node_of(to);
    if (a == b) return {{{"port", to}, network_.inside.s_per_byte}};
    const double byte = network_.across.s_per_byte;
    Loads all{{{"out", a}, byte}, {{"in", b}, byte}};
    std::vector<int> way;
    if (network_.fabric) network_.fabric->route(a, b, way);
    for (const int link : way) all[{"link", link}] = byte / network_.fabric->width(link);
    return all;
  }

  [[nodiscard]] Loads loads(const std::vector<Plan>& plans, std::size_t round) const {
    Loads all, messages;
    for (int rank = 0; rank < network_.topology.ranks(); ++rank) {
      for (const RangeTo& send : plans[at(rank)].rounds[round].sends) {
        for (const auto& [link, byte] : links(rank, send.to)) {
          all[link] += network_.bytes_of(send.range.count) * byte;
          messages[link] += 1;
        }
      }
    }
    for (auto& [link, seconds] : all) {
      if (link.first == "out" || link.first == "in") seconds *= 1 + network_.crowding * (messages[link] - 1);
    }
    return all;
  }

  [[nodiscard]] std::vector<double> after(const std::vector<Plan>& plans, std::size_t round,
                                          const std::vector<double>& now) const {
    const Loads busy = loads(plans, round);
    std::vector<double> next = now;
    for (int rank = 0; rank < network_.topology.ranks(); ++rank) {
      double sent_s = 0;
      for (const RangeTo& send : plans[at(rank)].rounds[round].sends) {
        const bool near = network_.topology.node_of(rank) == network_.topology.node_of(send.to);
        const Line& line = near ? network_.inside : network_.across;
        sent_s += line.at(network_.bytes_of(send.range.count));
        double takes = sent_s;
        for (const auto& [link, byte] : links(rank, send.to))
          takes = std::max(takes, line.latency_s + busy.at(link));
        for (const int end : {rank, send.to}) next[at(end)] = std::max(next[at(end)], now[at(rank)] + takes);
      }
    }
    for (std::size_t rank = 0; rank < next.size(); ++rank) {
      const Round& given = plans[rank].rounds[round];
      std::int64_t added = 0;
      for (const RangeFrom& each : given.receives)
        added += each.arrival == Arrival::replace ? 0 : each.range.count;
      for (const Local& each : given.locals) added += each.to.count;
      next[rank] += network_.bytes_of(added) * network_.add_s_per_byte;
    }
    return next;
  }

  const VirtualNetwork& network_;
};

/// `ranks` on nodes of `size` ranks, the last one smaller; links between nodes are slower.
VirtualNetwork uneven(int ranks, int size, const std::string& fabric) {
  std::vector<int> nodes;
  for (int rank = 0; rank < ranks; ++rank) nodes.push_back(rank / size);
  const Topology topology(nodes);
  const auto [name, settings] = part_called(fabrics(), fabric);
  return {.topology = topology,
          .inside = {1e-6, 1e-10},
          .across = {5e-6, 7e-10},
          .add_s_per_byte = 3e-11,
          .fabric = fabrics().create(name, settings, topology.nodes()),
          .crowding = ranks % 2 == 0 ? 0.1 : 0};
}

/// Ranks that come in no order, one of them very late.
std::vector<double> stragglers(int ranks) {
  std::vector<double> start;
  for (int rank = 0; rank < ranks; ++rank) start.push_back(1e-6 * (rank * 7 % 5));
  start[at(ranks / 2)] = 1e-3;
  return start;
}

void expect_plain(const VirtualNetwork& network, const std::string& on) {
  const int ranks = network.topology.ranks();
  for (const NamedSchedule& each : all_schedules()) {
    for (const std::int64_t count : {1, 5, 97, 1021}) {
      for (const std::vector<double>& start : {std::vector<double>(at(ranks)), stragglers(ranks)}) {
        const auto wanted = PlainTime(network).ends(*each.schedule, count, start);
        const auto found = allreduce_finish_times_s(*each.schedule, network, count, start);
        for (std::size_t rank = 0; rank < wanted.size(); ++rank)
          ASSERT_NEAR(found[rank], wanted[rank], 1e-12 * wanted[rank])
              << each.name << ", " << count << " elements, rank " << rank << " of " << ranks << ", " << on;
      }
    }
  }
}

TEST(SumTime, is_that_of_all_messages_one_by_one) {
  for (const int ranks : {2, 3, 8, 12, 17}) {
    expect_plain(uneven(ranks, 1, "full"), "alone");
    expect_plain(uneven(ranks, 3, "full"), "nodes of 3");
  }
}

TEST(SumTime, is_that_of_all_messages_through_fabrics) {
  for (const char* fabric : {"fat_tree:leaf=2,oversubscription=3", "dragonfly:group=2,taper=4", "torus"}) {
    expect_plain(uneven(12, 1, fabric), fabric);
    expect_plain(uneven(17, 2, fabric), fabric);
  }
}

TEST(SumTime, of_a_late_rank_is_another) {  // negative control
  const VirtualNetwork network = uneven(8, 1, "full");
  const auto ring = schedule_named("ring");
  EXPECT_GT(allreduce_finish_times_s(*ring, network, 97, stragglers(8))[0],
            2 * PlainTime(network).ends(*ring, 97, std::vector<double>(8))[0]);
}

}  // namespace
}  // namespace lockstep::comm::plain_time_test
