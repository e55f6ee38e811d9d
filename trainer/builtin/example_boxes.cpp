#include "trainer/builtin/example_boxes.h"

#include <algorithm>
#include <cmath>
#include <sstream>

#include "data/schema/tensor_access.h"
#include "trainer/builtin/example_images.h"

namespace lockstep::trainer {

namespace {

constexpr std::int64_t kBackgroundSide = 400;  ///< pixels of the longer side, at most
constexpr std::size_t kComparedExamples = 6;   ///< that decide on the channel

std::vector<float> stored_input(const data::Dataset& samples, int input, std::int64_t index) {
  const data::TensorSpec& spec = samples.sample()[static_cast<std::size_t>(input)];
  std::vector<std::byte> stored;
  data::read_tensor(samples, input, {&index, 1}, stored);
  std::vector<float> values(static_cast<std::size_t>(spec.shape.count()));
  data::to_floats(stored.data(), spec.dtype, values.size(), values.data());
  return values;
}

/// The difference between the largest and the smallest value inside the box.
float range_in_box(std::span<const float> plane, data::PlaneSize size, const data::LabelledBox& box) {
  const data::LabelledBox inside = data::clipped_box(box, size);
  const auto pixel = [](float at) { return static_cast<std::size_t>(std::lround(at)); };
  float low = INFINITY, high = -INFINITY;
  for (std::size_t row = pixel(inside.ymin); row < pixel(inside.ymax); ++row) {
    const auto [least, most] =
        range_of(plane.subspan(row * static_cast<std::size_t>(size.width) + pixel(inside.xmin),
                               pixel(inside.xmax) - pixel(inside.xmin)));
    low = std::min(low, least);
    high = std::max(high, most);
  }
  return std::max(0.0F, high - low);
}

/// The correlation of neighbouring values: near 1 for a smooth field, and near 0 for noise.
double smoothness_of(std::span<const float> plane) {
  double count = 0, sum = 0, squares = 0, steps = 0;
  for (std::size_t i = 1; i < plane.size(); ++i) {
    const auto value = static_cast<double>(plane[i]), step = value - static_cast<double>(plane[i - 1]);
    if (!std::isfinite(step)) continue;
    count += 1;
    sum += value;
    squares += value * value;
    steps += step * step;
  }
  return 1 - steps / (2 * (squares - sum * sum / count));
}

/// The channel in which the true boxes span the largest part of the grey scale, discounted for noise. The
/// mean over boxes is geometric, so that a channel loses if it does not show one kind of event.
std::size_t clearest_channel(std::span<const Example> examples, std::span<const std::int64_t> indices,
                             const data::Dataset& samples, int input) {
  constexpr double kInvisible = 0.01;
  std::vector<double> scores;
  for (std::size_t i = 0; i < std::min(kComparedExamples, examples.size()); ++i) {
    const data::PlaneSize size = examples[i].stored_size;
    const auto pixels = static_cast<std::size_t>(size.height * size.width);
    const std::vector<float> values = stored_input(samples, input, indices[i]);
    scores.resize(values.size() / pixels);
    for (std::size_t channel = 0; channel < scores.size(); ++channel) {
      const auto plane = std::span(values).subspan(channel * pixels, pixels);
      const auto [low, high] = range_of(plane);
      const double weight = smoothness_of(plane) / static_cast<double>(high - low);
      for (const auto& [box, score] : examples[i].boxes) {
        if (score) continue;
        const double contrast = weight * static_cast<double>(range_in_box(plane, size, box));
        scores[channel] += std::log(contrast > kInvisible ? contrast : kInvisible);  // also for NaN
      }
    }
  }
  return static_cast<std::size_t>(std::ranges::max_element(scores) - scores.begin());
}

std::string channel_caption(const data::Dataset& samples, std::size_t channel) {
  std::istringstream names(samples.fact("channel_names"));
  std::string name;
  for (std::size_t i = 0; i <= channel; ++i)
    if (!std::getline(names, name)) return "channel " + std::to_string(channel);
  return name;
}

}  // namespace

void add_box_backgrounds(std::span<Example> examples, std::span<const std::int64_t> indices,
                         const data::Dataset& samples, int input) {
  const data::TensorSpec& spec = samples.sample()[static_cast<std::size_t>(input)];
  const bool colour = spec.dtype == Dtype::u8 && spec.shape.rank() == 3 && spec.shape[0] == 3;
  const std::size_t channel = colour ? 0 : clearest_channel(examples, indices, samples, input);
  for (std::size_t i = 0; i < examples.size(); ++i) {
    const std::vector<float> values = stored_input(samples, input, indices[i]);
    if (colour) {
      examples[i].pictures.emplace_back("input", render_image(values, spec.shape, 0, 255, kBackgroundSide));
      continue;
    }
    const Shape shape{examples[i].stored_size.height, examples[i].stored_size.width};
    const auto pixels = static_cast<std::size_t>(shape.count());
    const auto plane = std::span(values).subspan(channel * pixels, pixels);
    const auto [low, high] = range_of(plane);
    examples[i].pictures.emplace_back(channel_caption(samples, channel),
                                      render_image(plane, shape, low, high, kBackgroundSide));
  }
}

}  // namespace lockstep::trainer
