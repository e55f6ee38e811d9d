// Tokenizes streamed text and writes the token IDs as one or more consecutive splits.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "data/hdf5/writer.h"
#include "data/text/text_reader.h"
#include "data/text/tokenizer.h"

namespace lockstep::data {

class TextWriter {
 public:
  /// Keeps references to writer and tokenizer.
  TextWriter(SetWriter& writer, const Tokenizer& tokenizer, TextReader reader);

  /// Writes the remaining text up to absolute byte offset `end` as `split`. The end moves back to avoid
  /// splitting a character, or "<|endoftext|>" if that is a special token. Throws Fault::data like the reader
  /// and the tokenizer, and if a word exceeds the length limit.
  void write(const std::string& split, std::uint64_t end);
  /// Offset of the first byte not yet written.
  [[nodiscard]] std::uint64_t position() const noexcept { return position_; }
  /// Number of "<|endoftext|>" special tokens written.
  [[nodiscard]] std::int64_t documents() const noexcept { return documents_; }

 private:
  [[nodiscard]] std::size_t cut(std::size_t at) const;
  void encode(std::size_t size, bool last);

  SetWriter& writer_;
  const Tokenizer& tokenizer_;
  TextReader reader_;
  bool narrow_;         ///< the vocabulary fits 16 bits
  std::string buffer_;  ///< read but not written
  std::uint64_t position_ = 0;
  std::int64_t documents_ = 0;
  std::vector<std::int32_t> tokens_;
  std::vector<std::uint16_t> halves_;
};

}  // namespace lockstep::data
