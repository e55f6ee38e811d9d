// Reads the arrays of .npy and .npz files in blocks, in row-major order and native byte order. Pickled
// objects are never loaded.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "core/device/flat_span.h"
#include "data/io/bytes_file.h"
#include "data/io/numpy_header.h"

namespace lockstep::data {

struct NumpyArray {
  std::string name;   ///< within a .npz file; empty for a .npy file
  std::string where;  ///< "set.npz:x_train", for messages
  NumpyHeader header;
  std::function<ByteStream()> open;

  /// The type that holds every value; none if the elements are not real numbers.
  [[nodiscard]] std::optional<Dtype> dtype() const;
  /// Whether it has one string per row.
  [[nodiscard]] bool is_text() const;
  /// Calls `consume` with consecutive blocks of rows. Requires dtype() and a non-empty array with at least
  /// one axis. Throws Fault::data if the data is shorter or longer than the header declares.
  void read_rows(const std::function<void(std::int64_t rows, FlatSpan values)>& consume) const;
  /// The strings as UTF-8. Requires is_text(). Throws like read_rows().
  [[nodiscard]] std::vector<std::string> read_texts() const;
};

/// Whether a file is a .npy file or a ZIP archive of such files. Reads only its first bytes.
[[nodiscard]] bool is_numpy_file(const std::string& path);

/// Reads the headers. Throws Fault::data for corrupt files and other formats.
[[nodiscard]] std::vector<NumpyArray> list_numpy_arrays(const std::string& path);

}  // namespace lockstep::data
