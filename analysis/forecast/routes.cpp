#include "analysis/forecast/routes.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include "trainer/optim/state_range.h"

namespace lockstep::forecast {

namespace {

using MessageRounds = std::vector<comm::WholeRound>;

std::int64_t compressed_count(const trainer::StateRange& part, double ratio) {
  return std::llround(std::ceil(static_cast<double>(part.count) * ratio));
}

/// The binomial tree of comm::broadcast_plan() among the first `members` ranks.
void add_broadcast(int members, int root, std::int64_t count, MessageRounds& rounds) {
  for (int have = 1; have < members && count > 0; have *= 2)
    rounds.emplace_back().shift(root, root + have, std::min(have, members - have), members, count);
}

/// Adds a message in each direction between two nodes to the seconds of the fabric's links.
void load_fabric(const comm::VirtualNetwork& network, int first, int second, double bytes,
                 std::vector<double>& link_s) {
  if (!network.fabric || first == second) return;
  std::vector<int> way;
  network.fabric->route(first, second, way);
  network.fabric->route(second, first, way);
  for (const int link : way)
    link_s[static_cast<std::size_t>(link)] += bytes * network.across.s_per_byte / network.fabric->width(link);
}

}  // namespace

double neighbours_s(const comm::VirtualNetwork& network, std::span<const int> distances, double bytes) {
  const int ranks = network.topology.ranks();
  MessageRounds rounds(1);
  for (const int distance : distances) rounds[0].shift(0, distance, ranks, ranks, std::llround(bytes / 4));
  return comm::rounds_s(rounds, network);
}

double owners_s(const comm::VirtualNetwork& network, const SlotLayout& layout, int members, double ratio) {
  const int groups = network.topology.ranks() / members;
  const std::vector<trainer::StateRange> parts = trainer::cut_parts(layout, network.topology.ranks());
  MessageRounds rounds(2);
  auto part = parts.begin();
  for (int member = 0; member < members; ++member) {
    std::int64_t owned = 0;
    for (int owner = 0; owner < groups; ++owner, ++part) {
      owned += part->count;
      for (int i = 1; i < groups && part->count > 0; ++i) {
        const int server = owner * members + member, client = (owner + i) % groups * members + member;
        rounds[0].send(client, server, compressed_count(*part, ratio));
        rounds[1].send(server, client, compressed_count(*part, ratio));
      }
    }
    add_broadcast(members, member, owned, rounds);
  }
  return comm::rounds_s(rounds, network);
}

ServerTimes servers_s(const comm::VirtualNetwork& network, const SlotLayout& layout,
                      const trainer::SyncTraits& rule, double ratio) {
  const comm::Topology& topology = network.topology;
  std::vector<int> leaders{0};
  leaders.insert(leaders.end(), rule.replica_ends.begin(), rule.replica_ends.end() - 1);
  const std::vector<trainer::StateRange> parts = trainer::cut_parts(
      layout, rule.server_ranks > 0 ? rule.server_ranks : static_cast<int>(leaders.size()));
  MessageRounds rounds(2);
  // Seconds in each direction. A push and its reply load the links at both ends.
  std::vector<double> node_s(static_cast<std::size_t>(topology.nodes()));
  std::vector<double> rank_s(static_cast<std::size_t>(topology.ranks()));
  std::vector<double> link_s(
      static_cast<std::size_t>(network.fabric ? std::max(1, network.fabric->links()) : 1));
  for (std::size_t i = 0; i < parts.size(); ++i) {
    const int server = rule.server_ranks > 0 ? rule.replica_ends.back() + static_cast<int>(i) : leaders[i];
    const std::int64_t count = compressed_count(parts[i], ratio);
    for (const int leader : leaders) {
      if (leader == server || count == 0) continue;
      const bool near = topology.node_of(leader) == topology.node_of(server);
      for (const int end : {leader, server})
        (near ? rank_s[static_cast<std::size_t>(end)]
              : node_s[static_cast<std::size_t>(topology.node_of(end))]) +=
            network.bytes_of(count) * (near ? network.inside : network.across).s_per_byte;
      load_fabric(network, topology.node_of(leader), topology.node_of(server), network.bytes_of(count),
                  link_s);
      if (leader != 0) continue;
      rounds[0].send(0, server, count);
      rounds[1].send(server, 0, count);
    }
  }
  add_broadcast(rule.replica_ends.front(), 0, layout.stored_count(), rounds);
  return {comm::rounds_s(rounds, network),
          std::max({std::ranges::max(node_s), std::ranges::max(rank_s), std::ranges::max(link_s)})};
}

}  // namespace lockstep::forecast
