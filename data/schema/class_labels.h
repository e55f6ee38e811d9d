// Converts common label encodings to class indices: integers stored as floats, one-hot rows, one-based
// labels, and numberings that differ between files.
#pragma once

#include <cstdint>
#include <map>
#include <span>

#include "data/schema/open_samples.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Marks a class that the model was not trained on.
inline constexpr std::int64_t kNoClass = -1;

/// The value of `data.ignore_label` after labels are shifted by `data.first_label`. With one-based labels, an
/// ignored 0 would otherwise collide with the first class.
[[nodiscard]] constexpr std::int64_t ignored_class(std::int64_t first_label, std::int64_t ignore_label) {
  return ignore_label >= 0 && ignore_label < first_label ? kIgnoredTarget : ignore_label;
}

/// The mapping from stored labels to class indices.
struct LabelEncoding {
  Shape shape;                                   ///< label shape per sample: [] or [height, width]
  std::int64_t one_hot = 0;                      ///< length of a one-hot vector; 0: not one-hot
  std::int64_t stride = 1;                       ///< between the elements of a one-hot vector
  std::int64_t first = 0;                        ///< stored label of the first class
  std::int64_t ignored = 0;                      ///< stored label to ignore
  std::int64_t ignored_as = 0;                   ///< the value that it maps to
  std::map<std::int64_t, std::int64_t> numbers;  ///< stored label to class index; empty: identity
};

/// Converts the tensor to i32 class indices, preserving missing values. Reading throws Fault::data, naming
/// the HDF5 dataset and row, for an invalid label such as 0.5 or a one-hot row with two ones.
void read_as_classes(StoredTensor& tensor, const LabelEncoding& form);

/// Whether the first samples contain only integers, or only one-hot vectors.
[[nodiscard]] bool looks_integer(const StoredTensor& tensor);
[[nodiscard]] bool looks_one_hot(const StoredTensor& tensor);

/// 255 or 65535 if masks hold only 0 and that value; otherwise 0. Reads evenly spaced masks of all files,
/// about 16 million pixels, and more only while all of them are 0.
[[nodiscard]] std::int64_t mask_foreground_value(std::span<StoredTensor* const> files);

/// The class of every sample of a tensor with one label each.
[[nodiscard]] std::vector<std::int32_t> labels_of(const StoredTensor& tensor);

}  // namespace lockstep::data
