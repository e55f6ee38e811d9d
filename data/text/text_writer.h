// Writes a text that is read in blocks as token numbers: one split, or several one behind the other.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "data/hdf5/writer.h"
#include "data/text/text_reader.h"
#include "data/text/tokenizer.h"

namespace lockstep::data {

/// What parts documents in the texts of OpenAI and of many after them.
inline constexpr std::string_view kEndOfText = "<|endoftext|>";

class TextWriter {
 public:
  /// Keeps references to writer and tokenizer.
  TextWriter(SetWriter& writer, const Tokenizer& tokenizer, TextReader reader);

  /// Writes what is left of the text up to byte `end` of the whole as split `split`. The end moves back to
  /// the next place that parts neither a character nor, where it is one token, "<|endoftext|>". Throws
  /// Fault::data as the reader and the tokenizer do, and for a word without an end.
  void write(const std::string& split, std::uint64_t end);
  /// The byte behind what was written.
  [[nodiscard]] std::uint64_t position() const noexcept { return position_; }
  /// How many "<|endoftext|>" became one token each.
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
