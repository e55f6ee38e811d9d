// Files as bytes, unpacked when they are gzip, xz or zstd (told by their first bytes, not their names): in
// blocks, so that memory does not grow with the file, or whole.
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

/// What readers take at a time: large enough for the disk, small beside the program.
inline constexpr std::size_t kStreamBlock = 1 << 20;

/// A file that is read once from its start to its end.
class ByteStream {
 public:
  /// Throws Fault::data naming the file when it is missing or unreadable.
  explicit ByteStream(const std::string& path);
  /// A member of a ZIP archive; `name` is its path().
  ByteStream(ZipReader member, std::string name);
  ByteStream(ByteStream&&) noexcept;
  ByteStream& operator=(ByteStream&&) noexcept;
  ~ByteStream();

  /// Fills `into` and returns how many bytes it got: fewer than asked for only at the end. Throws Fault::data
  /// when the disk fails or the packed data is damaged.
  [[nodiscard]] std::size_t read(std::span<std::byte> into);
  /// The next `count` bytes, fewer at the end. Memory grows with what is there, not with `count`.
  [[nodiscard]] std::vector<std::byte> take(std::uint64_t count);
  /// Reads to the end and returns how many bytes that were.
  [[nodiscard]] std::uint64_t skip_rest();
  /// Of the whole file; none when it is packed, as only unpacking tells.
  [[nodiscard]] std::optional<std::uint64_t> size() const;
  [[nodiscard]] const std::string& path() const noexcept { return path_; }

  /// Where bytes come from: the file itself, or what unpacks it.
  class Source;

 private:
  std::string path_;
  std::unique_ptr<Source> source_;
};

/// A whole file. Throws Fault::data naming the file: missing, unreadable, damaged, or of more than `most`
/// bytes.
[[nodiscard]] std::vector<std::byte> read_bytes(const std::string& path, std::uint64_t most = UINT64_MAX);
/// The same as text.
[[nodiscard]] std::string read_text(const std::string& path, std::uint64_t most = UINT64_MAX);

/// "a.jsonl" for "a.jsonl.gz"; likewise for .xz, .zst and .zstd.
[[nodiscard]] std::string without_compression_suffix(const std::string& path);

/// Bytes as text.
[[nodiscard]] inline std::string_view as_characters(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

}  // namespace lockstep::data
