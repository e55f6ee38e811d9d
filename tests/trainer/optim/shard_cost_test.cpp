// optimizer.shard: even shards, the bytes of unsharded training, partial reads at resume, and hybrid groups.
#include <gtest/gtest.h>

#include <numeric>

#include "tests/core/backwards_padded.h"
#include "tests/support/thread_world.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/checkpoint/reshard.h"
#include "trainer/device/backends.h"
#include "trainer/optim/optimizer.h"
#include "trainer/setup/parts.h"
#include "trainer/step/shard_plan.h"
#include "trainer/sync/group_steps.h"

namespace lockstep::trainer::shard_cost_test {
namespace {

StepOptions sharded_options(UpdateScope scope = UpdateScope::element) {
  return {
      .shard = true, .update_scope = scope, .exchange = {.bucket_bytes = 3000, .first_bucket_bytes = 100}};
}

TEST(ShardPlan, is_even_although_one_tensor_dominates) {
  const SlotLayout layout(
      {{"a", Shape{700}}, {.name = "b", .shape = Shape{301, 97}, .matrices = 1}, {"c", Shape{5}}});
  for (const int ranks : {2, 3, 4, 17}) {
    for (const bool regular : {false, true}) {
      const ShardPlan plan(layout, sharded_options(), 0, ranks, regular);
      EXPECT_LE(plan.largest_shard(), layout.stored_count() / ranks + kSlotAlignment);
      std::int64_t end = 0;
      for (const ShardPlan::Section& section : plan.sections()) {
        EXPECT_EQ(section.range.first, end);
        end += section.range.count;
        EXPECT_TRUE(!regular || section.chunks.regular() || section.range.count < ranks * kSlotAlignment);
      }
      EXPECT_EQ(end, layout.stored_count());
    }
    EXPECT_GE(ShardPlan(layout, sharded_options(UpdateScope::matrix), 0, ranks).largest_shard(), 301 * 97);
  }
}

class ShardCost : public SavedRuns {
 protected:
  /// Calls `body` on every rank with an optimizer shard and the state that it should hold: 1, 2, 3, ...
  template <class Body>
  static void with_shards(int ranks, bool reordered, const Body& body) {
    const SlotLayout layout(
        {{"a", Shape{300}},
         {"b", Shape{41, 97}, reordered ? std::make_shared<BackwardsPadded>(41 * 97) : nullptr},
         {"empty", Shape{0}},
         {"c", Shape{900}}});
    StateMap whole;
    for (const Slot& slot : layout.slots()) {
      std::vector<float> values(static_cast<std::size_t>(slot.shape.count()));
      std::iota(values.begin(), values.end(), 1.0F);
      StateWriter(whole, "first").floats(slot.name, slot.shape, values);
    }
    comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
      comm::Control control(comm::make_collectives(world.transport(60), comm::schedule_called("ring")));
      const auto optimizer =
          optimizers().create("adamw", Options::of(optimizers().row("adamw").settings), layout, Device{});
      if (ranks == 1) {
        optimizer->allocate_state(whole_of(layout));
      } else {
        optimizer->allocate_shard(ShardPlan(layout, sharded_options(), world.rank(), ranks).ranges(),
                                  UpdateScope::element);
      }
      body(*optimizer, StateReader(whole), control);
    });
  }

  const Overrides shard_{"optimizer.shard=true"};
  const Overrides adam_{"optimizer=adamw", "rate.peak=0.01", "batch={global: 12, microbatch: 1}",
                        "train.clip_norm=0.1", "exchange={bucket_mib: 0.002, first_bucket_mib: 0.001}"};
};

TEST_F(ShardCost, a_rank_reads_only_its_share_in_any_storage_order) {
  for (const int writers : {1, 3, 5}) {
    const std::string directory = path(std::to_string(writers));
    with_shards(writers, writers != 5,
                [&](Optimizer& optimizer, const StateReader& whole, comm::Control& control) {
                  optimizer.load(whole);
                  Checkpoint checkpoint{.step = 1};
                  StateWriter shared(checkpoint.shared, "optimizer"), own(checkpoint.mine, "optimizer");
                  optimizer.save(shared);
                  optimizer.save_shard(own);
                  static_cast<void>(save_checkpoint(directory, checkpoint, {}, control));
                });
    with_shards(4, writers != 3, [&](Optimizer& optimizer, const StateReader& whole, comm::Control& control) {
      std::vector<std::string> ignored;
      Checkpoint checkpoint = load_latest_checkpoint(directory, control, ignored, outside_optimizer).value();
      index_optimizer_state(checkpoint, control);
      read_optimizer_shard(checkpoint, optimizer.pieces());
      const std::span<float> state = optimizer.state_buffers().front().as<float>();
      std::size_t bytes = 0;
      for (const auto& [key, entry] : checkpoint.shared.entries)
        bytes += entry.dtype == Dtype::f32 ? entry.bytes.size() : 0;
      EXPECT_LE(bytes, 2 * state.size_bytes());
      optimizer.load(StateReader(checkpoint.shared, "optimizer"));
      const std::vector<float> loaded(state.begin(), state.end());
      EXPECT_GT(std::ranges::max(loaded), 0);
      optimizer.load(whole);
      EXPECT_TRUE(std::ranges::equal(loaded, state)) << writers;
    });
  }
}

TEST_F(ShardCost, sends_the_bytes_of_unsharded_training) {
  const Overrides base = adam_ + Overrides{"model.layers.list=[flatten, linear 512, relu, linear]",
                                           "allreduce=ring", "train.steps=2"};
  int runs = 0;
  const auto ratio = [&](int ranks, const Overrides& more) {
    const auto bytes = [&](const Overrides& all) {
      return static_cast<double>(run(std::to_string(++runs), ranks, all).end.wire_bytes);
    };
    const double whole = bytes(base + more);
    return bytes(base + more + shard_) / whole;
  };
  EXPECT_NEAR(ratio(4, {}), 1, 0.02);
  EXPECT_NEAR(ratio(3, {"optimizer=lamb"}), 1, 0.02);
  EXPECT_NEAR(ratio(4, {"sync=hybrid"}), 1, 0.02);
  const Overrides reproducible{"train.reproducible=true", "allreduce=two_shot", "batch.global=8"};
  EXPECT_NEAR(ratio(4, reproducible + Overrides{"train.clip_norm=0"}), 1, 0.02);
  EXPECT_NEAR(ratio(4, reproducible), 1.5, 0.02);
  EXPECT_TRUE(noted("clipping in reproducible mode needs an all-reduce"));
}

TEST_F(ShardCost, hybrid_groups_train_resume_and_average_as_without_sharding) {
  const auto chain = [&](const std::string& name, const Overrides& more) {
    const Overrides base = adam_ + more + Overrides{"sync=hybrid", "sync.period=2", "eval.every_steps=2"};
    std::vector<Hashes> hashes;
    int steps = 0;
    for (const int ranks : {4, 4, 6, 2})  // other rank counts load the averaged optimizer state
      hashes.push_back(
          hashes_of(run(name, ranks, base + Overrides{"train.steps=" + std::to_string(steps += 3)})));
    return hashes;
  };
  const std::vector<Hashes> whole = chain("whole", {});
  EXPECT_EQ(chain("sharded", shard_), whole);
  EXPECT_TRUE(noted("optimizer.shard has no effect"));
  EXPECT_EQ(distance(floats("sharded", "optimizer/"), floats("whole", "optimizer/")), 0);
}

TEST_F(ShardCost, groups_whose_shards_change_take_the_averaged_state) {
  const Overrides base = adam_ + Overrides{"sync=hybrid"};
  run("run", 4, base + Overrides{"train.steps=2"});
  run("run", 4, base + shard_ + Overrides{"train.steps=4"});
  EXPECT_FALSE(noted("averaged optimizer state"));
  run("run", 4, base);
  EXPECT_TRUE(noted("averaged optimizer state"));
}

class IndependentGroups final : public GroupSteps {
 public:
  IndependentGroups(const SyncContext& site, float share) : GroupSteps(site, 1) { mean().set_share(share); }
  bool meet(const comm::StepNumbers& /*numbers*/) override { return false; }
};

/// Groups of 1, 2 and 3 ranks take 1, 2 and 3 steps, and the last rank is a server. Every rank's gradient of
/// element i is i, so the momenta become i times 1, 2 * 1.5 and 3 * 1.75.
TEST_F(ShardCost, unequal_groups_step_independently_and_average_their_state) {
  const Config settings = config({"optimizer=sgd", "optimizer.sgd={momentum: 0.5, weight_decay: 0}"});
  StepOptions options = sharded_options();
  options.sync.traits = {.replica_ranks = 3, .replica_ends = {1, 3, 6}, .server_ranks = 1};
  comm::run_ranks_as_threads(7, [&](comm::World& world) {
    const auto data = open_dataset(settings);
    const auto ranks = comm::make_collectives(world.transport(60), comm::schedule_called("ring"));
    GraphReplica replica(settings, training_source(settings, *data).samples(),
                         module_options(settings, {}, 1, true));
    const SlotLayout& layout = replica.store().layout();
    const auto optimizer = make_optimizer(settings, layout, layout, {});
    const auto compute = make_stream(Device{});
    const StepContext site{replica, *ranks, *compute, *device_kernels(Device{}).step};
    comm::BucketExchange exchange(layout, *ranks, options.exchange);
    StepReduction agreement(site, {});
    ModelUpdate model(site, *optimizer, agreement, options);
    const std::int64_t steps =
        world.rank() == 6 ? 0 : std::ssize(options.sync.traits.replica_of(world.rank()));
    IndependentGroups rule({site, exchange, agreement, model, options}, steps == 0   ? 0
                                                                        : steps == 1 ? 0.375F
                                                                                     : 0.125F);
    std::vector<float> gradients(static_cast<std::size_t>(layout.stored_count()));
    for (const Slot& slot : layout.slots())
      std::iota(gradients.begin() + slot.offset, gradients.begin() + slot.offset + slot.stored_count,
                static_cast<float>(slot.offset));
    for (std::int64_t step = 0; step < steps; ++step) {
      copy_from_host(gradients.data(), replica.store().gradients());
      agreement.open({.step = step, .rate = 1, .mean = 1}, {});
      rule.gradients_ready(static_cast<int>(layout.slots().size()), compute->record());
      rule.update();
      compute->synchronize();
    }
    rule.average_replicas();
    compute->synchronize();
    std::vector<float> expected;
    for (const StateRange& range : model.shards().ranges())
      for (std::int64_t i = range.first; i < range.first + range.count; ++i)
        expected.push_back(gradients.begin()[i] * (0.375F * 1 + 0.25F * 3 + 0.375F * 5.25F));
    EXPECT_EQ(expected.empty(), steps == 0);
    EXPECT_TRUE(std::ranges::equal(model.state_buffers().front().as<float>(), expected)) << world.rank();
  });
}

}  // namespace
}  // namespace lockstep::trainer::shard_cost_test
