// Graphs with several inputs and heads, compared with PyTorch.

#include "tests/trainer/custom/graph_heads.h"
#include "tests/support/refusal.h"

namespace lockstep::trainer::graph_heads_test {

namespace {

TEST_F(GraphHeads, match_pytorch_with_and_without_activation_checkpointing) {
  for (const char* device : {"reference", LOCKSTEP_TEST_DEVICE}) {
    const Outcome plain = run_graph(device, 3, false);
    expect_pytorch(plain);
    EXPECT_NEAR(result(plain, "size/rmse"), std::sqrt(result(plain, "size/loss")), 1e-6);
    const Outcome recomputed = run_graph(device, 3, true);
    expect_pytorch(recomputed);
    EXPECT_EQ(recomputed.end.parameter_hash, plain.end.parameter_hash);
  }
}

TEST_F(GraphHeads, reject_an_input_of_another_shape) {
  expect_error(Fault::config, {"expects 'b'"}, [&] { run_graph("reference", 1, false, 5); });
}

}  // namespace

}  // namespace lockstep::trainer::graph_heads_test
