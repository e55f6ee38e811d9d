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

std::vector<bool> inside_true_boxes(const Example& example) {
  const auto [height, width] = example.stored_size;
  std::vector<bool> inside(static_cast<std::size_t>(height * width));
  for (const auto& [stored, score] : example.boxes) {
    const data::LabelledBox box = data::clipped_box(stored, example.stored_size);
    for (std::int64_t row = std::llround(box.ymin); !score && row < std::llround(box.ymax); ++row)
      std::fill(inside.begin() + row * width + std::llround(box.xmin),
                inside.begin() + row * width + std::llround(box.xmax), true);
  }
  return inside;
}

/// The difference between the mean inside the boxes and that of the plane, in standard deviations.
double box_contrast(std::span<const float> plane, const std::vector<bool>& inside) {
  double count = 0, sum = 0, squares = 0, count_inside = 0, sum_inside = 0;
  for (std::size_t i = 0; i < plane.size(); ++i) {
    const auto value = static_cast<double>(plane[i]);
    if (!std::isfinite(value)) continue;
    count += 1;
    sum += value;
    squares += value * value;
    count_inside += inside[i] ? 1 : 0;
    sum_inside += inside[i] ? value : 0;
  }
  const double mean = sum / count;
  const double contrast =
      std::abs(sum_inside / count_inside - mean) / std::sqrt(squares / count - mean * mean);
  return std::isfinite(contrast) ? contrast : 0;
}

std::size_t clearest_channel(std::span<const Example> examples, std::span<const std::int64_t> indices,
                             const data::Dataset& samples, int input) {
  std::vector<double> contrasts;
  for (std::size_t i = 0; i < std::min(kComparedExamples, examples.size()); ++i) {
    const std::vector<bool> inside = inside_true_boxes(examples[i]);
    const std::vector<float> values = stored_input(samples, input, indices[i]);
    contrasts.resize(values.size() / inside.size());
    for (std::size_t channel = 0; channel < contrasts.size(); ++channel)
      contrasts[channel] +=
          box_contrast(std::span(values).subspan(channel * inside.size(), inside.size()), inside);
  }
  return static_cast<std::size_t>(std::ranges::max_element(contrasts) - contrasts.begin());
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
