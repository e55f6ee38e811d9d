// Dense payloads along the plan of every algorithm keep the promises of all compressors.
#include <gtest/gtest.h>

#include <functional>

#include "comm/compress/patterns/coded_plan.h"
#include "comm/compress/patterns/pattern.h"
#include "tests/comm/plans.h"
#include "tests/support/compress/compress_rig.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::compress::planned_dense_test {
namespace {

class FollowedAlgorithm : public testing::TestWithParam<std::string> {
 protected:
  /// Calls `check` on each rank of 3, 4 and 7, for each dense format.
  static void on_all(const std::function<void(World&, const std::string&, const Place&)>& check) {
    for (const Topology& topology : {Topology(3), Topology::in_blocks(4, 2), Topology::in_blocks(7, 3)}) {
      run_ranks_as_threads(topology, [&](World& world) {
        const Place place{.collectives = rig_collectives(world, {}, "auto", GetParam()),
                          .schedule = GetParam(),
                          .names_schedule = true};
        for (const std::string& format : dense_names()) check(world, format, place);
      });
    }
  }
};
INSTANTIATE_TEST_SUITE_P(Table, FollowedAlgorithm, testing::ValuesIn(planned_schedules()),
                         [](const auto& each) { return each.param; });

TEST_P(FollowedAlgorithm, all_ranks_hold_the_same_bits_and_send_what_is_stated) {
  on_all([](World& world, const std::string& format, const Place& place) {
    same_bits_and_stated_bytes(world, format, true, place);
    same_bits_and_stated_bytes(world, format, false, place);
  });
}

TEST_P(FollowedAlgorithm, error_feedback_covers_every_rounding) {
  on_all([](World& world, const std::string& format, const Place& place) {
    if (has_feedback(format)) virtual_iterate(world, format, false, place);
  });
}

TEST_P(FollowedAlgorithm, resumes_exactly_and_forgets_a_bad_step) {
  on_all([](World& world, const std::string& format, const Place& place) {
    resumes_exactly(world, format, true, place);
    nonfinite_leaves_no_trace(world, format, place);
  });
}

TEST(StagedTwoShot, keeps_the_laws_on_unequal_groups) {
  for (const Topology& topology :
       {Topology::in_blocks(19, 1), Topology(std::vector{0, 1, 1, 1, 1, 1, 2, 2})}) {
    run_ranks_as_threads(topology, [](World& world) {
      same_bits_and_stated_bytes(world, "bf16", false);
      same_bits_and_stated_bytes(world, "int4", true);
      virtual_iterate(world, "int8", false);
    });
  }
}

TEST(StagedTwoShot, a_rank_of_1024_sends_few_messages_and_a_quarter_of_the_bytes) {
  constexpr std::int64_t kCount = 16 << 20;
  for (const int per_node : {1, 8}) {
    const Topology topology = Topology::in_blocks(1024, per_node);
    const CodedPlan plan = coded_plan(*payload_algorithm(nullptr, topology), 77, topology, kCount,
                                      {.block = 256, .code_bytes = 256, .has_scales = true});
    std::size_t messages = 0;
    for (const CodedStep& step : plan.steps) messages += step.messages.sends.size();
    EXPECT_LE(messages, 66U);
    EXPECT_LT(plan.sent_bytes, 2 * kCount * 101 / 100);
  }
}

TEST(Pattern, is_named_as_it_runs) {
  const auto name = [](const char* compressor, const char* algorithm, const Topology& topology) {
    CompressionOptions options;
    if (algorithm != nullptr) options.algorithm = schedule_called(algorithm);
    return pattern_name(compressor, options, topology);
  };
  EXPECT_EQ(name("int8", "tree", 4), "double-tree all-reduce");
  EXPECT_EQ(name("int8", nullptr, 64), "two-shot exchange");
  EXPECT_EQ(name("int8", nullptr, Topology::in_blocks(3, 1)), "two-shot exchange");
  EXPECT_EQ(name("int8", "library", Topology::in_blocks(4, 2)), "two-shot exchange in stages");
  EXPECT_EQ(name("powersgd", "ring", 4), "ring all-reduce");
  EXPECT_EQ(name("ef_sign", "ring", 4), "two-shot exchange");
  EXPECT_EQ(name("topk", "ring", 4), "all-gather");
  EXPECT_EQ(other_pattern_notes({.name = "topk", .algorithm = schedule_called("ring")}).size(), 1U);
  EXPECT_TRUE(other_pattern_notes({.name = "int8", .algorithm = schedule_called("ring")}).empty());
  EXPECT_TRUE(other_pattern_notes({.name = "topk"}).empty());
}

}  // namespace
}  // namespace lockstep::comm::compress::planned_dense_test
