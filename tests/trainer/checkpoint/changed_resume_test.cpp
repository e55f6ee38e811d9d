// What a resumed run keeps when ranks, data or settings change.
#include "tests/support/refusal.h"
#include "tests/support/thread_world.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/run/state_kinds.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer::changed_resume_test {
namespace {

using ChangedResume = SavedRuns;

TEST_F(ChangedResume, the_global_batch_is_kept_on_any_number_of_ranks) {
  for (const Overrides& batch : {Overrides{"batch.microbatch=0"}, Overrides{"batch.microbatch=4"},
                                 Overrides{"batch={global: 0, microbatch: 0, per_rank: 4}"}}) {
    const std::string& name = batch.front();
    run(name + " whole", 4, batch + Overrides{"train.steps=7"});
    int steps = 0;
    for (const int ranks : {4, 3, 3, 1, 7, 2, 4}) {
      run(name, ranks, batch + Overrides{"train.steps=" + std::to_string(++steps)});
      EXPECT_EQ(facts.global_batch, 16) << name << " on " << ranks;
    }
    EXPECT_LT(distance(floats(name), floats(name + " whole")), 1e-5) << name;
  }
}

TEST_F(ChangedResume, another_batch_per_rank_is_a_request) {
  run("r", 2, {"batch={global: 0, per_rank: 4}"});
  run("r", 2, {"batch={global: 0, per_rank: 6}", "train.steps=8"});
  EXPECT_EQ(facts.global_batch, 12);
  EXPECT_TRUE(noted("global batch changes from 8 to 12 samples"));
}

TEST_F(ChangedResume, a_batch_that_cannot_be_kept_becomes_the_nearest_one) {
  const Overrides base{"model.layers.synchronised_norm=true",
                       "batch={global: 0, microbatch: 0, per_rank: 8}"};
  run("r", 4, base);
  run("r", 3, base + Overrides{"train.steps=7"});
  EXPECT_EQ(facts.global_batch, 33);
  EXPECT_TRUE(noted("cannot share the global batch of 32"));
}

TEST_F(ChangedResume, the_noise_scale_keeps_two_microbatches_on_one_rank) {
  const Overrides base{"run.noise_scale=true", "batch.microbatch=0"};
  run("r", 2, base);
  run("r", 1, base + Overrides{"train.steps=7"});
  EXPECT_EQ(facts.microbatch, 8);
}

TEST_F(ChangedResume, owners_of_version_1_hand_their_state_to_the_new_owners) {
  const Overrides base{"sync=hybrid", "sync.hybrid.momentum=0.5", "optimizer.rates=['a.*=0']"};
  run("r", 2, base);
  comm::run_ranks_as_threads(2, [&](comm::World& world) {
    comm::Control control(host_collectives(config(base), world));
    std::vector<std::string> ignored;
    Checkpoint old = *load_latest_checkpoint(path("r"), control, ignored);
    const auto owns_both = [&] {
      const StateReader momentum(old.mine, "replica/sync/momentum");
      return momentum.has("b.weight") && momentum.has("c.weight");
    };
    EXPECT_EQ(migrate_frozen_rule(old, {}, control), "");
    EXPECT_FALSE(owns_both());
    old.shared.entries.erase("kinds/sync/version");
    StateWriter(old.shared).integer("kinds/sync/version", 1);
    EXPECT_EQ(migrate_frozen_rule(old, {}, control), "");
    EXPECT_TRUE(owns_both());
  });
}

TEST_F(ChangedResume, groups_and_links_adapt_to_the_ranks) {
  for (const Overrides& rule :
       {Overrides{"allreduce=torus2d", "allreduce.torus2d.width=2"}, Overrides{"sync.name=hybrid"},
        Overrides{"sync.name=gossip", "sync.gossip={graph: directed, links: [0, 1, 1, 0]}"}}) {
    expect_error(Fault::config, {"rank"}, [&] { run(rule.front(), 3, rule); });
    run(rule.front(), 2, rule);
    EXPECT_EQ(run(rule.front(), 3, rule + Overrides{"train.steps=9"}).end.steps, 9);
    EXPECT_TRUE(noted("resuming with"));
  }
}

TEST_F(ChangedResume, fewer_samples_are_reported) {
  write_tiny_images(path("images2.h5"));
  const Overrides files{"data.files=" + path("images*.h5")};
  run("r", 1, files);
  run("r", 1, files + Overrides{"train.steps=7"});
  EXPECT_FALSE(noted("the training set had"));
  std::filesystem::remove(path("images2.h5"));
  run("r", 1, files + Overrides{"train.steps=8"});
  EXPECT_TRUE(noted("had 192 samples when the checkpoint was written and has 96 now"));
}

/// An epoch has six steps, so a new run from the same weights sees the same samples.
TEST_F(ChangedResume, another_optimizer_starts_as_a_new_run_would) {
  for (const auto& [first, second] : {std::pair<std::string, std::string>{"sgd", "lars"}, {"lars", "sgd"}}) {
    const Overrides base{"data.shuffle=false", "optimizer.shard=true"};
    run(first, 2, base + Overrides{"optimizer=" + first});
    const Outcome fresh =
        run(second + " fresh", 2, base + Overrides{"optimizer=" + second, "init.weights=" + path(first)});
    EXPECT_EQ(hashes_of(run(first, 2, base + Overrides{"optimizer=" + second, "train.steps=12"})),
              hashes_of(fresh));
    EXPECT_TRUE(noted("the optimizer state is reset"));
  }
}

TEST_F(ChangedResume, onebit_adam_measures_the_second_moment_of_unfrozen_parameters) {
  const Overrides base{"optimizer=onebit_adam", "compress=onebit_adam", "compress.min_elements=16",
                       "optimizer.onebit_adam.freeze_steps=3", "rate.peak=0.002"};
  for (const char* name : {"once", "twice"})
    run(name, 2, base + Overrides{"optimizer.rates=['c.*=1', '*=0']"});
  const Outcome once = run("once", 2, base + Overrides{"train.steps=12"});
  EXPECT_TRUE(noted("steps 6 to 9 are uncompressed"));
  EXPECT_GT(std::ranges::max(floats("once", "optimizer/second/b.weight")), 0);
  run("twice", 2, base + Overrides{"train.steps=7"});
  EXPECT_EQ(hashes_of(run("twice", 2, base + Overrides{"train.steps=12"})), hashes_of(once));
}

TEST(StateKinds, those_of_an_older_checkpoint_follow_from_its_tags) {
  Checkpoint old;
  StateWriter writer(old.shared);
  writer.text("optimizer_name", "lamb");
  writer.text("sync/rule", "slowmo");
  for (const char* key : {"optimizer/first/w", "sync/momentum/w"}) writer.integer(key, 1);
  add_missing_kinds(old.shared, std::nullopt);
  EXPECT_EQ(drop_other_kinds(old, {{"optimizer", "adam", 2}, {"sync", "diloco", 2}}).size(), 1U);
  EXPECT_TRUE(old.shared.entries.contains("optimizer/first/w"));
  EXPECT_FALSE(old.shared.entries.contains("sync/momentum/w"));
}

TEST(StateKinds, a_newer_version_is_rejected) {
  Checkpoint later;
  StateWriter writer(later.shared);
  save_kinds(writer, {{"optimizer", "adam", 3}});
  expect_error(Fault::checkpoint, {"optimizer", "version 3"}, [&] {
    static_cast<void>(drop_other_kinds(later, {{"optimizer", "adam", 2}}));
  });
}

}  // namespace
}  // namespace lockstep::trainer::changed_resume_test
