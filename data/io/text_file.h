// One file of text, decoded to UTF-8 block by block. A byte-order mark tells the encoding and is no part of
// the text, whatever the settings say (as browsers do: https://encoding.spec.whatwg.org/#decode).
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "data/io/bytes_file.h"

namespace lockstep::data {

class TextFile {
 public:
  /// `encoding` is "auto" (the mark, UTF-16 that shows by its zeros, else UTF-8), "binary" (any bytes, a mark
  /// included) or a name that iconv knows. Throws Fault::data as ByteStream does and for formats that are no
  /// text, Fault::config for an unknown encoding.
  TextFile(const std::string& path, const std::string& encoding);
  TextFile(TextFile&&) noexcept;
  TextFile& operator=(TextFile&&) noexcept;
  ~TextFile();

  /// Appends the next part of the text; false at the end. Bytes of UTF-8 come as they are, unchecked. Throws
  /// Fault::data naming position and byte when they are not of the encoding.
  [[nodiscard]] bool read(std::string& text);

  [[nodiscard]] const std::string& path() const noexcept { return stream_.path(); }
  /// "UTF-8", "binary", "UTF-16LE", ...
  [[nodiscard]] const std::string& encoding() const noexcept { return encoding_; }
  /// The file starts with a byte-order mark, which was left out.
  [[nodiscard]] bool marked() const noexcept { return marked_; }
  /// The encoding was told by zeros alone.
  [[nodiscard]] bool guessed() const noexcept { return guessed_; }
  /// How many bytes of the unpacked file were decoded.
  [[nodiscard]] std::uint64_t position() const noexcept { return position_; }

  /// What decodes other encodings.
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

/// The text that a few bytes of another encoding stand for; empty when they are none of it.
[[nodiscard]] std::string decoded(std::string_view bytes, const std::string& encoding);

}  // namespace lockstep::data
