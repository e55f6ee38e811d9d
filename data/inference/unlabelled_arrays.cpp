// Arrays of HDF5 files for a model that learned from arrays or pictures, under any of the usual names. A
// model of super-resolution takes coarse fields, which are what it is used on, and whole ones, which it
// coarsens as in its training.
#include <sys/stat.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <limits>
#include <optional>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/text.h"
#include "core/vector/cpu/dtypes.h"
#include "data/elements.h"
#include "data/hdf5/origins.h"
#include "data/image/image_depth.h"
#include "data/image/image_tree.h"
#include "data/inference/sample_schema.h"
#include "data/inference/unlabelled_samples.h"
#include "data/io/numpy_array.h"
#include "data/io/partial_file.h"
#include "data/loader/assemble.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/files/contents_hint.h"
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

/// Writes a number in another type; false when the type has no such number.
bool keep(double value, Dtype dtype, std::byte* into) {
  bool fits = true;
  vector::with_dtype(dtype, [&]<class T>(T*) {
    if constexpr (std::is_integral_v<T>)
      fits = std::nearbyint(value) == value && value >= static_cast<double>(std::numeric_limits<T>::min()) &&
             value <= static_cast<double>(std::numeric_limits<T>::max());
    if (fits) *reinterpret_cast<T*>(into) = static_cast<T>(value);
  });
  return fits;
}

/// Returns the largest value of the first samples.
double largest_value(const StoredTensor& tensor) {
  const auto rows = std::min<std::int64_t>(tensor.rows, tensor.spec.bytes() > (1 << 20) ? 1 : 16);
  double largest = 0;
  for (const double value : read_numbers(tensor, 0, rows)) largest = std::max(largest, value);
  return largest;
}

/// The line of the fact "sources" that the model's input was imported with; empty if there is none.
std::string input_mapping(const SampleSchema& known) {
  for (const std::string& line : list_items(known.fact("sources"), '\n'))
    if (line.starts_with(known.input().name + "=")) return line;
  return {};
}

/// Whether the file is like those that the training data was imported from, and not like the result.
bool is_like_source(const std::string& path, const std::string& mapping) {
  if (mapping.empty() || is_numpy_file(path)) return false;
  const Hdf5File file = Hdf5File::open(path);
  if (file.attribute("/", "format") == "lockstep data set 1") return false;
  if (!holds_samples(file, "/") && mapping.find_first_of("*+") != std::string::npos) return true;
  for (const std::string& source : list_items(mapping.substr(mapping.find('=') + 1), '+'))
    if (file.has_dataset(source) || file.has_dataset(source.substr(0, source.rfind('/')) + "/")) return true;
  return false;
}

class Arrays final : public UnlabelledSamples {
 public:
  Arrays(const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form)
      : asked_(known.input()),
        columns_{known.files().front().path, known.fact("table")},
        factor_(std::max<std::int64_t>(1, form.settings.integer("downsample"))),
        cache_(cache_bytes_of(form.settings)) {
    const std::string mapping = input_mapping(known);
    if (form.gather && is_like_source(paths.front(), mapping)) {
      gather(paths, mapping, known, form);
      return;
    }
    for (const std::string& path : paths) try {
        open(path, known, form);
        if (!mapping.empty() && parts_.size() == 1 && parts_[0].origins.empty())
          notes_.push_back(fmt::format(
              "the training data was imported with {}; check that '{}' has the same columns", mapping, path));
      } catch (const Error& error) {
        throw with_contents(error, {path});
      }
  }

  [[nodiscard]] std::int64_t size() const noexcept override { return size_; }
  [[nodiscard]] Origin origin(std::int64_t index) const override {
    const Part& part = part_of(index);
    return {.file = part.path, .number = index - part.first, .name = part.origins.text(index - part.first)};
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
    SampleOrigins origins = {};
  };

  /// Runs the importer, so that the samples are exactly those of an import.
  void gather(const std::vector<std::string>& paths, const std::string& mapping, const SampleSchema& known,
              UnlabelledOptions form) {
    const std::string name = paths.size() == 1 ? paths.front() : fmt::format("{} files", paths.size());
    std::error_code unknown;
    const std::string copy =
        gathered_.emplace(std::filesystem::temp_directory_path(unknown) / "lockstep-inputs").temporary_path();
    notes_.push_back(fmt::format("reading {}, as the import of the training data did", mapping));
    const mode_t usual = ::umask(0077);  // other users can list the directory of the copy
    try {
      std::ranges::move(form.gather(paths, mapping, known.fact("source_options"), copy).notes,
                        std::back_inserter(notes_));
    } catch (const Error& error) {
      ::umask(usual);
      throw Error(error.fault(), error.what(), notes_.front() + "; " + error.hint());
    }
    ::umask(usual);
    form.split = "train";
    open(copy, known, form, name);
  }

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
    const std::vector<std::string> names = names_of_tensors(tensors);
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

  void open(const std::string& path, const SampleSchema& known, const UnlabelledOptions& form,
            const std::string& gathered_from = {}) {
    const Hdf5File file = Hdf5File::open(path);
    const std::string& trained = form.trained_split;
    const bool has_others = has_split({path}, trained) && splits_of(file).size() > 1;
    const ChosenSplit split = choose_evaluation_split({path}, form.split, has_others ? trained : "/");
    const auto found =
        locate_tensors(file, asked_.name.starts_with('/') ? "/" : split.name, {asked_.name, ""});
    if (!found && splits_of(file).size() > 1)
      throw Error(
          Fault::data,
          fmt::format("'{}' has no split '{}', but {}", path, split.name, abbreviated_list(splits_of(file))),
          "select one with --set eval.split=NAME");
    const SplitLocation place = found.value_or(SplitLocation{.group = "/", .tensors = {}});
    require_same_sources({path, file.attribute_shown("/", "sources")},
                         {"the training data", input_mapping(known)});
    require_same_columns({path, SplitPart{file, place.group, {}, {}, {}}.fact("table")}, columns_);
    const int sample_axes = static_cast<int>(form.settings.integer("sample_axes"));
    auto tensors = open_tensors(file, place, {asked_.name, "", sample_axes}, cache_).tensors;
    StoredTensor tensor = std::move(tensors[choose(tensors, path)]);
    if (!gathered_from.empty()) tensor.where = "'" + gathered_from + "'";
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
    if (split.name != "/" && gathered_from.empty() && (sample_axes > 0 || parts_.empty()))
      notes_.push_back(fmt::format("'{}': reading split '{}'", path, split.name));
    const std::int64_t rows = tensor.rows;
    parts_.push_back({gathered_from.empty() ? path : gathered_from,
                      std::move(tensor),
                      size_,
                      coarse,
                      factor,
                      {file, place.group}});
    size_ += rows;
  }

  TensorSpec asked_;
  FileMetadata columns_;
  std::int64_t factor_;
  std::optional<PartialFile> gathered_;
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
