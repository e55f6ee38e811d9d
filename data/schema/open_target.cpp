// What a model predicts, as datasets hold it: numbers, names of classes, or tables on their side as MATLAB
// writes them.
#include <algorithm>
#include <cstring>

#include <spdlog/fmt/fmt.h>

#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/rows.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kTextsAtOnce = 1 << 14;

StoredTensor open_texts(const Hdf5File& file, const std::string& path, const std::string& name) {
  const Hdf5Array array = file.dataset(path);
  const std::int64_t rows = array.storage().shape[0];
  StoredTensor tensor;
  number_texts(tensor, static_cast<std::size_t>((rows + kTextsAtOnce - 1) / kTextsAtOnce),
               [&](std::size_t block) {
                 const std::int64_t first = static_cast<std::int64_t>(block) * kTextsAtOnce;
                 return array.read_texts(first, std::min(kTextsAtOnce, rows - first));
               });
  tensor.notes.push_back(
      fmt::format("'{}' contains strings: using them as class names, in sorted order", name));
  tensor.spec = {name, Dtype::i32, Shape{}};
  tensor.rows = rows;
  tensor.where = array.where();
  tensor.file = file;
  tensor.path = path;
  if (const auto scales = file.scales(path); !scales.empty()) tensor.coordinate = scales.front();
  return tensor;
}

/// Booleans are enumerations too; their names say nothing.
bool are_booleans(const std::map<std::int64_t, std::string>& names) {
  return names == std::map<std::int64_t, std::string>{{0, "FALSE"}, {1, "TRUE"}};
}

}  // namespace

void number_names(std::map<std::string, std::int32_t>& names, StoredTensor& tensor) {
  tensor.names.clear();
  for (auto& [name, number] : names) {
    number = static_cast<std::int32_t>(tensor.names.size());
    tensor.names[number] = name;
  }
  tensor.spec.dtype = Dtype::i32;
}

void number_texts(StoredTensor& tensor, std::size_t blocks,
                  const std::function<std::vector<std::string>(std::size_t)>& read_block) {
  std::map<std::string, std::int32_t> numbers;
  std::size_t rows = 0;
  for (std::size_t block = 0; block < blocks; ++block) {
    for (const std::string& text : read_block(block)) {
      numbers[text] = 0;
      ++rows;
    }
  }
  number_names(numbers, tensor);
  std::vector<std::byte> labels(rows * sizeof(std::int32_t));
  auto* next = reinterpret_cast<std::int32_t*>(labels.data());
  for (std::size_t block = 0; block < blocks; ++block)
    for (const std::string& text : read_block(block)) *next++ = numbers[text];
  tensor.reader = memory_rows(std::move(labels), sizeof(std::int32_t));
}

StoredTensor open_target(const Hdf5File& file, const std::string& path, const std::string& name,
                         BlockCache& cache, int sample_axes) {
  const Hdf5Array array = file.dataset(path);
  if (array.storage().type == "string" && sample_axes == 1) return open_texts(file, path, name);
  StoredTensor tensor = open_tensor(file, path, name, cache, sample_axes);
  if (auto names = array.enumeration(); !are_booleans(names)) tensor.names = std::move(names);
  return tensor;
}

void transpose_table(StoredTensor& tensor) {
  const std::size_t element = size_of(tensor.spec.dtype);
  const auto rows = static_cast<std::size_t>(tensor.rows),
             columns = static_cast<std::size_t>(tensor.spec.shape[0]);
  std::vector<std::byte> stored(rows * columns * element), turned(stored.size());
  tensor.reader->read(0, tensor.rows, stored.data());
  for (std::size_t row = 0; row < rows; ++row)
    for (std::size_t column = 0; column < columns; ++column)
      std::memcpy(turned.data() + (column * rows + row) * element,
                  stored.data() + (row * columns + column) * element, element);
  tensor.reader = memory_rows(std::move(turned), rows * element);
  tensor.spec.shape = tensor.rows == 1 ? Shape{} : Shape{tensor.rows};
  tensor.rows = static_cast<std::int64_t>(columns);
  tensor.coordinate.clear();
}

}  // namespace lockstep::data
