#include <algorithm>
#include <array>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/import/labelled_images.h"
#include "data/io/bytes_file.h"

namespace lockstep::data {

std::vector<TensorSpec> labelled_image_tensors(const Shape& shape) {
  return {{"image", Dtype::u8, shape}, {"label", Dtype::i32, Shape{}}};
}

LabelledImageWriter::LabelledImageWriter(SetWriter& writer, const std::string& split, const Shape& shape,
                                         std::int64_t classes)
    : writer_(writer), image_(labelled_image_tensors(shape)[0]), classes_(classes), statistics_(image_) {
  writer_.begin_split(split, labelled_image_tensors(shape));
}

std::size_t LabelledImageWriter::block_images() const noexcept {
  return std::max<std::size_t>(1, kStreamBlock / std::max<std::size_t>(1, image_.bytes()));
}

void LabelledImageWriter::append(std::span<const std::byte> pixels, std::span<const std::int32_t> labels,
                                 const std::string& origin, std::size_t first) {
  for (std::size_t i = 0; i < labels.size(); ++i) {
    if (labels[i] >= 0 && labels[i] < classes_) continue;
    throw Error(Fault::data,
                fmt::format("sample {} of '{}' has label {}, but there are {} classes (0 to {})", first + i,
                            origin, labels[i], classes_, classes_ - 1),
                "check that the file is not corrupt and belongs to this dataset");
  }
  const auto count = static_cast<std::int64_t>(labels.size());
  (void)statistics_.add(pixels.data(), count);
  const std::array<const std::byte*, 2> blocks{pixels.data(),
                                               reinterpret_cast<const std::byte*>(labels.data())};
  writer_.append(count, blocks);
}

void write_image_facts(SetWriter& writer, const ChannelStatistics& statistics, std::int64_t classes,
                       const std::vector<std::string>& class_names) {
  if (!class_names.empty() && static_cast<std::int64_t>(class_names.size()) != classes) {
    throw Error(Fault::config, fmt::format("{} class names for {} classes", class_names.size(), classes),
                "give one name per class, in label order");
  }
  writer.fact("classes", classes);
  if (!class_names.empty()) writer.fact("class_names", fmt::format("{}", fmt::join(class_names, "\n")));
  writer.fact("mean", statistics.mean());
  writer.fact("deviation", statistics.deviation());
}

}  // namespace lockstep::data
