// Judgements on network interfaces and links, and who measures with whom.
#include <gtest/gtest.h>

#include <set>
#include <utility>

#include "analysis/doctor/interfaces.h"
#include "analysis/doctor/links.h"
#include "tests/analysis/doctor/places.h"

namespace lockstep::doctor::network_test {
namespace {

const Interface kEthernet{"eth0", "10.77.0.1"}, kLoopback{"lo", "127.0.0.1"},
    kDocker{"docker0", "172.17.0.1"};

TEST(Interfaces, this_machine_has_a_loopback) {
  const std::vector<Interface> all = own_interfaces();
  const auto loopback = std::ranges::find(all, "lo", &Interface::name);
  ASSERT_NE(loopback, all.end());
  EXPECT_EQ(loopback->address, "127.0.0.1");
}

std::vector<std::string> names_taken(const InterfaceChoice& choice) {
  std::vector<std::string> names;
  for (const Interface& each : taken({kLoopback, kEthernet, kDocker}, choice)) names.push_back(each.name);
  return names;
}

TEST(Interfaces, names_and_networks_choose_as_open_mpi_does) {
  using Names = std::vector<std::string>;
  EXPECT_EQ(names_taken({}), (Names{"eth0", "docker0"}));
  EXPECT_EQ(names_taken({.include = "eth0"}), Names{"eth0"});
  EXPECT_EQ(names_taken({.include = "10.77.0.0/24"}), Names{"eth0"});
  EXPECT_EQ(names_taken({.include = "10.78.0.0/24"}), Names{});
  EXPECT_EQ(names_taken({.include = "lo,docker0"}), (Names{"lo", "docker0"}));
  EXPECT_EQ(names_taken({.exclude = "lo,172.17.0.0/16"}), Names{"eth0"});
}

TEST(Interfaces, settings_come_from_the_variables_of_open_mpi) {
  const InterfaceChoice choice = own_choice(
      [](const char* name) { return std::string(name) == "OMPI_MCA_btl_tcp_if_include" ? "eth1" : nullptr; });
  EXPECT_EQ(choice.include, "eth1");
  EXPECT_EQ(own_choice([](const char*) { return nullptr; }).exclude, "127.0.0.1/8,sppp");
}

TEST(JudgeInterfaces, one_of_containers_is_named_with_the_settings_that_avoid_it) {
  const Places two = places_of({"n1", "n2"});
  const std::vector<std::vector<Interface>> docker{{kLoopback, kEthernet}, {kLoopback, kDocker, kEthernet}};
  const Finding wrong = assess_interfaces(docker, {}, two);
  EXPECT_EQ(wrong.state, State::note);
  EXPECT_PRED2(holds, wrong.value, "on n2: docker0=172.17.0.1");
  EXPECT_PRED2(holds, wrong.cure, "MPI may select docker0");
  EXPECT_PRED2(holds, wrong.cure, "OMPI_MCA_btl_tcp_if_include=eth0 NCCL_SOCKET_IFNAME=eth0");
  EXPECT_EQ(assess_interfaces(docker, {.include = "eth0"}, two).state, State::ok);
  EXPECT_EQ(assess_interfaces({{kDocker}}, {}, places_of({"n1", "n1"})).state, State::ok)
      << "no message leaves a node";
}

TEST(Rounds, every_pair_meets_once_and_nobody_meets_two) {
  for (const int nodes : {1, 2, 3, 4, 5, 6, 7, 8, 17, 32}) {
    std::set<std::pair<int, int>> met;
    for (int round = 0; round < rounds_of(nodes); ++round) {
      for (int node = 0; node < nodes; ++node) {
        const int partner = partner_of(node, round, nodes);
        if (partner < 0) continue;
        ASSERT_NE(partner, node);
        ASSERT_LT(partner, nodes);
        ASSERT_EQ(partner_of(partner, round, nodes), node) << nodes << " nodes, round " << round;
        if (node < partner) {
          EXPECT_TRUE(met.emplace(node, partner).second);
        }
      }
    }
    EXPECT_EQ(met.size(), static_cast<std::size_t>(nodes * (nodes - 1) / 2)) << nodes << " nodes";
  }
}

TEST(Rounds, a_large_job_measures_few_pairs_and_still_finds_the_slow_node) {
  EXPECT_EQ(std::ssize(measured_rounds(16)), rounds_of(16));
  constexpr int kNodes = 1025, kSlow = 700;
  std::vector<std::string> hosts;
  std::vector<Link> links;
  for (int a = 0; a < kNodes; ++a) {
    hosts.push_back(std::to_string(a));
    for (const int round : measured_rounds(kNodes))
      if (const int b = partner_of(a, round, kNodes); b > a)
        links.push_back({a, b, 1e-5, a == kSlow || b == kSlow ? 1e8 : 1e9});
  }
  EXPECT_LE(std::ssize(links), kNodes * kLinkPartners / 2);
  EXPECT_EQ(assess_links(links, places_of(hosts)).avoid, std::vector<std::string>{"700"});
}

/// All pairs of four nodes at 110 MB/s, but for those given.
std::vector<Link> links_of_four(const std::set<std::pair<int, int>>& slow) {
  std::vector<Link> links;
  for (int a = 0; a < 4; ++a)
    for (int b = a + 1; b < 4; ++b)
      links.push_back(
          {.a = a, .b = b, .latency_s = 5e-5, .bytes_per_s = slow.contains({a, b}) ? 11e6 : 110e6});
  return links;
}
const Places kFour = places_of({"n1", "n2", "n3", "n4"});

TEST(JudgeLinks, equal_links_are_fine) {
  const Finding equal = assess_links(links_of_four({}), kFour);
  EXPECT_EQ(equal.state, State::ok);
  EXPECT_PRED2(holds, equal.value, "6 of 6 pair(s) of nodes, 110 MB/s");
  EXPECT_EQ(equal.details.size(), 6U);
}

TEST(JudgeLinks, one_slow_link_of_six_is_named_and_one_node_left_out) {
  const Finding slow = assess_links(links_of_four({{1, 3}}), kFour);
  EXPECT_EQ(slow.state, State::bad);
  EXPECT_PRED2(holds, slow.value, "n2-n4 11 MB/s");
  EXPECT_EQ(slow.avoid, std::vector<std::string>{"n4"});
}

TEST(JudgeLinks, a_node_with_slow_links_only_is_the_one_to_leave_out) {
  EXPECT_EQ(assess_links(links_of_four({{0, 1}, {1, 2}, {1, 3}}), kFour).avoid,
            std::vector<std::string>{"n2"});
  const std::vector<Link> three{{0, 1, 1e-5, 10e6}, {0, 2, 1e-5, 110e6}, {1, 2, 1e-5, 10e6}};
  EXPECT_EQ(assess_links(three, places_of({"n1", "n2", "n3"})).avoid, std::vector<std::string>{"n2"});
}

TEST(JudgeLinks, a_slow_network_is_a_note) {
  const Finding slow = assess_links({{0, 1, 1e-4, 11e6}}, places_of({"n1", "n2"}));
  EXPECT_EQ(slow.state, State::note);
  EXPECT_TRUE(slow.avoid.empty());
}

TEST(JudgeNccl, a_fast_network_that_nccl_cannot_use_is_a_note) {
  const Places two = places_of({"n1", "n2"});
  const FastNetwork network{"InfiniBand", "mlx5_0"};
  EXPECT_EQ(assess_nccl_network({{}, {}}, two).state, State::ok);
  EXPECT_EQ(assess_nccl_network({{network}, {network}}, two).state, State::ok);
  const Finding found = assess_nccl_network({{network}, {network, "/dev/infiniband is missing"}}, two);
  EXPECT_EQ(found.state, State::note);
  EXPECT_PRED2(holds, found.value,
               "n2 has InfiniBand (mlx5_0), but NCCL will use TCP sockets, because /dev/");
  EXPECT_PRED2(holds, found.cure, "NCCL_IB_HCA");
}

}  // namespace
}  // namespace lockstep::doctor::network_test
