#include "data/schema/stored_tensor.h"

#include <algorithm>

#include "data/hdf5/hdf5_file.h"
#include "data/schema/cf/cf_conventions.h"

namespace lockstep::data {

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

}  // namespace lockstep::data
