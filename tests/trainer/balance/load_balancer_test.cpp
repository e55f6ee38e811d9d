// The balancer on four ranks with invented step times, and the explicit read order of loaders that it uses.
#include "trainer/step/load_balancer.h"
#include "tests/support/thread_world.h"

#include <gtest/gtest.h>

#include <array>
#include <functional>

#include "trainer/builtin/config_schema.h"
#include "trainer/external/external_source.h"

namespace lockstep::trainer::load_balancer_test {
namespace {

using Numbers = std::vector<std::int64_t>;
constexpr std::int64_t kPerStep = 28, kDealtSteps = 80, kSamples = 100;

class EmptySamples final : public data::IndexedSource {
 public:
  EmptySamples() : IndexedSource({.name = "empty", .samples = kSamples, .features = {{.name = "x"}}}, 2) {}
  void read(const data::Pick&, const data::LoaderOptions&, std::span<std::byte* const>) const override {}
};

Numbers positions(data::Loader& loader, std::int64_t count) {
  Numbers all;
  while (std::ssize(all) < count) all.push_back(loader.next().first_position);
  return all;
}

void check_read_order(const data::DataSource& source) {
  const auto whole = source.make_loader({.shard = data::shard_of(0, 1, 6)});
  std::vector<Numbers> samples;
  while (samples.size() < 110) samples.push_back(whole->next().indices);

  const auto loader = source.make_loader({.shard = data::shard_of(1, 3, 6)});
  EXPECT_EQ(positions(*loader, 3), (Numbers{2, 3, 8}));
  loader->clear();
  loader->append(94, 8);  // beyond the prefetch depth, the step and the epoch
  loader->append(50, 0);
  loader->append(1, 1);
  EXPECT_EQ(loader->peek(2)->first_position, 96);
  for (const std::size_t index : {94U, 95U, 96U, 97U, 98U, 99U, 100U, 101U, 1U})
    EXPECT_EQ(loader->next().indices, samples[index]);
  EXPECT_ANY_THROW(positions(*loader, 1));
  loader->append(7, 3);
  EXPECT_EQ(positions(*loader, 1), Numbers{7});
  loader->clear();
  loader->append(0, 2);
  EXPECT_EQ(positions(*loader, 1), Numbers{0});
  loader->seek(2);
  EXPECT_THROW(loader->append(0, 1), Error);
  EXPECT_EQ(positions(*loader, 3), (Numbers{14, 15, 20}));
}

TEST(ReadOrder, a_prefetching_loader_reads_the_queued_microbatches) { check_read_order(EmptySamples()); }

TEST(ReadOrder, an_external_loader_reads_the_queued_microbatches) {
  const Config config = Config::parse("model: external", "test", {}, config_schema());
  const lockstep_data data{
      .struct_size = sizeof(lockstep_data), .training_samples = kSamples, .prefetch_depth = 3};
  check_read_order(*make_external_source(config, data, {.name = "train", .training = true}));
}

TEST(ReadOrder, files_of_another_rank_are_never_read) {
  const data::Sampler sampler({.samples = kSamples, .shard = data::shard_of(1, 3, 6), .local = true});
  EXPECT_EQ(sampler.pick(0, 3).first_position, 3);
  for (const std::int64_t j : {1, 4}) EXPECT_THROW(static_cast<void>(sampler.pick(0, j)), Error);
}

struct Dealt {
  std::vector<StepShare> shares;
  std::vector<Numbers> read;
  Numbers changes, recaptures;  ///< their steps
  std::int64_t bytes = 0;
};
using CostOf = std::function<double(int rank, std::int64_t step)>;

/// Every third step is diagnosed and repeated, as after a NaN.
Dealt deal_on(comm::World& world, BalanceOptions options, const CostOf& cost_s) {
  const auto host =
      comm::make_collectives(world.transport(60), comm::schedules().create("recursive_doubling", {}));
  options.host = host.get();
  options.shard = data::shard_of(world.rank(), world.size(), kPerStep);
  const EmptySamples source;
  const auto loader = source.make_loader({.shard = options.shard});
  LoadBalancer balancer(options, *loader);
  Dealt dealt;
  for (std::int64_t step = 0; step < kDealtSteps; ++step) {
    const StepShare& share = dealt.shares.emplace_back(balancer.deal(step));
    dealt.read.push_back(positions(*loader, share.own[0]));
    if (!share.note.empty()) dealt.changes.push_back(step);
    if (share.recapture) dealt.recaptures.push_back(step);
    balancer.took(step, static_cast<double>(share.own[0]) * cost_s(world.rank(), step));
    if (step % 3 != 2) continue;
    EXPECT_EQ(positions(*loader, balancer.rewind(step - 2, step - 2)), dealt.read.end()[-3]);
    EXPECT_EQ(positions(*loader, balancer.deal(step).own[0]), dealt.read.back());
  }
  dealt.bytes = host->traffic().bytes;
  return dealt;
}

/// Checks that every microbatch is read once, and in its step. Returns what rank 3 did.
Dealt deal(const BalanceOptions& options, const CostOf& cost_s) {
  std::array<Dealt, 4> ranks;
  comm::run_ranks_as_threads(4, [&](comm::World& world) {
    ranks.at(static_cast<std::size_t>(world.rank())) = deal_on(world, options, cost_s);
  });
  std::int64_t next = 0;
  for (std::size_t step = 0; step < kDealtSteps; ++step) {
    for (const Dealt& rank : ranks)
      for (const std::int64_t position : rank.read[step]) EXPECT_EQ(position, next++);
    EXPECT_EQ(next, static_cast<std::int64_t>(step + 1) * kPerStep);
  }
  EXPECT_EQ(ranks[0].recaptures, ranks[3].recaptures);
  return ranks[3];
}

double slow_until_40(int rank, std::int64_t step) { return rank == 3 && step < 40 ? 0.02 : 0.01; }

TEST(LoadBalancer, follows_a_straggler_within_a_few_steps) {
  const Dealt dealt = deal({}, slow_until_40);
  EXPECT_EQ(dealt.changes, (Numbers{8, 48}));
  EXPECT_EQ(dealt.shares[8].note, "load balancing: after step 8, the microbatches per rank are 8, 8, 8, 4");
  EXPECT_EQ(dealt.shares[48].own, Numbers{7});
  EXPECT_EQ(dealt.recaptures, Numbers{});
}

TEST(LoadBalancer, equal_ranks_with_pauses_keep_the_even_split_and_rarely_communicate) {
  const Dealt dealt =
      deal({}, [](int rank, std::int64_t step) { return rank == 3 && step % 2 == 0 ? 1 : 1e-3; });
  EXPECT_EQ(dealt.changes, Numbers{});
  EXPECT_EQ(dealt.bytes, 3 * 3 * 8) << "three rounds";
}

TEST(LoadBalancer, local_rules_change_between_periods) {
  const Dealt dealt = deal({.traits = {.replica_ranks = 2}, .period = 7}, slow_until_40);
  EXPECT_EQ(dealt.changes, (Numbers{14, 49}));
  EXPECT_EQ(dealt.shares[13].replica, 14);
  EXPECT_EQ(dealt.shares[14].replica, 12);
}

TEST(LoadBalancer, announces_the_counts_of_the_steps_that_a_rank_may_run_ahead) {
  const Dealt dealt = deal({.traits = {.delay = 6, .lead = 6}}, slow_until_40);
  EXPECT_EQ(dealt.changes.size(), 2U);
  for (std::size_t step = 6; step < kDealtSteps; ++step)
    EXPECT_EQ(dealt.shares[step - 6].own.at(6), dealt.shares[step].own[0]);
}

TEST(LoadBalancer, starts_from_a_saved_split_if_that_fits) {
  const Dealt dealt = deal({.saved = {9, 9, 9, 1}}, slow_until_40);
  EXPECT_EQ(dealt.shares[0].own, Numbers{1});
  EXPECT_EQ(dealt.recaptures, Numbers{12});
  EXPECT_EQ(deal({.saved = {20, 8}}, slow_until_40).shares[0].own, Numbers{7});
}

}  // namespace
}  // namespace lockstep::trainer::load_balancer_test
