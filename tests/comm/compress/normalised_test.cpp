// The normalised format: its error against the theory of Gaussian quantisers, and what its state may affect.
#include <gtest/gtest.h>

#include <cmath>
#include <numeric>

#include "comm/compress/cpu/normalised_blocks.h"
#include "comm/compress/patterns/coded_plan.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/named.h"
#include "tests/comm/compress/compress_lab.h"
#include "tests/support/compress/compress_rig.h"
#include "tests/support/refusal.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::compress::normalised_test {
namespace {

using Squares = std::vector<std::uint16_t>;

/// Empty `squares` are all equal. Nothing beyond the values may be written.
Values round_trip(const Values& x, int bits, Squares squares = {}) {
  const auto count = std::ssize(x), blocks = normalised_shape(bits).blocks(count);
  squares.resize(x.size(), kUnitScale);
  squares.resize(static_cast<std::size_t>(256 * blocks));
  Squares scales(static_cast<std::size_t>(blocks)), words(static_cast<std::size_t>(16 * blocks * bits));
  const NormalisedBlocks all{scales.data(), words.data(), bits, squares.data()};
  Values out(x.size() + 1, 7);
  encode_normalised(x.data(), count, all);
  decode_normalised(all, out.data(), count, Codec::Into::replace);
  EXPECT_EQ(out.back(), 7);
  out.pop_back();
  return out;
}

double gain(const Values& seen, const Values& truth) {
  double product = 0;
  for (std::size_t i = 0; i < seen.size(); ++i) product += double{seen[i]} * double{truth[i]};
  return product / std::pow(length(truth), 2);
}

Values times(Values values, float factor, std::size_t stride = 1) {
  for (std::size_t i = 0; i < values.size(); i += stride) values[i] *= factor;
  return values;
}

/// Max (1960) gives the distortion D of the best uniform quantiser. Removing its bias makes that D / (1 - D).
TEST(Normalised, is_unbiased_with_the_error_of_the_best_uniform_levels) {
  for (const auto& [bits, distortion] : {std::pair{2, 0.1188}, {4, 0.01154}, {8, 8.8e-5}}) {
    for (const float factor : {1.0F, 1e-25F, 1e30F}) {
      const Values x = times(normals(20'011, 0, 0), factor), seen = round_trip(x, bits);
      EXPECT_NEAR(std::pow(relative_error(seen, x), 2) * (1 - distortion) / distortion, 1, 0.1) << bits;
      EXPECT_NEAR(gain(seen, x), 1, 1e-3) << bits << " bits, factor " << factor;
    }
  }
}

TEST(Normalised, takes_any_size_and_keeps_blocks_of_zeros) {
  for (const int bits : {2, 4, 8, kFillBits}) {
    EXPECT_TRUE(round_trip({}, bits).empty());
    EXPECT_NEAR(round_trip({3}, bits)[0], 3, 0.02);
    EXPECT_EQ(length(round_trip(Values(1031), bits)), 0);
    for (const float bad : {NAN, INFINITY}) EXPECT_FALSE(std::isfinite(round_trip({1, bad}, bits)[0]));
  }
}

TEST(Normalised, the_filling_keeps_eight_bits_of_every_value) {
  const Values x = times(times(normals(1031, 0, 0), 1e-12F, 3), 0, 5), seen = round_trip(x, kFillBits);
  for (std::size_t i = 0; i < x.size(); ++i) EXPECT_LE(std::abs(seen[i] - x[i]), std::abs(x[i]) / 256) << i;
}

TEST(Normalised, blocks_whose_units_do_not_fit_stay_unbiased) {
  Squares squares(1 << 18, kLeastSquare);
  for (std::size_t i = 0; i < squares.size(); i += 2) squares[i] = kUnitScale;
  const Values x = times(normals(1 << 18, 0, 0), 30, 2);
  for (const auto& [bits, most] : {std::pair{2, 1.4}, {4, 0.25}, {8, 0.015}}) {
    const Values seen = round_trip(x, bits, squares);
    EXPECT_LT(relative_error(seen, x), most) << bits;
    EXPECT_NEAR(gain(times(seen, 0, 2), times(x, 0, 2)), 1, 0.1) << "the small values, with " << bits;
  }
}

TEST(Normalised, zeros_stay_zero_whether_they_are_old_or_new) {
  for (const int bits : {2, 4, 8}) {
    const auto moved = [&](std::size_t stride, std::uint16_t square) {
      Squares squares(4096, kUnitScale);
      for (std::size_t i = 0; i < squares.size(); i += stride) squares[i] = square;
      const Values seen = round_trip(times(normals(4096, 0, 0), 0, stride), bits, squares);
      return seen != times(seen, 0, stride);
    };
    EXPECT_FALSE(moved(256, 0) || moved(2, 0) || moved(256, kUnitScale) || moved(2, kUnitScale)) << bits;
  }
}

TEST(Normalised, a_first_gradient_is_not_lost) {
  Squares squares(256, kUnitScale);
  squares[7] = 0;
  Values x = normals(256, 0, 0);
  x[7] = 2;
  EXPECT_NEAR(round_trip(x, 8, squares)[7], 2, 0.05);
}

TEST(Normalised, mean_squares_ignore_blocks_that_are_zero_or_not_finite) {
  Values x(1024, 1);
  std::fill_n(x.begin(), 256, 0.0F);
  x[300] = NAN;
  x[600] = INFINITY;
  Squares squares(1024, 0x3f00), expected = squares;  // 0.5
  update_squares(x.data(), 1024, squares.data(), Squares(1024).data(), 1);
  std::fill(expected.begin() + 768, expected.end(), 0x3f40);  // 0.75
  EXPECT_EQ(squares, expected);
}

constexpr std::int64_t kCount = std::int64_t{37} * 67;
/// Every 16th weight has 1,000 times the gradient of the others.
Values uneven(int rank, std::int64_t step) { return times(normals(kCount, rank, step), 1000, 16); }

/// The relative error of the small gradients in the last step.
double error_of_small_ones(Lab lab, int ranks, const Gradient& gradient) {
  lab.shape = {37, 67};
  const Values truth = true_sum(ranks, [&](int rank, std::int64_t) { return gradient(rank, lab.steps - 1); });
  return relative_error(times(run(lab, ranks, gradient).sum, 0, 16), times(truth, 0, 16));
}

TEST(Normalised, keeps_small_gradients_among_large_ones) {
  for (const int ranks : {1, 2, 3}) {
    EXPECT_LT(error_of_small_ones({.compressor = "int4", .steps = 30}, ranks, uneven), 0.2) << ranks;
    EXPECT_LT(error_of_small_ones({.compressor = "int8", .settings = {{"normalise", "true"}}, .steps = 30},
                                  ranks, uneven),
              0.02);
  }
  EXPECT_GT(error_of_small_ones({.compressor = "int4", .settings = {{"normalise", "false"}}, .steps = 30}, 2,
                                uneven),
            10);
}

/// The exchange does not learn that a script has discarded a step.
TEST(Normalised, a_spike_does_not_return_in_the_next_step) {
  const Gradient spiky = [](int rank, std::int64_t step) {
    return step == 28 && rank == 1 ? times(normals(kCount, rank, step), 1e9F) : uneven(rank, step);
  };
  EXPECT_LT(error_of_small_ones({.compressor = "int4", .steps = 30}, 3, spiky), 0.25);
  EXPECT_GT(
      error_of_small_ones({.compressor = "int4", .settings = {{"feedback", "true"}}, .steps = 30}, 3, spiky),
      1e6);
}

TEST(Normalised, a_new_loss_scale_changes_no_bit_of_the_unscaled_result) {
  const Lab lab{.shape = {37, 67}, .compressor = "int2", .steps = 14};
  const Gradient scaled = [](int rank, std::int64_t step) {
    return times(uneven(rank, step), step < 11 ? 65536 : 0.25F);
  };
  EXPECT_EQ(times(run(lab, 3, scaled).sum, 4), run(lab, 3, uneven).sum);
}

TEST(Normalised, sends_sixteen_bits_first_and_after_a_restart) {
  run_ranks_as_threads(3, [](World& world) {
    Rig rig(world, "int2"), restarted(world, "int2");
    const auto bytes = [](Rig& each, std::int64_t step) {
      each.step(step, 1);
      EXPECT_EQ(each.sent_bytes(), each.exchange().stated_bytes(*schedule_called("ring"), step));
      return each.sent_bytes();
    };
    const std::int64_t filling = bytes(rig, kFillSteps - 1), steady = bytes(rig, kFillSteps);
    EXPECT_GT(filling, 5 * steady);
    EXPECT_FALSE(restarted.exchange().compression().load(StateReader(StateMap{})));
    EXPECT_EQ(bytes(restarted, 500), filling);
    EXPECT_EQ(bytes(restarted, 499 + kFillSteps), filling);
    EXPECT_EQ(bytes(restarted, 500 + kFillSteps), steady);
  });
}

TEST(Normalised, other_groups_continue_with_the_mean_squares) {
  run_ranks_as_threads(3, [](World& world) {
    Rig earlier(world, "int2"), later(world, "int2"), steady(world, "int2");
    for (Rig* rig : {&earlier, &steady}) rig->step(kFillSteps, 1);
    StateMap saved = earlier.state();
    saved.entries.erase("groups");
    EXPECT_FALSE(later.exchange().compression().load(StateReader(saved)));
    later.exchange().compression().carry(StateReader(saved));
    later.step(kFillSteps + 1, 1);
    EXPECT_EQ(later.sent_bytes(), steady.sent_bytes());
  });
}

TEST(Normalised, after_the_filling_all_ranks_agree_and_resume_on_any_plan) {
  for (const char* algorithm : {"hierarchical", "ring", "tree", "recursive_doubling"}) {
    run_ranks_as_threads(Topology::in_blocks(7, 3), [&](World& world) {
      const RigOptions options{.place = {.schedule = algorithm, .names_schedule = true}};
      Rig whole(world, "int2", options), resumed(world, "int2", options);
      for (std::int64_t step = 0; step < 10; ++step) whole.step(step, 1);
      const StateMap saved = whole.state();
      ASSERT_TRUE(resumed.exchange().compression().load(StateReader(saved)));
      resumed.step(10, 1, world.rank() == 4);
      for (Rig* rig : {&whole, &resumed}) rig->step(11, 1);
      const Values sums(whole.sums().begin(), whole.sums().end());
      EXPECT_EQ(sums, Values(resumed.sums().begin(), resumed.sums().end())) << algorithm;
      const Values truth = true_sum(7, [&](int rank, std::int64_t) { return whole.gradient(rank, 11); });
      const double error = relative_error(sums, truth);
      EXPECT_EQ(whole.control().maximum(error), error) << algorithm;
      // In stages, two roundings have two bits, and each may add twice the best squared error of 0.135.
      EXPECT_LT(error, algorithm == std::string("hierarchical") ? 0.75 : 0.95) << algorithm;
    });
  }
}

TEST(Normalised, stages_within_a_node_keep_four_bits) {
  const Topology topology = Topology::in_blocks(8, 4);
  const auto sent = [&](std::int64_t least_inner_bytes) {
    return coded_plan(*payload_algorithm(nullptr, topology), 5, topology, 1 << 16,
                      {256, 64, true, least_inner_bytes})
        .sent_bytes;
  };
  EXPECT_EQ(sent(128) - sent(0), 3 * 256 / 4 * 64);  // only the blocks for the three other ranks of the node
}

bool keeps_a_residual(const std::string& text, bool of_deltas = false) {
  const SlotLayout layout({{"w", {32, 32}}});
  const auto [name, settings] = part_called(compressors(), text);
  const CompressorContext context{.group = make_group(0, {layout.slots().data()}),
                                  .accepted = std::make_shared<FlatArray>(make_array({}, Dtype::i32, 1)),
                                  .of_deltas = of_deltas};
  return compressors().create(name, settings, context)->feedback();
}

TEST(Normalised, is_the_default_only_for_gradients_without_other_settings) {
  for (const char* text : {"int4", "int2", "int4:normalise=true"}) {
    EXPECT_FALSE(keeps_a_residual(text)) << text;
    EXPECT_TRUE(keeps_a_residual(text, true)) << text;
  }
  for (const char* text : {"int4:feedback=true", "int4:rotate=false", "int4:normalise=false"})
    EXPECT_TRUE(keeps_a_residual(text)) << text;
  expect_error(Fault::config, {"normalise", "feedback"},
               [] { keeps_a_residual("int4:normalise=true,feedback=true"); });
}

}  // namespace
}  // namespace lockstep::comm::compress::normalised_test
