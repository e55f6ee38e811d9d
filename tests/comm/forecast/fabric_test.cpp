// Ways through fabrics, and what oversubscription does to schedules whose partners are far.
#include "comm/forecast/fabric.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <memory>

#include "comm/forecast/virtual_time.h"
#include "comm/link_text.h"
#include "comm/named.h"
#include "core/error.h"

namespace lockstep::comm::fabric_test {
namespace {

std::shared_ptr<const Fabric> fabric(const std::string& text, int nodes) {
  const auto [name, settings] = part_called(fabrics(), text);
  return fabrics().create(name, settings, nodes);
}

std::vector<int> way(const Fabric& fabric, int from, int to) {
  std::vector<int> links;
  fabric.route(from, to, links);
  return links;
}

TEST(Fabrics, ways_are_made_of_links_that_exist_and_have_width) {
  for (const auto& row : fabrics().rows()) {
    for (const int nodes : {1, 2, 7, 60, 64}) {
      const auto each = fabric(std::string(row.name), nodes);
      for (int link = 0; link < each->links(); ++link) EXPECT_GT(each->width(link), 0) << row.name;
      for (int to = 1; to < nodes; ++to) {
        for (const int link : way(*each, 0, to)) {
          EXPECT_GE(link, 0) << row.name;
          EXPECT_LT(link, each->links()) << row.name;
        }
      }
    }
  }
}

TEST(FatTree, only_messages_between_leaves_share_links) {
  const auto tree = fabric("fat_tree:leaf=4,oversubscription=2,routing=adaptive", 16);
  EXPECT_TRUE(way(*tree, 0, 3).empty());
  EXPECT_EQ(way(*tree, 0, 4).size(), 2u);
  EXPECT_EQ(way(*tree, 1, 4), way(*tree, 0, 7));
  EXPECT_NE(way(*tree, 4, 0), way(*tree, 0, 4));
  EXPECT_DOUBLE_EQ(tree->width(0), 2);
}

TEST(FatTree, static_routes_collide_if_their_destinations_select_the_same_uplink) {
  const auto tree = fabric("fat_tree:leaf=4,oversubscription=2", 16);
  EXPECT_EQ(way(*tree, 0, 4).front(), way(*tree, 1, 10).front());
  EXPECT_NE(way(*tree, 0, 4).front(), way(*tree, 1, 5).front());
  EXPECT_DOUBLE_EQ(tree->width(0), 1);
}

TEST(Torus, takes_the_shorter_way_round_each_axis) {
  const auto torus = fabric("torus:x=4,y=4", 64);
  EXPECT_EQ(way(*torus, 0, 1).size(), 1u);
  EXPECT_EQ(way(*torus, 0, 3).size(), 1u);  // backwards
  EXPECT_EQ(way(*torus, 0, 2).size(), 2u);
  EXPECT_EQ(way(*torus, 0, 2 + 4 * 2 + 16 * 2).size(), 6u);
  EXPECT_EQ(way(*torus, 5, 5 + 16), way(*torus, 5, 5 + 16));
  EXPECT_THROW(static_cast<void>(fabric("torus:x=5", 64)), Error);
}

TEST(Torus, every_way_ends_where_it_should) {
  const auto torus = fabric("torus:x=3,y=5", 30);
  const auto apart = [](int a, int b, int side) {
    const int ahead = ((b - a) % side + side) % side;
    return std::min(ahead, side - ahead);
  };
  for (int from = 0; from < 30; ++from) {
    for (int to = 0; to < 30; ++to) {
      const int steps =
          apart(from % 3, to % 3, 3) + apart(from / 3 % 5, to / 3 % 5, 5) + apart(from / 15, to / 15, 2);
      EXPECT_EQ(static_cast<int>(way(*torus, from, to).size()), steps) << from << " to " << to;
    }
  }
}

double seconds(const std::string& schedule, const std::string& on) {
  std::vector<int> nodes;
  for (int rank = 0; rank < 64; ++rank) nodes.push_back(rank);
  return sum_s(*schedule_called(schedule),
               {.topology = Topology(nodes),
                .inside = {1e-6, 1e-10},
                .across = {1e-6, 1e-10},
                .fabric = fabric(on, 64)},
               1 << 22);
}

TEST(Fabrics, oversubscription_slows_far_partners_and_spares_neighbours) {
  const std::string narrow = "fat_tree:leaf=8,oversubscription=4";
  EXPECT_DOUBLE_EQ(seconds("ring", narrow), seconds("ring", "full"));
  EXPECT_GT(seconds("recursive_doubling", narrow), 2 * seconds("recursive_doubling", "full"));
  EXPECT_DOUBLE_EQ(seconds("recursive_doubling", "fat_tree:leaf=8"), seconds("recursive_doubling", "full"));
}

TEST(Fabrics, swing_suits_a_torus_better_than_halving_doubling) {
  EXPECT_LT(seconds("swing", "torus:x=64,y=1"), seconds("halving_doubling", "torus:x=64,y=1"));
  EXPECT_DOUBLE_EQ(seconds("swing", "full"), seconds("halving_doubling", "full"));
}

TEST(Link, is_read_as_people_write_it) {
  EXPECT_DOUBLE_EQ(parse_link("100Gbit,2us").s_per_byte, 8e-11);
  EXPECT_DOUBLE_EQ(parse_link("100Gbit,2us").latency_s, 2e-6);
  EXPECT_DOUBLE_EQ(parse_link("12.5GB,1.5us").s_per_byte, 8e-11);
  EXPECT_DOUBLE_EQ(parse_link("25Gbit").latency_s, kDefaultLatency_s);
  for (const char* text :
       {"", "100", "100Gbit,", "100Gbit,2", "0Gbit", "-1Gbit", "100Gbits", "Gbit,2us", "1Gbit,2us,3"})
    EXPECT_THROW(static_cast<void>(parse_link(text)), Error) << text;
}

}  // namespace
}  // namespace lockstep::comm::fabric_test
