// What the first bytes of a token file say: llm.c's header (256 numbers of 32 bits: magic, version, count),
// NumPy's (https://numpy.org/doc/stable/reference/generated/numpy.lib.format.html), or none.
#include <algorithm>
#include <bit>
#include <string>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/file_kind.h"
#include "data/io/numpy_header.h"
#include "data/io/utf8.h"
#include "data/text/token_file.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kHeaderBytes = 1024;  ///< of llm.c
constexpr std::uint32_t kGpt2 = 20240520, kLlama3 = 20240801;

std::uint32_t little_endian(std::string_view bytes, std::size_t at, std::size_t count = 4) {
  std::uint32_t value = 0;
  for (std::size_t i = count; i > 0; --i) value = value << 8 | static_cast<unsigned char>(bytes[at + i - 1]);
  return value;
}

TokenHeader llm_c_header(std::string_view start, const std::string& path) {
  const bool llama = little_endian(start, 0) == kLlama3;
  if (start.size() < kHeaderBytes)
    throw Error(Fault::data, fmt::format("'{}' has a truncated header", path), "copy the file again");
  const std::uint32_t version = little_endian(start, 4);
  if (version != 1 && !(llama && version == 7)) {
    throw Error(Fault::data, fmt::format("'{}' has an llm.c header of unsupported version {}", path, version),
                "write the tokens with numpy.save");
  }
  TokenHeader header{
      {.bytes = llama ? 4 : 2}, kHeaderBytes, little_endian(start, 8), llama ? 128256 : 50257, {}};
  header.note = fmt::format("llm.c format with {}-bit tokens", 8 * header.type.bytes);
  return header;
}

TokenHeader numpy_token_header(std::string_view start, const std::string& path) {
  constexpr const char* kHint =
      "write it with numpy.save(path, tokens.astype(numpy.uint16)), or uint32 for a vocabulary larger than "
      "65536";
  const NumpyHeader array = parse_numpy_header(start, path);
  if ((array.kind != 'u' && array.kind != 'i') || array.item_bytes > 8 ||
      !std::has_single_bit(array.item_bytes))
    throw Error(Fault::data,
                fmt::format("'{}' has NumPy dtype '{}', but token IDs must be integers", path, array.descr),
                kHint);
  if (array.column_major)
    throw Error(
        Fault::data,
        fmt::format("'{}' stores {} tokens in column-major (Fortran) order", path, array.shape.text()),
        kHint);
  const TokenType type{.bytes = static_cast<int>(array.item_bytes),
                       .is_signed = array.kind == 'i',
                       .big_endian = array.big_endian};
  TokenHeader header{type, array.data_offset, array.shape.count(), 0, {}};
  if (std::ranges::count_if(array.shape.extents(), [](std::int64_t extent) { return extent > 1; }) > 1)
    header.note = fmt::format("the token array of shape {} was flattened row by row", array.shape.text());
  return header;
}

/// Only what people type: UTF-8 without control characters. Token numbers do not look so for long.
bool looks_like_text(std::string_view start) {
  constexpr std::size_t kEnough = 64;
  if (start.size() < kEnough) return false;
  start = start.substr(0, whole_characters(start.substr(0, 4096)));
  for (std::size_t at = 0; at < start.size();) {
    const CodePoint point = code_point_at(start, at);
    const bool space = point.value >= '\t' && point.value <= '\r';
    if (point.bytes == 0 || (point.value < ' ' && !space)) return false;
    at += point.bytes;
  }
  return true;
}

/// The type of raw numbers. Of a token of 32 bits the upper half is 0, or at most 3 where the lower one is
/// thousands; 16-bit tokens at odd places are as large as those at even ones.
TokenHeader raw_header(std::string_view start, const std::string& path) {
  const std::size_t words = start.size() % 4 == 0 ? start.size() / 4 : 0;
  std::uint32_t lower = 0, upper = 0, second = 0;
  for (std::size_t i = 0; i < words; ++i) {
    const std::uint32_t word = little_endian(start, 4 * i);
    lower = std::max(lower, word & 0xffffU);
    upper = std::max(upper, word >> 16);
    if (i % 2 == 1) second = std::max(second, word);
  }
  if (lower == 0 || upper > lower / 256) return {{.bytes = 2}, 0, -1, 0, {}};
  constexpr std::size_t kCertain = 16;
  if (words < kCertain) {
    throw Error(
        Fault::data,
        fmt::format("the {} bytes of '{}' could be either 16-bit or 32-bit tokens", start.size(), path),
        "set dtype to u16 or i32");
  }
  const int bytes = second == 0 ? 8 : 4;
  return {
      {.bytes = bytes, .is_signed = true},
      0,
      -1,
      0,
      fmt::format("read as {}-bit tokens because their high bits are zero or small (set dtype to override)",
                  8 * bytes)};
}

}  // namespace

TokenHeader read_token_header(std::string_view start, const std::string& path, const std::string& dtype) {
  if (start.starts_with(kNumpyMagic)) return numpy_token_header(start, path);
  const std::uint32_t magic = start.size() < 4 ? 0 : little_endian(start, 0);
  if (magic == kGpt2 || magic == kLlama3) return llm_c_header(start, path);
  if (dtype != "auto") {
    return {{.bytes = std::stoi(dtype.substr(1)) / 8, .is_signed = dtype.front() == 'i'}, 0, -1, 0, {}};
  }
  if (const FileKind kind = kind_of(start); !kind.name.empty()) {
    throw Error(Fault::data, fmt::format("'{}' is {}, not a token file", path, kind.name),
                std::string(kind.hint));
  }
  if (looks_like_text(start)) {
    throw Error(Fault::data, fmt::format("'{}' looks like text, not token IDs", path),
                "use `lockstep data import text`, or set dtype if the file does contain token IDs");
  }
  return raw_header(start, path);
}

}  // namespace lockstep::data
