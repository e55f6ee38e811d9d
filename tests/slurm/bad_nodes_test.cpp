// The list of nodes that later jobs leave out.
#include "slurm/bad_nodes.h"

#include <cstdlib>
#include <ctime>
#include <filesystem>
#include <fstream>

#include <gtest/gtest.h>

#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::slurm::bad_nodes_test {
namespace {

class BadNodes : public testing::Test {
 protected:
  BadNodes() { setenv("XDG_STATE_HOME", folder_.path().c_str(), 1); }
  ~BadNodes() override { unsetenv("XDG_STATE_HOME"); }
  void write(const std::string& text) const {
    std::filesystem::create_directories(folder_.path() + "/lockstep");
    std::ofstream(folder_.path() + "/lockstep/bad-nodes") << text;
  }

 private:
  ScratchDirectory folder_;
};

TEST_F(BadNodes, remembered_nodes_come_back_once_each_with_their_latest_reason) {
  EXPECT_TRUE(bad_nodes().empty());
  record_bad_node("n2", "ECC errors");
  record_bad_node("n10", "slow link");
  record_bad_node("n2", "no GPU\nat all");
  const std::vector<BadNode> nodes = bad_nodes();
  ASSERT_EQ(nodes.size(), 2U);
  EXPECT_EQ(nodes[0].host, "n10");
  EXPECT_EQ(nodes[1].host, "n2");
  EXPECT_EQ(nodes[1].reason, "no GPU at all");
  EXPECT_NEAR(static_cast<double>(nodes[1].since), static_cast<double>(std::time(nullptr)), 5);
}

TEST_F(BadNodes, after_seven_days_a_node_counts_as_repaired) {
  const std::int64_t now = std::time(nullptr);
  const std::int64_t day = 86'400;
  write("old " + std::to_string(now - 7 * day - 60) + " broken\nnew " + std::to_string(now - 7 * day + 60) +
        " broken\n");
  const std::vector<BadNode> nodes = bad_nodes();
  ASSERT_EQ(nodes.size(), 1U);
  EXPECT_EQ(nodes[0].host, "new");
}

TEST_F(BadNodes, damaged_lines_do_not_count) {
  const std::string now = std::to_string(std::time(nullptr));
  write("\nn1\nn2 yesterday x\n$(n3) " + now + " x\nn4 " + now);
  const std::vector<BadNode> nodes = bad_nodes();
  ASSERT_EQ(nodes.size(), 1U);
  EXPECT_EQ(nodes[0].host, "n4");
  EXPECT_EQ(nodes[0].reason, "");
}

TEST_F(BadNodes, what_cannot_be_remembered_is_refused_by_name) {
  for (const char* host : {"", "a b", "n1\nn2", "n[1-3]"})
    expect_error(Fault::config, {"not a valid node name"}, [&] { record_bad_node(host, "x"); });
  setenv("XDG_STATE_HOME", "/dev/null", 1);
  expect_error(Fault::config, {"/dev/null/lockstep/bad-nodes"}, [] { record_bad_node("n1", "x"); });
}

TEST_F(BadNodes, without_a_state_folder_the_list_lies_under_home) {
  unsetenv("XDG_STATE_HOME");
  EXPECT_EQ(bad_nodes_file(), std::string(std::getenv("HOME")) + "/.local/state/lockstep/bad-nodes");
}

}  // namespace
}  // namespace lockstep::slurm::bad_nodes_test
