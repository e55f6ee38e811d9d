#include "data/io/numpy_array.h"

#include <algorithm>
#include <cstring>
#include <filesystem>
#include <memory>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/input_file.h"
#include "data/elements.h"
#include "data/io/globs.h"
#include "data/io/utf8.h"
#include "data/io/zip_archive.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kLargestNumpyHeader = 1 << 16;  ///< numpy.load accepts 10,000 bytes
constexpr std::string_view kZipMagic = "PK\3\4";

template <class From, class To>
void widen_elements(std::vector<std::byte>& bytes) {
  const std::size_t count = bytes.size() / sizeof(From);
  bytes.resize(count * sizeof(To));
  for (std::size_t i = count; i-- > 0;) {
    From narrow = 0;
    std::memcpy(&narrow, &bytes[i * sizeof(From)], sizeof(From));
    const To wide = narrow;  // NOLINT(bugprone-signed-char-misuse): int8 is a number here
    std::memcpy(&bytes[i * sizeof(To)], &wide, sizeof(To));
  }
}

std::vector<std::byte> to_row_major(const std::vector<std::byte>& stored, const NumpyHeader& header) {
  std::vector<std::byte> result(stored.size());
  const std::size_t item = header.item_bytes;
  for (std::size_t from = 0; from < stored.size() / item; ++from) {
    std::size_t to = 0, rest = from;
    for (const std::int64_t each : header.shape.extents()) {
      const auto extent = static_cast<std::size_t>(each);
      to = to * extent + rest % extent;
      rest /= extent;
    }
    std::memcpy(&result[to * item], &stored[from * item], item);
  }
  return result;
}

/// Calls consume(rows, bytes) for each block. A column-major array is a single block.
template <class Consume>
void each_numpy_block(const NumpyArray& array, const Consume& consume) {
  const NumpyHeader& header = array.header;
  const auto wrong_size = [&](const char* how, const char* hint) {
    return Error(Fault::data,
                 fmt::format("'{}' is {} than its shape {} requires", array.where, how, header.shape.text()),
                 hint);
  };
  ByteStream stream = array.open();
  (void)stream.take(header.data_offset);
  const auto total = static_cast<std::size_t>(header.shape[0]);
  const std::size_t row_bytes = static_cast<std::size_t>(header.shape.count()) / total * header.item_bytes;
  const std::size_t step = header.column_major ? total : std::max<std::size_t>(1, kStreamBlock / row_bytes);
  const std::size_t word = header.kind == 'U' ? 4 : header.kind == 'S' ? 1 : header.item_bytes;
  for (std::size_t first = 0; first < total; first += step) {
    const std::size_t rows = std::min(step, total - first);
    std::vector<std::byte> bytes = stream.take(rows * row_bytes);
    if (bytes.size() < rows * row_bytes) throw wrong_size("shorter", "copy or save the file again");
    for (std::size_t at = 0; header.big_endian && at < bytes.size(); at += word)
      std::ranges::reverse(std::span(bytes).subspan(at, word));
    if (header.column_major) bytes = to_row_major(bytes, header);
    consume(rows, bytes);
  }
  if (!stream.take(1).empty())
    throw wrong_size("longer", "save one array per .npy file, or several with numpy.savez");
}

std::string utf32_to_utf8(std::string_view bytes) {
  std::string text;
  for (std::size_t at = 0; at < bytes.size(); at += 4) {
    std::uint32_t point = 0;
    std::memcpy(&point, &bytes[at], 4);
    append_code_point(text, point > 0x10ffff || (point >= 0xd800 && point < 0xe000) ? 0xfffd : point);
  }
  return text;
}

NumpyArray describe_numpy_array(std::string name, std::function<ByteStream()> open_stream) {
  ByteStream stream = open_stream();
  NumpyHeader header = parse_numpy_header(as_characters(stream.take(kLargestNumpyHeader)), stream.path());
  return {std::move(name), stream.path(), std::move(header), std::move(open_stream)};
}

}  // namespace

std::optional<Dtype> NumpyArray::dtype() const { return dtype_holding(header.kind, header.item_bytes); }

bool NumpyArray::is_text() const {
  return (header.kind == 'U' || header.kind == 'S') && header.shape.rank() > 0 &&
         header.shape.count() == header.shape[0];
}

void NumpyArray::read_rows(const std::function<void(std::int64_t rows, FlatSpan values)>& consume) const {
  const Dtype type = *dtype();
  each_numpy_block(*this, [&](std::size_t rows, std::vector<std::byte>& bytes) {
    const auto count = static_cast<std::int64_t>(bytes.size() / header.item_bytes);
    if (header.kind == 'u' && header.item_bytes == 4) widen_elements<std::uint32_t, std::int64_t>(bytes);
    if (header.kind == 'i' && header.item_bytes == 1) widen_elements<std::int8_t, std::int32_t>(bytes);
    if (header.kind == 'i' && header.item_bytes == 2) widen_elements<std::int16_t, std::int32_t>(bytes);
    consume(static_cast<std::int64_t>(rows), {bytes.data(), count, type});
  });
}

std::vector<std::string> NumpyArray::read_texts() const {
  std::vector<std::string> texts;
  each_numpy_block(*this, [&](std::size_t rows, const std::vector<std::byte>& bytes) {
    for (std::size_t row = 0; row < rows; ++row) {
      const auto item = as_characters(bytes).substr(row * header.item_bytes, header.item_bytes);
      const std::string padded = header.kind == 'U' ? utf32_to_utf8(item) : std::string(item);
      texts.push_back(padded.substr(0, padded.find('\0')));
    }
  });
  return texts;
}

bool is_numpy_file(const std::string& path) {
  const std::string start = file_start(path, 512);  // includes the name of a ZIP archive's first member
  return start.starts_with(kNumpyMagic) ||
         (start.starts_with(kZipMagic) && start.find(".npy") != std::string::npos);
}

std::vector<NumpyArray> list_numpy_arrays(const std::string& path) {
  if (as_characters(ByteStream(path).take(kZipMagic.size())) != kZipMagic)
    return {describe_numpy_array("", [path] { return ByteStream(path); })};
  std::vector<NumpyArray> arrays;
  const ZipArchive archive(path);
  for (const ZipMember& member : archive.members()) {
    if (!member.name.ends_with(".npy") ||
        std::ranges::any_of(std::filesystem::path(member.name), is_system_name))
      continue;
    const std::string name = member.name.substr(0, member.name.rfind('.')), where = path + ":" + name;
    arrays.push_back(describe_numpy_array(name, [&] { return ByteStream(archive.open(member), where); }));
    // Reopening the archive later keeps thousands of shards within the limit on open files.
    arrays.back().open = [path, member, where] { return ByteStream(ZipArchive(path).open(member), where); };
  }
  if (!arrays.empty()) return arrays;
  throw Error(Fault::data, fmt::format("the ZIP archive '{}' contains no NumPy arrays", path),
              "save the arrays with numpy.savez");
}

}  // namespace lockstep::data
