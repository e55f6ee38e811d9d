#include "data/io/numpy_header.h"

#include <algorithm>
#include <charconv>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kLargestNumpyBytes = std::int64_t{1} << 50;
constexpr int kMostNumpyAxes = 32;  ///< as in HDF5

Error bad_array(const std::string& path, const std::string& why) {
  return {Fault::data, fmt::format("'{}' {}", path, why), "copy the file again, or write it with numpy.save"};
}

/// What follows 'key': in the dictionary; empty when it lacks the key.
std::string_view value_of(std::string_view dictionary, std::string_view key) {
  const std::size_t found = dictionary.find(key);
  if (found == std::string_view::npos) return {};
  dictionary.remove_prefix(found + key.size());
  dictionary.remove_prefix(std::min(dictionary.find_first_not_of(' '), dictionary.size()));
  return dictionary;
}

void parse_numpy_type(std::string_view value, NumpyHeader& header) {
  header.descr = value.starts_with('\'') ? excerpt(value.substr(1, value.find('\'', 1) - 1)) : "structured";
  const std::string& descr = header.descr;
  if (descr.size() < 3 || descr.find_first_of("<>|=") != 0) return;
  std::uint32_t size = 0;
  const char* const end = descr.data() + descr.size();
  if (std::from_chars(descr.data() + 2, end, size).ptr != end || size == 0) return;
  header.kind = descr[1];
  header.item_bytes = std::size_t{size} * (header.kind == 'U' ? 4 : 1);
  header.big_endian = descr[0] == '>';
}

Shape numpy_shape(std::string_view value, const std::string& path) {
  std::vector<std::int64_t> extents;
  const std::size_t end = value.find(')');
  const auto is_digit = [](char c) { return c >= '0' && c <= '9'; };
  bool good = value.starts_with('(') && end != std::string_view::npos;
  for (std::size_t at = 1; good && at < end;) {
    if (!is_digit(value[at])) {
      good = value[at] == ',' || value[at] == ' ' || value[at] == 'L';
      ++at;
      continue;
    }
    const auto [next, failure] =
        std::from_chars(value.data() + at, value.data() + end, extents.emplace_back());
    good = failure == std::errc();
    at = static_cast<std::size_t>(next - value.data());
  }
  if (!good || std::ssize(extents) > kMostNumpyAxes)
    throw bad_array(path, "has an invalid shape in its NumPy header");
  return Shape(extents);
}

}  // namespace

NumpyHeader parse_numpy_header(std::string_view start, const std::string& path) {
  if (!start.starts_with(kNumpyMagic)) throw bad_array(path, "is not a NumPy file");
  const auto byte = [&](std::size_t at) { return std::size_t{static_cast<unsigned char>(start[at])}; };
  const std::size_t first = start.size() < 12 ? 0 : byte(6) == 1 ? 10 : 12;
  if (first == 0) throw bad_array(path, "has a truncated header");
  if (byte(6) < 1 || byte(6) > 3)
    throw bad_array(path,
                    fmt::format("uses NumPy format version {}; versions 1 to 3 are supported", byte(6)));
  std::size_t length = byte(8) | byte(9) << 8;
  if (first == 12) length |= byte(10) << 16 | byte(11) << 24;
  if (length > start.size() - first) throw bad_array(path, "has a truncated header");
  const std::string_view dictionary = start.substr(first, length);
  NumpyHeader header{.shape = numpy_shape(value_of(dictionary, "'shape':"), path),
                     .data_offset = first + length};
  parse_numpy_type(value_of(dictionary, "'descr':"), header);
  auto bytes = static_cast<std::int64_t>(std::max<std::size_t>(1, header.item_bytes));
  int long_axes = 0;
  for (const std::int64_t extent : header.shape.extents()) {
    if (__builtin_mul_overflow(bytes, extent, &bytes) || bytes > kLargestNumpyBytes)
      throw bad_array(path, fmt::format("declares the shape {}, which is too large", header.shape.text()));
    long_axes += extent > 1 ? 1 : 0;
  }
  header.column_major = long_axes > 1 && value_of(dictionary, "'fortran_order':").starts_with("True");
  return header;
}

}  // namespace lockstep::data
