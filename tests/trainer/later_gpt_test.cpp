// A GPT whose parts are exchanged for later ones (rotary positions, RMSNorm and the others) keeps what every
// training promises: the same bits at any rank count, after a resume, and from less memory.
#include <gtest/gtest.h>

#include <filesystem>

#include "tests/support/tiny_run.h"

namespace lockstep::trainer::later_gpt_test {
namespace {

Overrides later_parts(const Overrides& more = {}) {
  Overrides all{"model.gpt2.norm=rms_norm",
                "model.gpt2.positions=rotary",
                "model.gpt2.rotary_share=0.5",
                "model.gpt2.normalised_qk=true",
                "model.gpt2.activation=squared_relu",
                "model.gpt2.zero_projections=true",
                "model.gpt2.logit_cap=15",
                "model.gpt2.tied=false"};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

TEST(LaterGpt, ranks_1_2_4_train_the_same_bits) {
  const Overrides reproducible = later_parts({"train.reproducible=true"});
  const Hashes alone = train_once("tokens", reproducible, 1);
  EXPECT_EQ(train_once("tokens", reproducible, 2), alone);
  EXPECT_EQ(train_once("tokens", reproducible, 4), alone);
  EXPECT_NE(train_once("tokens", {"train.reproducible=true"}, 1), alone) << "the parts make a difference";
}

TEST(LaterGpt, recomputed_blocks_have_the_same_bits) {
  const Overrides kept = later_parts({"model.gpt2.layers=5"});
  Overrides repeated = kept;
  repeated.emplace_back("model.recompute=blocks");
  EXPECT_EQ(train_once("tokens", repeated, 2), train_once("tokens", kept, 2));
}

TEST(LaterGpt, resumed_equals_uninterrupted) {
  const ScratchDirectory scratch;
  write_tiny_tokens(scratch.path() + "/tokens.h5");
  const auto train = [&](const std::string& run, const std::string& steps, bool resume) {
    const Config config = tiny_config(scratch.path(), "tokens", later_parts({"train.steps=" + steps}));
    std::filesystem::create_directories(scratch.path() + run);
    return hashes_of(run_tiny(
        config, 2, {.run_directory = scratch.path() + run, .resume = resume, .asked_to_stop = nullptr}));
  };
  const Hashes whole = train("/whole", "6", false);
  EXPECT_NE(train("/part", "3", false), whole);
  EXPECT_EQ(train("/part", "6", true), whole);
}

}  // namespace
}  // namespace lockstep::trainer::later_gpt_test
