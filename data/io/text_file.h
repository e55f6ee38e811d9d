// Decodes a text file to UTF-8 in blocks. A byte-order mark (BOM) overrides the configured encoding and is
// removed, as in browsers: https://encoding.spec.whatwg.org/#decode.
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "data/io/bytes_file.h"

namespace lockstep::data {

class TextFile {
 public:
  /// `encoding` is "auto" (the BOM, then UTF-16 detected from NUL bytes, otherwise UTF-8), "binary" (raw
  /// bytes, including a BOM) or an iconv name. Throws Fault::data like ByteStream and for non-text formats,
  /// Fault::config for an unknown encoding.
  TextFile(const std::string& path, const std::string& encoding);
  TextFile(TextFile&&) noexcept;
  TextFile& operator=(TextFile&&) noexcept;
  ~TextFile();

  /// Appends the next block of text; false at the end. UTF-8 input is passed through without validation.
  /// Throws Fault::data, with the offset and byte, for input that is invalid in another encoding.
  [[nodiscard]] bool read(std::string& text);

  [[nodiscard]] const std::string& path() const noexcept { return stream_.path(); }
  /// "UTF-8", "binary", "UTF-16LE", ...
  [[nodiscard]] const std::string& encoding() const noexcept { return encoding_; }
  /// Whether a byte-order mark was removed from the start of the file.
  [[nodiscard]] bool marked() const noexcept { return marked_; }
  /// Whether the encoding was inferred from NUL bytes alone.
  [[nodiscard]] bool guessed() const noexcept { return guessed_; }
  /// Number of bytes decoded, counted after decompression.
  [[nodiscard]] std::uint64_t position() const noexcept { return position_; }

  /// Decoder for encodings other than UTF-8.
  class Converter;

 private:
  void detect(const std::string& encoding);

  ByteStream stream_;
  std::vector<std::byte> block_;  ///< read but not decoded
  std::string encoding_;
  bool marked_ = false, guessed_ = false;
  std::uint64_t position_ = 0;
  std::unique_ptr<Converter> converter_;  ///< none for UTF-8 and binary
};

/// Decodes a short byte string to UTF-8; empty if it is invalid in `encoding`.
[[nodiscard]] std::string decoded(std::string_view bytes, const std::string& encoding);

}  // namespace lockstep::data
