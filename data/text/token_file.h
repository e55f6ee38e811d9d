// Streams pre-tokenized files: raw token IDs (nanoGPT), IDs after a header (llm.c, modded-nanogpt), and NumPy
// arrays (build-nanogpt).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "data/io/bytes_file.h"

namespace lockstep::data {

/// The storage type of a token ID.
struct TokenType {
  int bytes = 0;  ///< 1, 2, 4 or 8
  bool is_signed = false;
  bool big_endian = false;
};

/// The format of a token file, determined from its first bytes.
struct TokenHeader {
  TokenType type;
  std::size_t bytes = 0;     ///< offset of the first token
  std::int64_t tokens = -1;  ///< declared count; -1: read to the end of the file
  std::int64_t classes = 0;  ///< vocabulary size; 0: unknown
  std::string note;          ///< note for the user on how the file is interpreted
};

/// Parses a header, or detects the type of raw IDs if `dtype` is "auto" (otherwise "u8", "u16", "u32", "i32"
/// or "i64"). Throws Fault::data, with `path`, for a corrupt header, another file format, or an ambiguous raw
/// type.
[[nodiscard]] TokenHeader read_token_header(std::string_view start, const std::string& path,
                                            const std::string& dtype);

class TokenFile {
 public:
  /// Throws Fault::data like ByteStream and read_token_header(), and if the size of an uncompressed file does
  /// not match its header.
  TokenFile(const std::string& path, const std::string& dtype);
  [[nodiscard]] const TokenHeader& header() const noexcept { return header_; }
  /// The next block of tokens; empty at the end. Throws Fault::data if the file is truncated or has data
  /// after the last declared token.
  [[nodiscard]] std::vector<std::int64_t> next();

 private:
  [[noreturn]] void throw_size_mismatch(std::uint64_t bytes) const;
  ByteStream stream_;
  std::vector<std::byte> block_;  ///< read but not yet returned
  TokenHeader header_;
  std::uint64_t given_ = 0;  ///< tokens returned so far
};

}  // namespace lockstep::data
