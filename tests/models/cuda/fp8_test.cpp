// Linear layers in fp8 beside the reference, and the copies that they multiply, byte for byte.
#include "models/ops/cuda/fp8.h"

#include <cuda_fp8.h>

#include <cmath>
#include <cstring>

#include "../model_cases.h"
#include "core/cuda/cuda.h"
#include "core/cuda/on_device.h"
#include "core/random.h"
#include "gpu.h"
#include "tests/support/ops/twin.h"

namespace lockstep::models::testing::fp8_test {
namespace {

bool multiplies_fp8() { return why_no_gpu().empty() && cuda::has_fp8(Device{DeviceKind::cuda, 0}); }
#define LOCKSTEP_NEEDS_FP8() \
  if (!multiplies_fp8()) GTEST_SKIP() << "no GPU that multiplies fp8 is visible"

/// A matrix, its fp8 copies and the scale, back on the host.
struct Copies {
  std::vector<std::uint8_t> same, transposed;
  std::vector<float> sums;
  cuda::Fp8Scale scale;
};

Copies copies_of(const std::vector<float>& x, const Rows& rows, cuda::Fp8 format) {
  const Device device{DeviceKind::cuda, 0};
  const auto stream = make_stream(device, {});
  const cuda::On on{device, lockstep::cuda::native(*stream)};
  std::vector<Bf16> narrow;
  for (const float each : x) narrow.emplace_back(each);
  const Memory given = lockstep::cuda::on_device(narrow, device);
  const std::vector<std::uint8_t> unwritten(x.size(), 0x55);
  const Memory same = lockstep::cuda::on_device(unwritten, device),
               transposed = lockstep::cuda::on_device(unwritten, device);
  const Memory scale = allocate(device, sizeof(cuda::Fp8Scale));
  const std::int64_t sums = cuda::fp8_tiles(rows) * rows.width;
  const Memory partial = allocate(device, static_cast<std::size_t>(sums) * sizeof(float));
  auto* chosen = static_cast<cuda::Fp8Scale*>(scale.data());
  cuda::to_fp8({.x = given.data(),
                .rows = rows,
                .format = format,
                .scale = chosen,
                .same = same.data(),
                .transposed = transposed.data(),
                .column_sums = static_cast<float*>(partial.data())},
               on);
  stream->synchronize();
  Copies result{unwritten, unwritten, std::vector<float>(static_cast<std::size_t>(sums)), {}};
  const auto bytes = static_cast<std::int64_t>(x.size());
  copy_to_host(same.view(Dtype::u8, bytes), result.same.data());
  copy_to_host(transposed.view(Dtype::u8, bytes), result.transposed.data());
  copy_to_host(partial.view(Dtype::f32, sums), result.sums.data());
  copy_to_host(scale.view(Dtype::u8, sizeof result.scale), &result.scale);
  return result;
}

std::vector<float> normals(std::size_t count, float size) {
  const RandomSource source(11, "fp8", 0);
  std::vector<float> numbers(count);
  for (std::size_t i = 0; i < count; ++i) numbers[i] = static_cast<float>(Bf16(size * source.normal(i)));
  return numbers;
}

void expect_copies(const Rows& rows, cuda::Fp8 format, float size) {
  const auto width = static_cast<std::size_t>(rows.width), count = static_cast<std::size_t>(rows.count);
  const std::vector<float> x = normals(count * width, size);
  const Copies copies = copies_of(x, rows, format);
  int exponent = 0;
  EXPECT_EQ(std::frexp(copies.scale.scale, &exponent), 0.5F) << "a power of two";
  EXPECT_EQ(copies.scale.scale * copies.scale.inverse, 1.0F);
  std::vector<double> sums(width);
  for (std::size_t i = 0; i < x.size(); ++i) {
    const std::uint8_t expected = __nv_cvt_float_to_fp8(x[i] * copies.scale.scale, __NV_SATFINITE,
                                                        format == cuda::Fp8::e4m3 ? __NV_E4M3 : __NV_E5M2);
    ASSERT_EQ(copies.same[i], expected) << i;
    ASSERT_EQ(copies.transposed[i % width * count + i / width], expected) << i;
    sums[i % width] += static_cast<double>(x[i]);
  }
  for (std::size_t column = 0; column < width; ++column) {
    double total = 0;
    for (std::size_t at = column; at < copies.sums.size(); at += width)
      total += static_cast<double>(copies.sums[at]);
    EXPECT_NEAR(total, sums[column], 1e-4 * static_cast<double>(size) * static_cast<double>(count));
  }
}

TEST(Fp8Copies, hold_every_number_rounded_once_as_it_lies_and_turned) {
  LOCKSTEP_NEEDS_FP8();
  for (const Rows rows : {Rows{16, 16}, Rows{128, 64}, Rows{144, 80}, Rows{400, 208}}) {
    expect_copies(rows, cuda::Fp8::e4m3, 1);
    expect_copies(rows, cuda::Fp8::e4m3, 3e-5F);
    expect_copies(rows, cuda::Fp8::e5m2, 1e-9F);
  }
}

TEST(Fp8Copies, bound_outliers_and_keep_what_is_not_finite) {
  LOCKSTEP_NEEDS_FP8();
  std::vector<float> x(std::size_t{4096} * 16, 1);
  x[std::size_t{5} * 16] = 1e6F;  // in a row that the scale does not see
  x[5 * 16 + 1] = INFINITY;
  x[5 * 16 + 2] = NAN;
  const Copies copies = copies_of(x, {4096, 16}, cuda::Fp8::e4m3);
  EXPECT_EQ(copies.same[0], __nv_cvt_float_to_fp8(16, __NV_SATFINITE, __NV_E4M3));
  EXPECT_EQ(copies.same[std::size_t{5} * 16], 0x7e) << "448";
  EXPECT_EQ(copies.same[5 * 16 + 1] & 0x7f, 0x7f) << "NaN";
  EXPECT_EQ(copies.same[5 * 16 + 2] & 0x7f, 0x7f);
  std::vector<float> late(std::size_t{4096} * 16);
  late[4095 * 16 + 3] = 1e-6F;  // all sampled rows are zero
  EXPECT_GT(copies_of(late, {4096, 16}, cuda::Fp8::e5m2).scale.scale, 1e6F);
  const Copies zeros = copies_of(std::vector<float>(256), {16, 16}, cuda::Fp8::e5m2);
  EXPECT_EQ(zeros.scale.scale, 1.0F);
}

/// A feed-forward part behind a linear layer; `wide` between them.
Graph layers(std::int64_t wide, bool residual) {
  return make_graph(
      [&](GraphBuilder& b) {
        const int x = sequence_behind_parameters(b, {8, 64});
        int y = b.apply(Gelu{}, {b.linear(x, "wide", {.out_features = wide}, {})}, "gelu");
        y = b.linear(y, "narrow", {.out_features = 64}, {});
        if (residual) y = b.apply(Add{}, {y, x}, "sum");
        b.predict(y);
        b.loss(MeanSquaredError{});
      },
      4);
}

/// Gradients in E5M2 keep two bits behind the point: an eighth of a number may be rounding.
TEST(Fp8OnCuda, linear_layers_agree_with_the_reference_to_three_bits) {
  LOCKSTEP_NEEDS_FP8();
  const RunSettings settings{.backend = "cuda", .microbatches = 2, .compute = Dtype::bf16, .fp8 = true};
  expect_agreement(layers(256, true), settings, 0.15);
  expect_agreement(layers(256, false), settings, 0.15);
  RunSettings alone = settings;
  alone.fuse = false;
  expect_agreement(layers(256, true), alone, 0.15);
  const RunResult fp8 = run_backend(layers(256, true), settings);
  RunSettings wide = settings;
  wide.fp8 = false;
  EXPECT_NE(fp8.losses, run_backend(layers(256, true), wide).losses) << "fp8 was not used";
  EXPECT_EQ(fp8.gradients, run_backend(layers(256, true), settings).gradients) << "other bits again";
}

TEST(Fp8OnCuda, shapes_that_it_cannot_multiply_stay_in_16_bits) {
  LOCKSTEP_NEEDS_FP8();
  const RunSettings wide{.backend = "cuda", .compute = Dtype::bf16};
  RunSettings fp8 = wide;
  fp8.fp8 = true;
  const Graph odd = layers(250, false);
  expect_agreement(odd, fp8, 0.15);
}

/// Scores of so many classes that they and their gradient are in fp8.
Graph scores(std::int64_t classes, float smoothing) {
  return make_graph(
      [=](GraphBuilder& b) {
        const int x = sequence_behind_parameters(b, {8, 64});
        b.predict(b.linear(x, "head", {.out_features = classes, .bias = false}, {}));
        b.loss(SoftmaxCrossEntropy{.label_smoothing = smoothing, .ignore_index = 1});
      },
      4);
}

TEST(Fp8OnCuda, scores_of_a_vocabulary_agree_with_the_reference) {
  LOCKSTEP_NEEDS_FP8();
  for (const std::int64_t classes : {2051, 2176, 8200}) {
    for (const float smoothing : {0.0F, 0.2F}) {
      const Graph graph = scores(classes, smoothing);
      for (const bool losses_only : {false, true}) {
        RunSettings run{.backend = "cuda", .ids = classes, .compute = Dtype::bf16, .fp8 = true};
        run.losses_only = losses_only;
        expect_agreement(graph, run, 0.25);
        run.ids = 3;  // of which one is ignored
        run.rows = 3;
        expect_agreement(graph, run, 0.25);
      }
    }
  }
  RunSettings run{.backend = "cuda", .losses_only = true, .ids = 2051, .compute = Dtype::bf16, .fp8 = true};
  const auto losses = run_backend(scores(2051, 0), run).losses;
  run.fp8 = false;
  EXPECT_NE(losses, run_backend(scores(2051, 0), run).losses) << "fp8 was not used";
}

TEST(Fp8OnCuda, gpt2_agrees_with_the_reference) {
  LOCKSTEP_NEEDS_FP8();
  const Graph graph = graph_of("gpt2", {{"layers", "2"}, {"heads", "2"}, {"width", "64"}, {"dropout", "0"}},
                               tokens(48, 150), 3);
  expect_agreement(graph, {.backend = "cuda", .ids = 150, .compute = Dtype::bf16, .fp8 = true}, 0.25);
}

}  // namespace
}  // namespace lockstep::models::testing::fp8_test
