// CUDA graphs stay correct when load balancing changes the number of microbatches between steps.
#include <gtest/gtest.h>

#include "comm/worlds.h"
#include "tests/trainer/cuda/gpu_steps.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer::changing_share_test {
namespace {

TEST(ChangingShare, graphs_give_the_bits_of_eager_steps) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const auto state = [](const std::string& graph, const std::map<int, StepShare>& shares) {
    const ScratchDirectory scratch;
    const Config config = gpu_steps_config(scratch, {"batch.microbatch=12", "device.cuda.graph=" + graph});
    const auto world = comm::make_self_world();
    const auto ranks = connect(config, *world, kGpu, make_schedule(config, kGpu, true));
    const GpuSteps steps = run_gpu_steps(config, *ranks, 10, {}, shares);
    EXPECT_EQ(steps.collected, 10);
    return steps.state;
  };
  const std::map<int, StepShare> shares{{2, StepShare{.own = {2}, .recapture = true}},
                                        {5, StepShare{.own = {4}}},
                                        {7, StepShare{.own = {1}, .recapture = true}}};
  const auto replayed = state("on", shares);
  EXPECT_TRUE(replayed == state("off", shares));
  EXPECT_FALSE(replayed == state("on", {}));
}

}  // namespace
}  // namespace lockstep::trainer::changing_share_test
