// Layers that begin as something known: whitened outputs are uncorrelated with variance 1, and an identity
// passes images on.
#include "models/graph/whitening.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>

#include "core/device/stream.h"
#include "core/random.h"
#include "models/graph/executor.h"

namespace lockstep::models::whitening_test {
namespace {

constexpr std::int64_t kImages = 50, kHeight = 7, kWidth = 6;

/// Images of three channels that resemble each other and their neighbours, with means that are not 0.
std::vector<float> images() {
  const RandomSource random(3, "images", 0);
  std::vector<float> values(static_cast<std::size_t>(kImages * 3 * kHeight * kWidth));
  for (std::size_t i = 0; i < values.size(); ++i) {
    const float above = i >= kWidth ? values[i - kWidth] : 0, left = i > 0 ? values[i - 1] : 0;
    values[i] = random.normal(i) + 0.5f * above - 0.3f * left + 0.7f;
  }
  return values;
}

Graph convolution(const Conv2d& spec, Init weight) {
  GraphBuilder builder(kImages);
  builder.predict(builder.conv2d(builder.input({3, kHeight, kWidth}, Dtype::f32), "conv", spec, weight));
  return std::move(builder).finish();
}

/// What the layer makes of the images, as it starts.
std::vector<float> outputs(const Graph& graph, const std::vector<float>& input) {
  const auto backend = make_backend("reference", {});
  const auto executor = make_executor(graph, *backend);
  ParameterStore store(executor->parameter_layout(), executor->state_layout(), Device{});
  initialise(graph, 2, store);
  whiten_inputs(graph, input, store);
  std::vector<float> output(
      static_cast<std::size_t>(graph.values()[static_cast<std::size_t>(graph.prediction())].shape.count()));
  const auto stream = make_stream(Device{});
  const Pass pass{
      .mode = Mode::evaluate, .values = store.values(), .working = store.values(), .frozen = store.frozen()};
  executor->feed(input.data(), nullptr, *stream);
  executor->forward(pass, *stream);
  executor->read_prediction(output.data(), *stream);
  stream->synchronize();
  return output;
}

/// Covariance of channels `a` and `b` over all images and places.
double covariance(const std::vector<float>& output, std::size_t channels, std::size_t a, std::size_t b) {
  const std::size_t plane = output.size() / (kImages * channels);
  double sum_a = 0, sum_b = 0, both = 0;
  for (std::size_t image = 0; image < kImages; ++image) {
    for (std::size_t i = 0; i < plane; ++i) {
      const auto x = static_cast<double>(output[(image * channels + a) * plane + i]);
      const auto y = static_cast<double>(output[(image * channels + b) * plane + i]);
      sum_a += x, sum_b += y, both += x * y;
    }
  }
  const auto count = static_cast<double>(kImages * plane);
  return both / count - sum_a / count * sum_b / count;
}

TEST(Whitening, patches_have_unit_covariance) {
  const std::vector<float> input = images();
  const Conv2d spec{.out_channels = 24, .kernel = {2, 2}, .bias = false};
  const std::vector<float> white = outputs(convolution(spec, Init::whitening(0)), input);
  for (std::size_t a = 0; a < 12; ++a) {
    for (std::size_t b = 0; b < 12; ++b) EXPECT_NEAR(covariance(white, 24, a, b), a == b ? 1 : 0, 1e-4);
    EXPECT_NEAR(covariance(white, 24, a, a + 12), -1, 1e-4) << "the second half are the negatives";
  }
  const std::vector<float> drawn = outputs(convolution(spec, Init::normal(0.3f)), input);
  EXPECT_GT(std::abs(covariance(drawn, 24, 0, 1)), 1e-2) << "weights that were drawn do not do that";
}

TEST(Whitening, fewer_outputs_keep_the_directions_of_the_largest_variance) {
  const std::vector<float> input = images();
  const auto first = [&](std::int64_t channels, float epsilon) {
    const Conv2d spec{.out_channels = channels, .kernel = {3, 2}, .bias = false};
    return covariance(outputs(convolution(spec, Init::whitening(epsilon)), input),
                      static_cast<std::size_t>(channels), 0, 0);
  };
  EXPECT_NEAR(first(2, 0), 1, 1e-4);
  // v / (v + epsilon), with the largest v: no other direction comes nearer to 1.
  EXPECT_NEAR(first(2, 1), first(36, 1), 1e-6);
  const Conv2d spec{.out_channels = 36, .kernel = {3, 2}, .bias = false};
  const std::vector<float> all = outputs(convolution(spec, Init::whitening(1)), input);
  for (std::size_t i = 1; i < 18; ++i)
    EXPECT_GE(covariance(all, 36, i - 1, i - 1), covariance(all, 36, i, i) - 1e-6);
}

TEST(Whitening, wants_samples_only_where_a_layer_is_whitened) {
  const Conv2d spec{.out_channels = 24, .kernel = {2, 2}, .bias = false};
  EXPECT_EQ(samples_to_whiten(convolution(spec, Init::normal(1))), 0);
  EXPECT_EQ(samples_to_whiten(convolution(spec, Init::whitening(1))), 5000);
}

TEST(IdentityStart, passes_images_on) {
  const std::vector<float> input = images();
  for (const std::int64_t channels : {2, 3, 5}) {
    Init start = Init::normal(1);
    start.identity = true;
    const Conv2d spec{.out_channels = channels, .padding = {1, 1}, .bias = false};
    const std::vector<float> output = outputs(convolution(spec, start), input);
    const std::int64_t plane = kHeight * kWidth, kept = std::min<std::int64_t>(channels, 3);
    for (std::int64_t image = 0; image < kImages; ++image) {
      const auto from = input.begin() + image * 3 * plane;
      const auto to = output.begin() + image * channels * plane;
      EXPECT_TRUE(std::equal(to, to + kept * plane, from)) << channels;
      for (std::int64_t c = kept; c < channels; ++c)
        EXPECT_FALSE(std::equal(to + c * plane, to + (c + 1) * plane, from)) << "further ones are drawn";
    }
  }
}

}  // namespace
}  // namespace lockstep::models::whitening_test
