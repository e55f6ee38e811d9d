// Compression and sharding under relaxed rules give the same results on a GPU as on the host.

#include <gtest/gtest.h>

#include "tests/support/gpu.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer::relaxed_rules_test {

namespace {

class GpuRules : public testing::TestWithParam<Overrides> {};

TEST_P(GpuRules, train_as_on_the_host) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const ScratchDirectory scratch;
  write_tiny_images(scratch.file("images.h5"));
  Overrides settings{"model={name: mlp, mlp: {hidden: [9]}}",
                     "batch.microbatch=4",
                     "sync.period=2",
                     "compress.min_elements=0",
                     "compress.exact_steps=0",
                     "allreduce.name=ring"};
  settings.insert(settings.end(), GetParam().begin(), GetParam().end());
  const Outcome host = run_part(scratch.path(), scratch.file("host"), settings, 0, false, 4);
  if (!host.end.staleness.empty()) settings.push_back("sync.hybrid.replay=" + scratch.file("host"));
  settings.insert(settings.end(),
                  {"device={name: cuda, cuda: {share: true, tune: false}}", "transport.name=mpi"});
  const Outcome gpu = run_part(scratch.path(), scratch.file("gpu"), settings, 0, false, 4);
  EXPECT_EQ(host.evaluation.values.back().first, "loss");
  EXPECT_NEAR(gpu.evaluation.values.back().second, host.evaluation.values.back().second, 2e-3);
  // A replay repeats the updates, but not the order of the reports, over which the logged loss is averaged.
  if (!host.end.staleness.empty()) return;
  EXPECT_NEAR(gpu.last_loss, host.last_loss, 2e-3);
}

INSTANTIATE_TEST_SUITE_P(
    Settings, GpuRules,
    testing::Values(Overrides{"sync.name=hybrid",
                              "sync.hybrid={asynchronous: true, servers: 1, momentum: 0.6}",
                              "optimizer.shard=true"},
                    Overrides{"sync.name=hybrid", "sync.hybrid.asynchronous=true", "compress.name=int8"},
                    Overrides{"sync.name=hybrid", "compress.name=topk", "optimizer.shard=true"},
                    Overrides{"sync.name=gossip", "compress.name=int8"},
                    Overrides{"sync.name=local_sgd", "compress.name=bf16"},
                    Overrides{"sync.name=delayed", "sync.delayed.warmup_steps=1", "compress.name=topk"},
                    Overrides{"sync.name=delayed", "sync.delayed.warmup_steps=1", "optimizer.name=lamb"},
                    Overrides{"sync.name=delayed", "sync.delayed={steps: 2, warmup_steps: 1}",
                              "optimizer.name=adamw", "rate.peak=0.01", "train.clip_norm=0.1"},
                    Overrides{"sync.name=bounded_staleness", "sync.bounded_staleness.warmup_steps=1",
                              "model.mlp.hidden=[9, 16]", "optimizer.name=muon", "rate.peak=0.01"},
                    Overrides{"sync.name=delayed", "sync.delayed.warmup_steps=1", "optimizer.shard=true"},
                    Overrides{"sync.name=local_sgd"}, Overrides{"sync.name=diloco"},
                    Overrides{"train.clip_norm=0.1", "exchange.first_bucket_mib=0.0001"},
                    Overrides{"optimizer.name=lamb", "optimizer.shard=true", "train.clip_norm=0.5"}));

}  // namespace

}  // namespace lockstep::trainer::relaxed_rules_test
