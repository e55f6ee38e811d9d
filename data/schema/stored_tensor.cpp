#include "data/schema/stored_tensor.h"

#include <algorithm>
#include <mutex>

#include "data/hdf5/hdf5_file.h"
#include "data/schema/cf/cf_conventions.h"

namespace lockstep::data {
namespace {

/// Reads the positions along the last axis as rows, through one block of them.
class LastAxisRows final : public RowReader {
 public:
  LastAxisRows(Hdf5File file, std::string path, const TensorSpec& sample)
      : file_(std::move(file)),
        path_(std::move(path)),
        element_(size_of(sample.dtype)),
        row_bytes_(sample.bytes()) {}

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    const std::scoped_lock hold(mutex_);
    for (std::int64_t row = first; row < first + count; ++row) {
      if (row < first_ || row >= first_ + rows_) load(row);
      const std::size_t stride = static_cast<std::size_t>(rows_) * element_;
      for (std::size_t at = static_cast<std::size_t>(row - first_) * element_; at < block_.size();
           at += stride)
        into = std::copy_n(&block_[at], element_, into);
    }
  }

 private:
  static constexpr std::size_t kBlockBytes = 32 << 20;

  void load(std::int64_t row) const {
    const Hdf5Array array = file_.dataset(path_);
    Hdf5Box box{{}, array.storage().shape.extents()};
    const auto most = static_cast<std::int64_t>(kBlockBytes / (row_bytes_ + 1) + 1);
    box.corner.resize(box.extents.size());
    box.corner.back() = row / most * most;
    box.extents.back() = std::min(most, box.extents.back() - box.corner.back());
    rows_ = 0;  // in case the read fails
    block_.resize(static_cast<std::size_t>(box.extents.back()) * row_bytes_);
    array.read_box(box, block_.data());
    first_ = box.corner.back();
    rows_ = box.extents.back();
  }

  Hdf5File file_;
  std::string path_;
  std::size_t element_, row_bytes_;
  mutable std::mutex mutex_;
  mutable std::vector<std::byte> block_;  ///< as stored: the positions of one element are adjacent
  mutable std::int64_t first_ = 0, rows_ = 0;
};

}  // namespace

StoredTensor open_tensor(const Hdf5File& file, const std::string& path, const std::string& name,
                         BlockCache& cache, int sample_axes, std::unique_ptr<RowReader> stored) {
  StoredTensor tensor;
  tensor.file = file;
  tensor.path = path;
  tensor.reader = std::move(stored);
  if (!tensor.reader)
    tensor.reader = sample_axes == 0 ? make_whole_reader(file, path) : make_row_reader(file, path, cache);
  tensor.block_bytes = tensor.reader->block_bytes();
  const Hdf5Array array = file.dataset(path);
  const Hdf5Storage& storage = array.storage();
  const auto& extents = storage.shape.extents();
  tensor.spec = {name, *storage.dtype, Shape(std::vector(extents.begin() + sample_axes, extents.end()))};
  tensor.rows = sample_axes == 0 ? 1 : storage.shape[0];
  if (sample_axes == 1 && storage.layout == Hdf5Layout::chunked) {
    const auto layer_rows = static_cast<std::size_t>(std::min(storage.chunk[0], tensor.rows));
    tensor.block_bytes = std::max(tensor.block_bytes, layer_rows * tensor.spec.bytes());
  }
  tensor.where = array.where();
  tensor.axes = file.attribute(path, "DIMENSION_LABELS").value_or("");
  if (sample_axes == 0 && !tensor.axes.empty()) tensor.axes.insert(0, "sample\n");
  const auto scales = file.scales(path);
  if (!scales.empty() && sample_axes > 0) tensor.coordinate = scales.front();
  if (const auto note = time_note(file, scales, name); !note.empty() && sample_axes == 1)
    tensor.notes.push_back(note);
  tensor.matlab = file.attribute(path, "MATLAB_class").has_value();
  for (int axis = 1; axis < sample_axes; ++axis) tensor.samples_per_row *= storage.shape[axis];
  apply_cf_conventions(file, path, tensor);
  return tensor;
}

StoredTensor open_samples_last(const Hdf5File& file, const std::string& path, const std::string& name) {
  BlockCache unused(0);
  StoredTensor tensor = open_tensor(file, path, name, unused, 0);
  std::vector<std::int64_t> extents = file.dataset(path).storage().shape.extents();
  tensor.rows = extents.back();
  extents.pop_back();
  tensor.spec = {name, *file.dataset(path).storage().dtype, Shape(extents)};
  tensor.reader = std::make_unique<LastAxisRows>(file, path, tensor.spec);
  tensor.axes.clear();
  tensor.notes.clear();
  apply_cf_conventions(file, path, tensor);
  return tensor;
}

std::vector<double> read_numbers(const StoredTensor& tensor, std::int64_t first, std::int64_t count,
                                 double gap) {
  const TensorSpec& spec = tensor.spec;
  std::vector<double> numbers(static_cast<std::size_t>(count * tensor.samples_per_row * spec.shape.count()));
  std::vector<std::byte> stored(numbers.size() * size_of(spec.dtype));
  if (count > 0) tensor.reader->read(first, count, stored.data());
  to_doubles(stored.data(), spec.dtype, numbers.size(), numbers.data());
  for (std::size_t i = 0; spec.missing && i < numbers.size(); ++i)
    if (is_missing(stored.data(), spec.dtype, i)) numbers[i] = gap;
  return numbers;
}

std::vector<std::string> names_of_tensors(const std::vector<StoredTensor>& tensors) {
  std::vector<std::string> names;
  for (const StoredTensor& tensor : tensors) names.push_back(tensor.spec.name);
  return names;
}

}  // namespace lockstep::data
