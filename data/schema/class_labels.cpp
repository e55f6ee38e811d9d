#include "data/schema/class_labels.h"

#include <algorithm>
#include <cmath>
#include <utility>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/schema/converted_rows.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kLookedAt = 1 << 16;  ///< numbers that tell whether all are whole

class ClassDecoder {
 public:
  ClassDecoder(const StoredTensor& tensor, LabelEncoding form)
      : spec_(tensor.spec),
        samples_per_row_(tensor.samples_per_row),
        where_(tensor.where),
        names_(tensor.names),
        form_(std::move(form)) {}

  void operator()(const std::byte* stored, std::int64_t first, std::size_t samples, std::byte* into) const {
    auto* labels = reinterpret_cast<std::int32_t*>(into);
    const std::int64_t numbers = spec_.shape.count(), each = form_.shape.count();
    for (std::int64_t i = 0; i < static_cast<std::int64_t>(samples) * each; ++i) {
      if (form_.one_hot == 0 && is_missing(stored, spec_.dtype, static_cast<std::size_t>(i))) {
        labels[i] = kMissing<std::int32_t>;
        continue;
      }
      const std::int64_t sample = i / each, row = first + sample / samples_per_row_;
      const std::int64_t number =
          form_.one_hot > 0 ? hot(stored, sample * numbers, i % each, row) : whole(stored, i, row);
      labels[i] = class_of(number, row);
    }
  }

 private:
  [[nodiscard]] Error bad(std::int64_t row, const std::string& what, const std::string& hint) const {
    return {Fault::data, fmt::format("row {} of {} {}", row, where_, what), hint};
  }

  [[nodiscard]] std::int64_t whole(const std::byte* stored, std::int64_t at, std::int64_t row) const {
    const auto index = static_cast<std::size_t>(at);
    if (spec_.dtype == Dtype::i64) return element_as<std::int64_t>(stored, spec_.dtype, index);
    const auto value = element_as<double>(stored, spec_.dtype, index);
    if (std::nearbyint(value) == value && std::abs(value) < 1e18) return static_cast<std::int64_t>(value);
    throw bad(row, fmt::format("contains {}, which is not an integer class index", value),
              "store labels as integers starting at 0; for regression, set loss.name to mse");
  }

  /// The place of the 1 among the numbers that tell label `each` of a row whose elements begin at `begin`.
  [[nodiscard]] std::int64_t hot(const std::byte* stored, std::int64_t begin, std::int64_t each,
                                 std::int64_t row) const {
    const std::int64_t start = begin + (form_.stride == 1 ? each * form_.one_hot : each);
    std::int64_t found = -1;
    for (std::int64_t k = 0; k < form_.one_hot; ++k) {
      const auto value =
          element_as<double>(stored, spec_.dtype, static_cast<std::size_t>(start + k * form_.stride));
      if (value == 0) continue;
      if (value != 1 || found >= 0) return refuse_soft(row);
      found = k;
    }
    return found >= 0 ? found : refuse_soft(row);
  }

  [[noreturn]] std::int64_t refuse_soft(std::int64_t row) const {
    throw bad(
        row, fmt::format("is not one-hot: one of its {} values must be 1 and the others 0", form_.one_hot),
        "store one class index per sample, or set loss.name to binary_cross_entropy for multi-label "
        "classification, or to mse for regression on these values; if these are masks, set data.spatial_axes "
        "to 1 for signals or 3 for volumes, and data.sample_axes to 0 if each file is one sample");
  }

  [[nodiscard]] std::int32_t class_of(std::int64_t number, std::int64_t row) const {
    std::int64_t label = number == form_.ignored ? form_.ignored_as : number - form_.first;
    if (!form_.numbers.empty() && number != form_.ignored) {
      const auto found = form_.numbers.find(label);
      if (found == form_.numbers.end() || found->second == kNoClass) throw unknown_class(number, row);
      label = found->second;
    }
    if (number != form_.ignored && label >= 0 && label == form_.ignored_as) throw merged(number, label, row);
    if (std::in_range<std::int32_t>(label)) return static_cast<std::int32_t>(label);
    throw bad(row, fmt::format("contains {}, which is not a valid class index", number),
              "correct the labels");
  }

  [[nodiscard]] Error merged(std::int64_t number, std::int64_t label, std::int64_t row) const {
    return bad(row, fmt::format("contains {}, whose class index {} equals data.ignore_label", number, label),
               "set data.first_label to 0, or store a different value for ignored labels");
  }

  [[nodiscard]] Error unknown_class(std::int64_t number, std::int64_t row) const {
    const auto name = names_.find(number);
    return bad(row,
               fmt::format("contains {}, which is not a class of the training data",
                           name == names_.end() ? std::to_string(number) : "'" + name->second + "'"),
               "correct the label, or add training samples of that class");
  }

  TensorSpec spec_;
  std::int64_t samples_per_row_;
  std::string where_;
  std::map<std::int64_t, std::string> names_;
  LabelEncoding form_;
};

std::vector<double> first_numbers(const StoredTensor& tensor) {
  const std::int64_t each = std::max<std::int64_t>(1, tensor.spec.shape.count());
  return read_numbers(tensor, 0, std::min(tensor.rows, std::max<std::int64_t>(1, kLookedAt / each)));
}

/// Whether a row holds only 0 and `white`. A `white` of 0 is set by the first white pixel.
bool is_black_and_white(const StoredTensor& tensor, std::int64_t row, double& white) {
  const Dtype dtype = tensor.spec.dtype;
  std::vector<std::byte> stored(tensor.spec.bytes() * static_cast<std::size_t>(tensor.samples_per_row));
  tensor.reader->read(row, 1, stored.data());
  for (std::size_t i = 0, count = stored.size() / size_of(dtype); i < count; ++i) {
    const auto value = element_as<double>(stored.data(), dtype, i);
    if (value == 0 || value == white || is_missing(stored.data(), dtype, i)) continue;
    if (white != 0 || (value != 255 && value != 65535)) return false;
    white = value;
  }
  return true;
}

}  // namespace

void read_as_classes(StoredTensor& tensor, const LabelEncoding& form) {
  convert_samples(tensor, ClassDecoder(tensor, form));
  tensor.spec = {tensor.spec.name, Dtype::i32, form.shape};
}

bool looks_integer(const StoredTensor& tensor) {
  return std::ranges::all_of(first_numbers(tensor),
                             [](double value) { return std::nearbyint(value) == value; });
}

bool looks_one_hot(const StoredTensor& tensor) {
  const auto numbers = first_numbers(tensor);
  const auto each = static_cast<std::size_t>(std::max<std::int64_t>(1, tensor.spec.shape.count()));
  for (std::size_t row = 0; row < numbers.size(); row += each) {
    const auto sample = std::span(numbers).subspan(row, each);
    if (std::ranges::count(sample, 1.0) != 1 || std::ranges::count(sample, 0.0) + 1 != std::ssize(sample))
      return false;
  }
  return tensor.spec.shape.rank() == 1 && each > 1;
}

std::int64_t mask_foreground_value(std::span<StoredTensor* const> files) {
  constexpr std::int64_t kPixels = 1 << 24;
  std::int64_t rows = 0;
  for (const StoredTensor* file : files) rows += file->rows;
  const std::int64_t stride = std::min(rows, 1 + rows * files.front()->spec.shape.count() / kPixels);
  double white = 0;
  for (std::int64_t start = 0; start < stride && white == 0; ++start) {
    std::int64_t row = start;
    for (const StoredTensor* file : files) {
      for (; row < file->rows; row += stride)
        if (!is_black_and_white(*file, row, white)) return 0;
      row -= file->rows;
    }
  }
  return static_cast<std::int64_t>(white);
}

std::vector<std::int32_t> labels_of(const StoredTensor& tensor) {
  std::vector<std::byte> stored(static_cast<std::size_t>(tensor.rows) * tensor.spec.bytes());
  tensor.reader->read(0, tensor.rows, stored.data());
  std::vector<std::int32_t> labels(static_cast<std::size_t>(tensor.rows));
  for (std::size_t i = 0; i < labels.size(); ++i)
    labels[i] = element_as<std::int32_t>(stored.data(), tensor.spec.dtype, i);
  return labels;
}

}  // namespace lockstep::data
