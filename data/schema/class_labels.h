// Class numbers out of the forms in which people store labels: whole numbers in floats, one-hot rows, numbers
// that start at 1 or that mean another class in each file.
#pragma once

#include <cstdint>
#include <map>
#include <span>

#include "data/loader/loader.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Stands for a class that the model does not know.
inline constexpr std::int64_t kNoClass = -1;

/// What `data.ignore_label` becomes when classes count from `data.first_label`: 0 beside classes from 1 on
/// would become the number of the first class.
[[nodiscard]] constexpr std::int64_t ignored_class(std::int64_t first_label, std::int64_t ignore_label) {
  return ignore_label >= 0 && ignore_label < first_label ? kIgnoredTarget : ignore_label;
}

/// How stored numbers become class numbers.
struct LabelForm {
  Shape shape;                  ///< of a sample's labels: [] or [height, width]
  std::int64_t one_hot = 0;     ///< so many numbers, of which one is 1, tell a class; 0: one number does
  std::int64_t stride = 1;      ///< between these numbers
  std::int64_t first = 0;       ///< the number of the first class
  std::int64_t ignored = 0;     ///< stored number that does not count
  std::int64_t ignored_as = 0;  ///< what it becomes
  std::map<std::int64_t, std::int64_t> numbers;  ///< stored number to class; empty: they are the same
};

/// Makes the tensor one of i32 class numbers, where what is missing stays missing. Reading throws
/// Fault::data, naming dataset and row, for what is no class: 0.5, or a row with two ones.
void read_as_classes(StoredTensor& tensor, const LabelForm& form);

/// Makes whole numbers f32, for models that predict numbers.
void read_as_numbers(StoredTensor& tensor);

/// Whether the first samples hold whole numbers only, or one 1 each among zeros.
[[nodiscard]] bool looks_whole(const StoredTensor& tensor);
[[nodiscard]] bool looks_one_hot(const StoredTensor& tensor);

/// 255 or 65535 if masks hold only 0 and that value; otherwise 0. Reads evenly spaced masks of all files,
/// about 16 million pixels, and more only while all of them are 0.
[[nodiscard]] std::int64_t white_of_masks(std::span<StoredTensor* const> files);

/// The class of every sample of a tensor with one label each.
[[nodiscard]] std::vector<std::int32_t> labels_of(const StoredTensor& tensor);

}  // namespace lockstep::data
