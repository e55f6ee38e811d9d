// One validation for every command, and what a plan says of frozen parameters and rules.

#include "tests/support/refusal.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/recipe/recipe.h"

namespace lockstep::trainer::run_plan_test {
namespace {

using Planned = SavedRuns;

TEST_F(Planned, all_conflicts_are_listed_without_reading_data) {
  const Config wrong = config({"data.files=nowhere.h5", "sync.name=hybrid", "compress=dgc",
                               "model.layers.synchronised_norm=true", "train.patience=2",
                               "batch.microbatch=0", "train.precision=tf32"});
  EXPECT_EQ(plan_run(wrong, {3, DeviceKind::cpu}).conflicts.size(), 7U);
  EXPECT_EQ(plan_run(wrong, {}).conflicts.size(), 3U);  // those that hold on any ranks and devices
  expect_error(Fault::config,
               {"7 conflicts", "sync.hybrid.groups", "compressor", "synchronised batch norm",
                "train.patience", "is not divisible by 3 ranks", "needs a GPU"},
               [&] {
                 require_plan(wrong, {3, DeviceKind::cpu});
               });
}

TEST_F(Planned, the_dry_run_rejects_what_training_rejects) {
  for (const Overrides& wrong :
       std::vector<Overrides>{{"train.patience=2"},
                              {"run.noise_scale=true", "compress=int8"},
                              {"sync=diloco", "sync.diloco.fragments=3"},
                              {"sync=diloco", "sync.diloco.fragments=2"},
                              {"sync=hybrid", "sync.hybrid.groups=3"},
                              {"train.reproducible=true", "compress=int8"},
                              {"compress=qsgd", "compress.qsgd.bits=5"},
                              {"sync=gossip", "sync.gossip.graph=directed"},
                              {"compress=dgc", "compress.min_elements=1", "compress.rules=['a.*=int8']"},
                              {"run.time_limit=soon"},
                              {"transport=nccl"}}) {
    SCOPED_TRACE(wrong.back());
    expect_error(Fault::config, {}, [&] { static_cast<void>(describe_plan(config(wrong), 2, true)); });
    expect_error(Fault::config, {}, [&] { run("r", 2, wrong); });
  }
}

TEST_F(Planned, a_run_that_began_before_stages_keeps_its_algorithms_on_as_many_ranks) {
  const auto resumed = [&](int ranks, int began_on, Overrides settings) {
    settings.insert(settings.end(), {"batch.global=60", "batch.microbatch=0"});
    const ResumePoint point{.size = {60, 10}, .unstaged_ranks = began_on};
    return require_plan(config(settings), {ranks, DeviceKind::cpu, false, point});
  };
  EXPECT_EQ(resumed(6, 6, {}).algorithm, "halving_doubling");
  EXPECT_EQ(resumed(2, 2, {}).algorithm, "recursive_doubling");
  EXPECT_EQ(resumed(6, 0, {}).algorithm, "hierarchical");
  EXPECT_EQ(resumed(3, 6, {}).algorithm, "hierarchical");
  const Overrides ring = {"allreduce=ring", "compress=int8"};
  const RunPlan old = resumed(6, 6, ring), current = resumed(6, 0, ring);
  EXPECT_EQ(old.algorithm, "ring");
  EXPECT_NE(old.compressed_by, old.all_reduce);
  EXPECT_EQ(current.compressed_by, current.all_reduce);
}

TEST_F(Planned, a_resumed_run_keeps_its_bits_when_the_ranks_move_to_other_nodes) {
  for (const char* compressor : {"compress=none", "compress=int4"}) {
    const auto train = [&](const std::string& name, int per_node, const std::string& steps) {
      run(name + compressor, 6,
          {compressor, "compress.min_elements=1", "batch.global=12", "batch.microbatch=0",
           "rate_shape=constant", steps, "debug.link=100Gbit,1us",
           "debug.ranks_per_node=" + std::to_string(per_node)});
      return floats(name + compressor);
    };
    const auto on_one = train("one", 6, "train.steps=6"), on_two = train("two", 3, "train.steps=6");
    EXPECT_NE(on_one, on_two);
    for (const int first : {3, 6}) {
      const std::string name = "moved" + std::to_string(first);
      train(name, first, "train.steps=2");
      train(name, 2, "train.steps=4");
      EXPECT_TRUE(noted("keeps its order of summation"));
      EXPECT_EQ(train(name, 9 - first, "train.steps=6"), first == 6 ? on_one : on_two) << compressor;
    }
  }
}

TEST_F(Planned, reproducible_mode_notes_what_depends_on_the_ranks) {
  run("r", 1, {"train.reproducible=true", "model.layers.synchronised_norm=true", "data.sharding=files"});
  EXPECT_TRUE(noted("synchronised_norm results are reproducible only on the same number of ranks"));
  EXPECT_TRUE(noted("data.sharding=files results are reproducible only"));
  EXPECT_FALSE(noted("microbatches on"));
  run("odd", 3, {"train.reproducible=true", "batch.global=12", "batch.microbatch=2"});
  EXPECT_TRUE(noted("6 microbatches on 3 ranks results are reproducible only"));
}

TEST_F(Planned, what_a_cuda_graph_can_capture_is_known_without_a_gpu) {
  const auto accepted = [&](const std::string& setting) {
    return plan_run(config({"device=cuda", "device.cuda.graph=on", setting}), {2, DeviceKind::cuda})
        .conflicts.empty();
  };
  for (const char* setting : {"compress=bf16", "compress=fp16", "compress=int8", "sync=local_sgd"})
    EXPECT_TRUE(accepted(setting)) << setting;
  for (const char* setting : {"compress=topk", "compress=qsgd", "sync=gossip", "transport=mpi"})
    EXPECT_FALSE(accepted(setting)) << setting;
}

TEST_F(Planned, one_rank_is_told_what_more_would_reject) {
  run("r", 1, {"sync=local_sgd", "compress=dgc"});
  EXPECT_TRUE(noted("runs on one rank only"));
}

TEST_F(Planned, the_dry_run_prints_the_compressed_bytes_that_are_sent) {
  const Overrides int8{"compress=int8", "compress.min_elements=16", "allreduce=ring"};
  const std::int64_t sent = run("int8", 2, int8).end.wire_bytes;
  const std::string plan = describe_plan(config(int8), 2, true);
  EXPECT_NE(plan.find("rank 0: " + std::to_string(sent / 6) + " bytes per step"), std::string::npos) << plan;
  EXPECT_LT(sent, run("exact", 2, {"allreduce=ring"}).end.wire_bytes / 2);
}

TEST_F(Planned, two_percent_of_the_parameters_cost_at_most_three_percent) {
  const std::string layers =
      "flatten, linear 32 name=first, linear 800, linear 32, linear 36 name=middle, "
      "linear 64, linear 18 name=late, linear";
  const Overrides base{"model.layers.list=[" + layers + "]",
                       "optimizer=adamw",
                       "rate.peak=0.001",
                       "train.steps=2",
                       "sync.period=1",
                       "batch.global=4",
                       "eval.microbatches=1"};
  for (const std::string rule : {"bulk", "diloco", "hybrid"}) {
    const std::int64_t all = run(rule, 2, base + Overrides{"sync=" + rule}).end.wire_bytes;
    for (const std::string layer : {"first", "middle", "late"}) {
      const std::string name = rule + layer;
      const Outcome part =
          run(name, 2, base + Overrides{"sync=" + rule, "optimizer.rates=['" + layer + ".*=1', '*=0']"});
      EXPECT_GE(100 * floats(name, "model/values/" + layer).size(), 2 * floats(name).size()) << name;
      EXPECT_LE(100 * part.end.wire_bytes, 3 * all) << name;
      EXPECT_LE(100 * floats(name, "optimizer/").size(), 3 * floats(rule, "optimizer/").size()) << name;
    }
  }
}

TEST_F(Planned, buckets_shrink_where_frozen_parameters_leave_too_few_for_the_fragments) {
  run("r", 2,
      {"sync=diloco", "sync.period=2", "sync.diloco.fragments=2", "exchange.first_bucket_mib=0.002",
       "optimizer.rates=['a.weight=0']"});
  EXPECT_EQ(facts.buckets, 2);
}

TEST_F(Planned, shared_topk_changes_its_leader_at_every_exchange_of_diloco) {
  const Overrides base{"sync=diloco", "sync.period=2",
                       "compress={name: shared_topk, exact_steps: 0, min_elements: 16}"};
  const std::int64_t leading = run("r", 2, base + Overrides{"train.steps=2"}).end.wire_bytes;
  EXPECT_LT(run("r", 2, base + Overrides{"train.steps=4"}).end.wire_bytes, 2 * leading);
}

TEST_F(Planned, bias_correction_omits_steps_without_an_update) {
  const Overrides delayed{"optimizer=adamw", "sync=delayed", "sync.delayed={steps: 2, warmup_steps: 0}"};
  run("bulk", 2, {"optimizer=adamw", "train.steps=1"});
  for (const char* steps : {"train.steps=1", "train.steps=3"}) run("delayed", 2, delayed + Overrides{steps});
  EXPECT_EQ(floats("delayed"), floats("bulk"));
}

TEST_F(Planned, hybrid_with_momentum_on_one_rank_is_diloco) {
  run("hybrid", 1, {"sync=hybrid", "sync.period=2", "sync.hybrid={rate: 0.7, momentum: 0.9}"});
  run("diloco", 1, {"sync=diloco", "sync.period=2"});
  EXPECT_EQ(floats("hybrid"), floats("diloco"));
}

}  // namespace
}  // namespace lockstep::trainer::run_plan_test
