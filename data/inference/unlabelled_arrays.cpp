// Arrays of HDF5 files for a model that learned from arrays or pictures, under any of the usual names. A
// model of super-resolution takes coarse fields, which are what it is used on, and whole ones, which it
// coarsens as in its training.
#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/image/image_depth.h"
#include "data/inference/sample_schema.h"
#include "data/inference/unlabelled_samples.h"
#include "data/loader/assemble.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/files/import_hint.h"
#include "data/schema/hdf5_samples.h"
#include "data/schema/layout.h"
#include "data/schema/read_inputs.h"
#include "data/schema/scales.h"
#include "data/schema/schema_check.h"
#include "data/schema/split_location.h"
#include "data/schema/split_tensors.h"
#include "data/schema/unwritten_data.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

/// Without leading axes of one element: a plane is a picture of one channel.
std::vector<std::int64_t> bare(const Shape& shape) {
  std::vector<std::int64_t> extents(shape.extents().begin(), shape.extents().end());
  while (!extents.empty() && extents.front() == 1) extents.erase(extents.begin());
  return extents;
}

/// A field [..., height, width] whose squares of `factor` are one element.
Shape coarse_shape(const Shape& field, std::int64_t factor) {
  std::vector<std::int64_t> extents(field.extents().begin(), field.extents().end());
  for (std::size_t i = extents.size() - std::min<std::size_t>(2, extents.size()); i < extents.size(); ++i)
    extents[i] /= factor;
  return Shape(extents);
}

template <class T>
bool keep_as(double value, std::byte* into) {
  if constexpr (std::is_integral_v<T>) {
    const bool fits = std::nearbyint(value) == value &&
                      value >= static_cast<double>(std::numeric_limits<T>::min()) &&
                      value <= static_cast<double>(std::numeric_limits<T>::max());
    if (!fits) return false;
  }
  *reinterpret_cast<T*>(into) = static_cast<T>(value);
  return true;
}

/// Writes a number in another type; false when the type has no such number.
bool keep(double value, Dtype dtype, std::byte* into) {
  switch (dtype) {
    case Dtype::f64:
      return keep_as<double>(value, into);
    case Dtype::f32:
      return keep_as<float>(value, into);
    case Dtype::f16:
      return keep_as<F16>(value, into);
    case Dtype::bf16:
      return keep_as<Bf16>(value, into);
    case Dtype::i64:
      return keep_as<std::int64_t>(value, into);
    case Dtype::i32:
      return keep_as<std::int32_t>(value, into);
    case Dtype::u16:
      return keep_as<std::uint16_t>(value, into);
    case Dtype::u8:
      return keep_as<std::uint8_t>(value, into);
  }
  return false;
}

/// Returns the largest value of the first samples.
double largest_value(const StoredTensor& tensor) {
  const auto rows = std::min<std::int64_t>(tensor.rows, tensor.spec.bytes() > (1 << 20) ? 1 : 16);
  std::vector<std::byte> stored(static_cast<std::size_t>(rows) * tensor.spec.bytes());
  if (rows > 0) tensor.reader->read(0, rows, stored.data());
  double largest = 0;
  for (std::size_t i = 0; i < stored.size() / size_of(tensor.spec.dtype); ++i)
    largest = std::max(largest, element_as<double>(stored.data(), tensor.spec.dtype, i));
  return largest;
}

class Arrays final : public UnlabelledSamples {
 public:
  Arrays(const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form)
      : asked_(known.input()),
        columns_{known.files().front().path, known.fact("table")},
        factor_(std::max<std::int64_t>(1, form.settings.integer("downsample"))),
        cache_(cache_bytes_of(form.settings)) {
    for (const std::string& path : paths) try {
        open(path, known, form);
      } catch (const Error& error) {
        throw with_import_hint(error, {path}, {asked_.name, ""});
      }
  }

  [[nodiscard]] std::int64_t size() const noexcept override { return size_; }
  [[nodiscard]] Origin origin(std::int64_t index) const override {
    const Part& part = part_of(index);
    return {.file = part.path, .number = index - part.first};
  }
  [[nodiscard]] std::string_view numbered_by() const noexcept override { return "sample"; }
  [[nodiscard]] std::vector<std::string> notes() const override { return notes_; }

  void read(std::int64_t index, std::byte* into) const override {
    const Part& part = part_of(index);
    const TensorSpec& spec = part.tensor.spec;
    std::vector<std::byte> stored(spec.bytes());
    part.tensor.reader->read(index - part.first, 1, stored.data());
    if (spec.dtype == asked_.dtype && !part.coarse) {
      std::ranges::copy(stored, into);
      return;
    }
    const auto count = static_cast<std::size_t>(asked_.shape.count());
    for (std::size_t i = 0; i < count; ++i) {
      const std::size_t place = part.coarse ? coarse_place(i) : i;
      const double value = is_missing(stored.data(), spec.dtype, place)
                               ? kMissing<double>
                               : element_as<double>(stored.data(), spec.dtype, place) * part.factor;
      if (keep(asked_.dtype == Dtype::u8 ? std::nearbyint(value) : value, asked_.dtype,
               into + i * size_of(asked_.dtype)))
        continue;
      throw Error(
          Fault::data,
          fmt::format("'{}', sample {}: {} cannot be represented as {}, and the model was trained on {}",
                      part.path, index - part.first, value, name_of(asked_.dtype), name_of(asked_.dtype)),
          "scale the values in the same way as the training data");
    }
  }

 private:
  struct Part {
    std::string path;
    StoredTensor tensor;
    std::int64_t first = 0;
    bool coarse = false;
    double factor = 1;  ///< see factor_to_training()
  };

  [[nodiscard]] const Part& part_of(std::int64_t index) const {
    const auto behind = std::ranges::upper_bound(parts_, index, {}, &Part::first);
    return *std::prev(behind);
  }
  /// Where the coarse field has the value of element `i` of a whole one.
  [[nodiscard]] std::size_t coarse_place(std::size_t i) const {
    const Shape& field = asked_.shape;
    const auto height = static_cast<std::size_t>(field[field.rank() - 2]);
    const auto width = static_cast<std::size_t>(field[field.rank() - 1]);
    const auto factor = static_cast<std::size_t>(factor_);
    const std::size_t plane = i / (height * width), row = i / width % height, column = i % width;
    // A remainder that fills no cell is outside the centre crop.
    const std::size_t rows = height / factor, columns = width / factor;
    return (plane * rows + std::min(row / factor, rows - 1)) * columns +
           std::min(column / factor, columns - 1);
  }

  /// The tensor of a file that has the name that was trained on, or a usual one, or no other beside it.
  [[nodiscard]] std::size_t choose(const std::vector<StoredTensor>& tensors, const std::string& path) const {
    std::vector<std::string> names;
    for (const StoredTensor& each : tensors) names.push_back(each.spec.name);
    int found = find_named(names, asked_.name, {});
    if (found < 0) found = find_named(names, "", input_names());
    if (found < 0 && names.size() == 1) found = 0;
    if (found >= 0) return static_cast<std::size_t>(found);
    throw Error(
        Fault::data,
        fmt::format("'{}' has no array '{}', which the model was trained on; it has {}", path, asked_.name,
                    names.empty() ? "no arrays" : fmt::format("{}", fmt::join(names, ", "))),
        "rename the input array to match the training data");
  }

  /// A model may be applied to another region, so other coordinates are only reported.
  void align(StoredTensor& tensor) {
    const bool resized = tensor.spec.shape.count() != asked_.shape.count();
    const std::size_t notes = tensor.notes.size();
    const std::string mismatch =
        align_grid(tensor, asked_, "the training data",
                   resized ? GridRelation::same_samples : GridRelation::same_variable)
            .text;
    if (tensor.notes.size() > notes) tensor.notes.back() += "; predictions are in that order too";
    if (!mismatch.empty()) notes_.push_back(mismatch);
    tensor.spec.grid.reset();
  }

  /// Returns the factor that brings the values into the range of the training data, and notes it.
  [[nodiscard]] double match_range(StoredTensor& tensor, const SampleSchema& known,
                                   const Options& settings) const {
    const Dtype dtype = tensor.spec.dtype;
    if ((dtype == Dtype::u8) == (asked_.dtype == Dtype::u8)) return 1;
    const double factor =
        factor_to_training(dtype, largest_value(tensor), known, tensor_index(known, asked_.name), settings);
    if (factor < 1)
      tensor.notes.push_back(
          tensor.where + " contains 8-bit integers, but the model was trained on floats: 255 is scaled to 1");
    if (is_float(dtype))
      tensor.notes.push_back(
          fmt::format("{} contains floats, but the model was trained on 8-bit integers: they are {}rounded",
                      tensor.where, factor > 1 ? "multiplied by 255 and " : ""));
    return factor;
  }

  void open(const std::string& path, const SampleSchema& known, const UnlabelledOptions& form) {
    const Hdf5File file = Hdf5File::open(path);
    const ChosenSplit split = choose_evaluation_split({path}, form.split, "/");
    const SplitLocation place =
        find_split(file, split.name).value_or(SplitLocation{.group = "/", .tensors = {}});
    require_same_columns({path, SplitPart{file, place.group, {}, {}, {}}.fact("table")}, columns_);
    const int sample_axes = static_cast<int>(form.settings.integer("sample_axes"));
    auto tensors = open_tensors(file, place, {asked_.name, "", sample_axes}, cache_).tensors;
    StoredTensor tensor = std::move(tensors[choose(tensors, path)]);
    require_same_depth(path, tensor.spec, file.attribute("/", "background").has_value(), known);
    require_written({&tensor, 1}, form.settings);
    read_grid(tensor, sample_axes);
    if (factor_ > 1) {
      order_axes(tensor, form.settings.text("layout"));
    } else {
      read_inputs(tensor, form.settings);
    }
    const RowReader* const stored_order = tensor.reader.get();
    align(tensor);
    if (tensor.reader.get() != stored_order && box_tensor(known) >= 0)
      throw Error(Fault::data,
                  fmt::format("the coordinates of {} are in another order than those of the training data, "
                              "so predicted boxes would not refer to its pixels",
                              tensor.where),
                  "store the file with the same order of coordinates as the training data");
    const bool coarse = factor_ > 1 && bare(tensor.spec.shape) == bare(coarse_shape(asked_.shape, factor_));
    if (!coarse && bare(tensor.spec.shape) != bare(asked_.shape))
      throw Error(Fault::data,
                  fmt::format("samples of {} have shape {}, but the model was trained on {}", tensor.where,
                              tensor.spec.shape.text(), asked_.shape.text()),
                  "reshape or resize the samples to the training shape");
    if (const std::string note = units_mismatch(tensor.where, tensor.spec.units, asked_.units); !note.empty())
      notes_.push_back(note);
    const double factor = match_range(tensor, known, form.settings);
    for (std::string& note : std::exchange(tensor.notes, {}))
      if (std::ranges::find(notes_, note) == notes_.end()) notes_.push_back(std::move(note));
    if (split.name != "/" && (sample_axes > 0 || parts_.empty()))
      notes_.push_back(fmt::format("'{}': reading split '{}'", path, split.name));
    const std::int64_t rows = tensor.rows;
    parts_.push_back({path, std::move(tensor), size_, coarse, factor});
    size_ += rows;
  }

  TensorSpec asked_;
  FileMetadata columns_;
  std::int64_t factor_;
  BlockCache cache_;
  std::vector<Part> parts_;
  std::int64_t size_ = 0;
  std::vector<std::string> notes_;
};

}  // namespace

std::shared_ptr<const UnlabelledSamples> open_unlabelled_arrays(const std::vector<std::string>& paths,
                                                                const SampleSchema& known,
                                                                const UnlabelledOptions& form) {
  return std::make_shared<Arrays>(paths, known, form);
}

}  // namespace lockstep::data
