// Reads files as bytes, either streamed in constant memory or all at once. gzip, bzip2, xz and zstd are
// detected by their magic bytes, not the file name, and decompressed.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::data {

class ZipReader;

/// Read block size: large enough for efficient I/O, small compared with the memory of the process.
inline constexpr std::size_t kStreamBlock = 1 << 20;

/// A file that is read once, sequentially.
class ByteStream {
 public:
  /// `path` may lead into an archive. Throws Fault::data naming the file when it is missing or unreadable.
  explicit ByteStream(const std::string& path);
  /// A member of a ZIP archive; `name` is its path().
  ByteStream(ZipReader member, std::string name);
  ByteStream(ByteStream&&) noexcept;
  ByteStream& operator=(ByteStream&&) noexcept;
  ~ByteStream();

  /// Fills `into` and returns the number of bytes read, which is smaller only at the end of the file. Throws
  /// Fault::data for I/O errors and corrupt compressed data.
  [[nodiscard]] std::size_t read(std::span<std::byte> into);
  /// The next `count` bytes, fewer at the end. Memory grows with the data read, not with `count`.
  [[nodiscard]] std::vector<std::byte> take(std::uint64_t count);
  /// Reads to the end and returns the number of bytes skipped.
  [[nodiscard]] std::uint64_t skip_rest();
  /// Total file size; none for a compressed file, whose size is unknown until it is decompressed.
  [[nodiscard]] std::optional<std::uint64_t> size() const;
  [[nodiscard]] const std::string& path() const noexcept { return path_; }

  /// The underlying file or decompressor.
  class Source;

 private:
  std::string path_;
  std::unique_ptr<Source> source_;
};

/// Reads an entire file. Throws Fault::data, with the path, if it is missing, unreadable, corrupt or larger
/// than `most` bytes.
[[nodiscard]] std::vector<std::byte> read_bytes(const std::string& path, std::uint64_t most = UINT64_MAX);
/// Like read_bytes(), but returns a string.
[[nodiscard]] std::string read_text(const std::string& path, std::uint64_t most = UINT64_MAX);

/// "a.jsonl" for "a.jsonl.gz"; likewise for .bz2, .xz, .zst and .zstd.
[[nodiscard]] std::string without_compression_suffix(const std::string& path);

/// Bytes as text.
[[nodiscard]] inline std::string_view as_characters(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

}  // namespace lockstep::data
