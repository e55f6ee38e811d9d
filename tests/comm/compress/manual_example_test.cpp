// The compressor of docs/architecture.md, which CMake copies from the page.
#include <gtest/gtest.h>

#include "tests/comm/compress/manual_compressor.inc"
#include "tests/support/compress/compress_rig.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::compress::manual_example_test {
namespace {

TEST(ManualCompressor, sends_the_stated_bytes_and_its_mean_over_steps_is_the_sum) {
  constexpr int kRanks = 3, kSteps = 200;
  constexpr std::int64_t kCount = 1531;
  run_ranks_as_threads(Topology(kRanks), [](World& world) {
    const SlotLayout layout({{.name = "weight", .shape = Shape{1, kCount}}});
    const FlatArray nonfinite = make_array({}, Dtype::i64, 1);
    const auto accepted = std::make_shared<FlatArray>(make_array({}, Dtype::i32, 1));
    accepted->span.as<std::int32_t>()[0] = 1;
    const auto compressor = kTernary.make(Options(), {.group = make_group(0, {layout.slots().data()}),
                                                      .rank = world.rank(),
                                                      .ranks = kRanks,
                                                      .accepted = accepted});
    const auto collectives = rig_collectives(world, {});
    const auto stream = make_stream(Device{});
    const FlatArray gradients = make_array({}, Dtype::f32, layout.stored_count());
    const FlatArray scratch = make_array({}, Dtype::f32, 2 * compressor->group().count);
    const auto values = gradients.span.as<float>().first(kCount);
    const auto value = [](std::size_t i) { return static_cast<float>(i % 7) - 3; };
    std::vector<double> means(kCount);
    for (int step = 0; step < kSteps; ++step) {
      for (std::size_t i = 0; i < values.size(); ++i) values[i] = value(i) * static_cast<float>(world.rank());
      compressor->exchange(gradients.span, scratch.span, {.step = step}, nonfinite.span, *collectives,
                           *stream);
      stream->synchronize();
      for (std::size_t i = 0; i < values.size(); ++i) means[i] += static_cast<double>(values[i]) / kSteps;
    }
    for (std::size_t i = 0; i < values.size(); ++i) ASSERT_NEAR(means[i], 3 * value(i), 0.1) << i;
    EXPECT_EQ(collectives->traffic().bytes, kSteps * compressor->stated_bytes(*schedule_called("ring"), 0));
    EXPECT_LT(collectives->traffic().bytes, kSteps * kCount / 2);
  });
}

}  // namespace
}  // namespace lockstep::comm::compress::manual_example_test
