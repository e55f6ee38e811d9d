// What the importers of labelled 8-bit images share: blocks of a split, checks, statistics, class names.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "core/shape.h"
#include "data/hdf5/writer.h"
#include "data/schema/statistics.h"

namespace lockstep::data {

/// "image" u8 and "label" i32.
[[nodiscard]] std::vector<TensorSpec> labelled_image_tensors(const Shape& shape);

/// Writes labelled images in blocks, so that memory does not grow with their number.
class LabelledImageWriter {
 public:
  /// Begins a split of images of `shape` [channels, height, width]. Keeps a reference to the writer.
  LabelledImageWriter(SetWriter& writer, const std::string& split, const Shape& shape, std::int64_t classes);
  /// How many images make a block of about kStreamBlock.
  [[nodiscard]] std::size_t block_images() const noexcept;
  /// Appends an image for each label; `first` is the number of the first one in the file `origin`. Throws
  /// Fault::data naming sample, label and classes when a label is out of range.
  void append(std::span<const std::byte> pixels, std::span<const std::int32_t> labels,
              const std::string& origin, std::size_t first);
  /// Of the images so far.
  [[nodiscard]] const ChannelStatistics& statistics() const noexcept { return statistics_; }

 private:
  SetWriter& writer_;
  TensorSpec image_;
  std::int64_t classes_;
  ChannelStatistics statistics_;
};

/// Classes, names (when given, as many as classes) and normalisation. Throws Fault::config on a wrong number
/// of names.
void write_image_facts(SetWriter& writer, const ChannelStatistics& statistics, std::int64_t classes,
                       const std::vector<std::string>& class_names);

}  // namespace lockstep::data
