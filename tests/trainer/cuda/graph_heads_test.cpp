// A graph with two inputs and two weighted heads on a GPU, where its steps are captured.

#include "tests/trainer/custom/graph_heads.h"
#include "tests/support/gpu.h"

namespace lockstep::trainer::graph_heads_test {

namespace {

TEST_F(GraphHeads, match_pytorch_on_a_gpu) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  for (const bool recompute : {false, true}) expect_pytorch(run_graph("cuda", 1, recompute));
  precision_ = "bf16";
  EXPECT_NEAR(result(run_graph("cuda", 1, false), "size/loss"), 0.1968421, 0.01);
}

}  // namespace

}  // namespace lockstep::trainer::graph_heads_test
