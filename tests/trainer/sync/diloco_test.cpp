// Replicas that train by themselves, with an outer optimizer over what they have moved.
#include <gtest/gtest.h>

#include "tests/trainer/sync/rule_runs.h"

namespace lockstep::trainer::diloco_test {
namespace {

Overrides diloco(int period, const Overrides& more = {}) {
  Overrides all{"sync.name=diloco", "sync.period=" + std::to_string(period)};
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

const Overrides kNeutral{"sync.diloco.rate=1", "sync.diloco.momentum=0"};

Overrides keeping(int period) {
  return {"sync.name=local_sgd", "sync.local_sgd.momentum=keep", "sync.period=" + std::to_string(period)};
}

TEST(Diloco, with_a_neutral_outer_optimizer_is_local_sgd_that_keeps_momenta) {
  for (const int ranks : {2, 3, 4})
    EXPECT_LT(distance(diloco(2, kNeutral), keeping(2), ranks), 1e-6) << ranks;
  // Negative control: the outer optimizer changes the training.
  EXPECT_GT(distance(diloco(2), keeping(2), 2), 1e-4);
}

TEST(Diloco, of_one_rank_with_a_neutral_outer_optimizer_is_plain_training) {
  EXPECT_EQ(train_once("images", diloco(3, kNeutral), 1), train_once("images", {}, 1));
  EXPECT_NE(train_once("images", diloco(3), 1), train_once("images", {}, 1));
}

/// Descent without momentum in every replica, and Nesterov's momentum outside.
TEST(Diloco, that_meets_every_step_has_the_optimizer_of_bulk_training_outside) {
  const Overrides outside =
      diloco(1, {"optimizer.sgd.momentum=0", "sync.diloco.rate=1", "sync.diloco.momentum=0.9"});
  const Overrides inside{"optimizer.sgd.momentum=0.9", "optimizer.sgd.nesterov=true"};
  EXPECT_LT(distance(outside, inside, 4), 1e-6);
  EXPECT_GT(distance(outside, {"optimizer.sgd.momentum=0.9", "optimizer.sgd.nesterov=false"}, 4), 1e-4);
}

TEST(Diloco, learns_also_from_compressed_movements) {
  const float early = train_once("images", diloco(4, {"train.steps=1"}), 4).loss;
  for (const char* compressor : {"none", "int8", "topk"}) {
    const Overrides more{"train.steps=80", std::string("compress.name=") + compressor,
                         "compress.min_elements=16", "sync.diloco.residual_decay=0.95"};
    EXPECT_LT(train_once("images", diloco(4, more), 4).loss, 0.5f * early) << compressor;
  }
}

TEST(Diloco, compressed_movements_are_close_and_the_decay_of_residuals_counts) {
  const Overrides rounded{"compress.name=int8", "compress.min_elements=16"};
  const double error = distance(diloco(2, rounded), diloco(2), 2);
  EXPECT_GT(error, 0);
  EXPECT_LT(error, 0.01);
  Overrides sparse{"compress.name=topk", "compress.min_elements=16", "compress.exact_steps=0"};
  const Overrides keeps = diloco(1, sparse);
  sparse.emplace_back("sync.diloco.residual_decay=0.5");
  EXPECT_GT(distance(diloco(1, sparse), keeps, 2), 1e-5);
}

class DilocoResume : public testing::TestWithParam<Overrides> {};

TEST_P(DilocoResume, interrupted_and_resumed_equals_uninterrupted) {
  Overrides overrides = diloco(3, {"train.steps=12"});
  overrides.insert(overrides.end(), GetParam().begin(), GetParam().end());
  expect_exact_resume(overrides);
}
INSTANTIATE_TEST_SUITE_P(Ways, DilocoResume,
                         testing::Values(Overrides{}, Overrides{"optimizer.name=adamw", "eval.every_steps=2"},
                                         Overrides{"compress.name=topk", "compress.min_elements=16"},
                                         Overrides{"optimizer.sgd.momentum=0"}));

TEST(Diloco, goes_on_at_another_number_of_ranks_and_after_another_rule) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const std::string run = scratch.path() + "/run";
  EXPECT_EQ(run_part(scratch.path(), run, {"train.steps=20"}, 2, false, 2).exit_code, 75);
  EXPECT_EQ(run_part(scratch.path(), run, diloco(4, {"train.steps=20"}), 3, true, 2).exit_code, 75);
  EXPECT_EQ(run_part(scratch.path(), run, diloco(4, {"train.steps=20"}), 0, true, 4).exit_code, 0);
}

TEST(Diloco, refuses_compressors_with_the_momentum_of_the_optimizer) {
  for (const int ranks : {1, 2}) {
    try {
      static_cast<void>(train_once("images", diloco(2, {"compress.name=dgc"}), ranks));
      ADD_FAILURE() << "trained";
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::config) << error.what();
      EXPECT_NE(error.hint().find("compress.name"), std::string::npos) << error.hint();
    }
  }
}

/// Every slot of the tiny model is a bucket.
Overrides streaming(int fragments, int delay, const Overrides& more = {}) {
  Overrides all = diloco(4, {"exchange.bucket_mib=0.0001", "exchange.first_bucket_mib=0.0001",
                             "sync.diloco.fragments=" + std::to_string(fragments),
                             "sync.diloco.delay=" + std::to_string(delay)});
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

TEST(StreamingDiloco, fragment_that_has_arrived_is_equal_on_all_ranks) {
  const std::string values = "replica/model/values/";
  for (const bool blends : {false, true}) {
    const std::string blend = std::string("sync.diloco.blend=") + (blends ? "0.5" : "0");
    const std::vector<StateMap> ranks = own_states(streaming(2, 0, {"train.steps=6", blend}), 2);
    const auto one = below(ranks[0], values), other = below(ranks[1], values);
    int equal = 0;
    for (const auto& [slot, bytes] : one) equal += bytes == other.at(slot) ? 1 : 0;
    EXPECT_EQ(equal, blends ? 0 : static_cast<int>(one.size()) / 2);
  }
}

TEST(StreamingDiloco, delay_and_blend_change_the_training_and_evaluations_do_not) {
  EXPECT_GT(distance(streaming(2, 1), streaming(2, 0), 2), 1e-5);
  EXPECT_GT(distance(streaming(2, 1, {"sync.diloco.blend=0.5"}), streaming(2, 1), 2), 1e-5);
  const Overrides quiet = streaming(2, 1, {"train.steps=10"});
  Overrides busy = quiet;
  busy.insert(busy.end(), {"eval.every_steps=2", "checkpoint.every_steps=1"});
  EXPECT_EQ(train_once("images", busy, 2), train_once("images", quiet, 2));
}

/// Sample 45 is in step 2, in which a fragment arrives: the rank that meets it takes the fragment too.
TEST(StreamingDiloco, number_that_is_not_finite_leaves_one_outer_model) {
  const Overrides more{"data.shuffle=false", "train.on_nonfinite=skip", "train.steps=7"};
  const std::vector<StateMap> ranks = own_states(streaming(2, 1, more), 2, 45);
  for (const std::string scope : {"replica/sync/anchor/", "replica/sync/momentum/"})
    EXPECT_EQ(below(ranks[0], scope), below(ranks[1], scope)) << scope;
}

/// Sample 70 is in step 4: the meeting after step 5 is refused, of one fragment, and changes no residual.
TEST(StreamingDiloco, refused_fragment_leaves_all_residuals_as_they_were) {
  const auto residuals = [](const char* steps) {
    const Overrides more{"data.shuffle=false", "train.on_nonfinite=skip",  steps,
                         "compress.name=topk", "compress.min_elements=16", "compress.exact_steps=0"};
    return below(own_states(streaming(2, 0, more), 2, 70)[0], "compression/residual/");
  };
  const auto before = residuals("train.steps=4");
  EXPECT_EQ(residuals("train.steps=6"), before);
  EXPECT_NE(residuals("train.steps=8"), before);  // negative control
}

TEST(StreamingDiloco, learns) {
  const float early = train_once("images", streaming(2, 1, {"train.steps=1"}), 4).loss;
  const Overrides more{"train.steps=80", "sync.diloco.blend=0.5", "compress.name=int8",
                       "compress.min_elements=16"};
  EXPECT_LT(train_once("images", streaming(2, 1, more), 4).loss, 0.5f * early);
}

/// Ranks stop where they agree: a fragment is on its way then.
TEST(StreamingDiloco, interrupted_and_resumed_equals_uninterrupted) {
  for (const Overrides& more : {Overrides{}, Overrides{"compress.name=ef_sign", "compress.min_elements=16",
                                                       "compress.exact_steps=0"}}) {
    Overrides overrides = streaming(2, 1, {"train.steps=12"});
    overrides.insert(overrides.end(), more.begin(), more.end());
    for (const int steps : {1, 3}) expect_exact_resume(overrides, steps);
  }
}

TEST(StreamingDiloco, refuses_fragments_that_do_not_fit_with_the_cure) {
  const std::pair<Overrides, const char*> kRefused[] = {
      {streaming(3, 0), "sync.period"},
      {streaming(2, 2), "sync.diloco.delay"},
      {diloco(100, {"sync.diloco.fragments=50"}), "exchange.bucket_mib"},
  };
  for (const auto& [overrides, key] : kRefused) {
    try {
      static_cast<void>(train_once("images", overrides, 2));
      ADD_FAILURE() << "trained: " << key;
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::config) << error.what();
      EXPECT_NE(error.hint().find(key), std::string::npos) << error.hint();
    }
  }
}

}  // namespace
}  // namespace lockstep::trainer::diloco_test
