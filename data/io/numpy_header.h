// The header of a .npy file: magic, version, length, and a Python dictionary such as
// {'descr': '<u2', 'fortran_order': False, 'shape': (3000,), }.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "core/shape.h"

namespace lockstep::data {

inline constexpr std::string_view kNumpyMagic = "\x93NUMPY";

struct NumpyHeader {
  std::string descr;  ///< "<u2", or "structured"
  char kind = 0;      ///< NumPy's dtype.kind; 0 for objects, dates and structured types
  std::size_t item_bytes = 0;
  bool big_endian = false;
  bool column_major = false;  ///< false if both orders are the same
  Shape shape;
  std::size_t data_offset = 0;
};

/// Parses the start of a file. Throws Fault::data naming `path` for a corrupt header or an impossible size.
[[nodiscard]] NumpyHeader parse_numpy_header(std::string_view start, const std::string& path);

}  // namespace lockstep::data
