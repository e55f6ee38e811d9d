// torchrun's options under `lockstep run`. tests/torch/test_run_ranks.py compares them with torchrun's
// parser.
#include "launch/script/run_arguments.h"

#include <gtest/gtest.h>

#include "core/error.h"

namespace lockstep::launch::run_arguments_test {
namespace {

using Words = std::vector<std::string>;

TEST(RunArguments, takes_every_spelling_and_leaves_the_script_its_own) {
  for (Words words : {Words{"--nproc-per-node", "4"}, Words{"--nproc_per_node=4"}, Words{"--nproc", "4"},
                      Words{"--standalone", "--nnode=1:1", "--node_rank", "0", "--nproc_per_node", "4"}}) {
    words.insert(words.end(), {"--run-dir", "--tee", "train.py", "--nnodes=2", "-n", "3"});
    const RunArguments split = split_run_arguments(words);
    EXPECT_EQ(split.nproc_per_node, "4");
    EXPECT_EQ(split.options, (Words{"--run-dir", "--tee"}));
    EXPECT_EQ(split.command, (Words{"train.py", "--nnodes=2", "-n", "3"}));
    EXPECT_TRUE(split.warnings.empty());
  }
}

TEST(RunArguments, module_flag_may_precede_other_options) {
  EXPECT_EQ(split_run_arguments({"-m", "--nproc-per-node=2", "a.b", "-m"}).command,
            (Words{"-m", "a.b", "-m"}));
}

TEST(RunArguments, warns_only_of_options_that_would_have_had_an_effect) {
  EXPECT_EQ(split_run_arguments({"-t3", "-r", "1", "--role=x", "a.py"}).warnings.size(), 3U);
  EXPECT_EQ(split_run_arguments({"--max_restarts", "3", "a.py"}).options, Words{"--max-restarts=3"});
  EXPECT_TRUE(split_run_arguments({"-t0", "--max_restarts=0", "--master_port=1", "a.py"}).warnings.empty());
}

TEST(RunArguments, several_nodes_pass_their_options_to_the_agent) {
  const RunArguments split = split_run_arguments(
      {"--nnodes", "2", "--node_rank=1", "-t3", "--max-restarts=1", "--steps=3", "a.py", "--nnodes=3"});
  EXPECT_TRUE(split.has_several_nodes());
  EXPECT_EQ(split.of_agent, (Words{"--nnodes=2", "--node-rank=1", "--tee=3"}));
  EXPECT_FALSE(split_run_arguments({"--nnodes=1:1", "--master-addr=a", "a.py"}).has_several_nodes());
}

TEST(RunArguments, rejects_nodes_that_cannot_meet_and_other_behaviour) {
  for (const char* word :
       {"--nnodes=2", "--nnodes=1:4", "--node_rank=1", "--no-python", "--virtual-local-rank"})
    EXPECT_THROW(static_cast<void>(split_run_arguments({word, "a.py"})), Error) << word;
  EXPECT_THROW(static_cast<void>(split_run_arguments({"--nproc-per-node"})), Error);
}

}  // namespace
}  // namespace lockstep::launch::run_arguments_test
