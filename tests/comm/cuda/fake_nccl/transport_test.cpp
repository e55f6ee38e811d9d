// Which communicators, windows and collectives the transport asks of NCCL. Ranks are threads.
#include <gtest/gtest.h>

#include <cstdlib>

#include "comm/collectives.h"
#include "comm/device_transport.h"
#include "comm/named.h"
#include "tests/comm/cuda/fake_nccl/fake_nccl.h"
#include "tests/support/gpu.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::transport_test {
namespace {

/// All threads use GPU 0, so a host name per rank makes that a GPU per rank.
class OwnGpus final : public World {
 public:
  explicit OwnGpus(World& world) : world_(world) {}
  int rank() const noexcept override { return world_.rank(); }
  int size() const noexcept override { return world_.size(); }
  int local_rank() const noexcept override { return world_.local_rank(); }
  int local_size() const noexcept override { return world_.local_size(); }
  int processors() const noexcept override { return world_.processors(); }
  std::string host() const override { return std::to_string(rank()); }
  std::unique_ptr<Transport> transport(double deadline_s) override { return world_.transport(deadline_s); }
  std::string description() const override { return world_.description(); }

 private:
  World& world_;
};

class NcclTransportTest : public testing::Test {
 protected:
  void SetUp() override {
    LOCKSTEP_NEEDS_VISIBLE_GPU();
    fake_nccl = &calls;
    ::unsetenv("NCCL_HOSTID");
  }

  static std::unique_ptr<Collectives> library_over_nccl(World& world) {
    const auto [name, options] = part_called(transports(), "nccl");
    return make_collectives(transports().create(name, options, world, {.device = kGpu}),
                            schedule_called("library"));
  }
  static void on_own_gpus(const Topology& topology, const std::function<void(Collectives&)>& body) {
    run_ranks_as_threads(topology, [&](World& threads) {
      OwnGpus world(threads);
      body(*library_over_nccl(world));
    });
  }
  static void expect_no_window(Collectives& ranks) { EXPECT_EQ(ranks.shared_memory(100).data(), nullptr); }

  FakeNccl calls;
};

TEST_F(NcclTransportTest, groups_use_the_collectives_of_their_own_communicator) {
  on_own_gpus(4, [](Collectives& all) {
    const int first = all.rank() % 2;
    const auto stream = make_stream(kGpu);
    const FlatArray data = make_array(kGpu, Dtype::f32, 100);
    const auto group = all.among({first, first + 2});
    EXPECT_EQ(group->rank(), all.rank() / 2);
    EXPECT_EQ(group->size(), 2);
    group->sum(data.span, *stream);
    EXPECT_EQ(group->traffic().bytes, 400);
    if (first == 1) {
      group->reduce_scatter(data.span, even_chunks({0, 1}, 100), *stream);
      EXPECT_EQ(group->traffic().bytes, 600);
      group->all_gather(data.span, even_chunks({0, 1}, 100), *stream);
      EXPECT_EQ(group->traffic().bytes, 800);
    }
    EXPECT_EQ(all.traffic().bytes, 0);
    stream->synchronize();
  });
  EXPECT_EQ(calls.collectives[0], 2);
  EXPECT_EQ(calls.collectives[1], 6);
  EXPECT_EQ(calls.sent, 0);
  EXPECT_EQ(calls.destroyed, 8);
}

TEST_F(NcclTransportTest, one_node_registers_a_window_and_has_a_second_communicator) {
  on_own_gpus(2, [](Collectives& ranks) { EXPECT_NE(ranks.shared_memory(100).data(), nullptr); });
  EXPECT_EQ(calls.registered, 2);
  EXPECT_EQ(calls.created, 4);
  EXPECT_EQ(calls.destroyed, 4);
  EXPECT_EQ(std::getenv("NCCL_HOSTID"), nullptr);
}

TEST_F(NcclTransportTest, several_nodes_have_one_communicator) {
  on_own_gpus(Topology(std::vector<int>{0, 1}), expect_no_window);
  EXPECT_EQ(calls.created, 2);
}

TEST_F(NcclTransportTest, an_nccl_without_windows_is_not_asked_for_one) {
  calls.version = NCCL_VERSION(2, 26, 2);
  on_own_gpus(2, expect_no_window);
  EXPECT_EQ(calls.created, 2);
}

TEST_F(NcclTransportTest, ranks_that_share_a_gpu_pose_as_separate_hosts) {
  run_ranks_as_threads(2, [](World& world) { expect_no_window(*library_over_nccl(world)); });
  EXPECT_NE(std::getenv("NCCL_HOSTID"), nullptr);
}

}  // namespace
}  // namespace lockstep::comm::transport_test
