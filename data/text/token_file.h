// Files of token numbers as language-model projects leave them, read in blocks: raw numbers (nanoGPT),
// llm.c's and modded-nanogpt's header before them, and arrays of NumPy (build-nanogpt).
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "data/io/bytes_file.h"

namespace lockstep::data {

/// How a number lies in a file.
struct TokenType {
  int bytes = 0;  ///< 1, 2, 4 or 8
  bool is_signed = false;
  bool big_endian = false;
};

/// What the first bytes of a file say.
struct TokenHeader {
  TokenType type;
  std::size_t bytes = 0;     ///< before the first token
  std::int64_t tokens = -1;  ///< announced; -1: as many as there are
  std::int64_t classes = 0;  ///< size of the vocabulary; 0: not said
  std::string note;          ///< what the owner should know of how the file is read
};

/// Reads a header, or tells the type of raw numbers when `dtype` is "auto" (else it is "u8", "u16", "u32",
/// "i32" or "i64"). Throws Fault::data naming `path` for headers that are damaged or of no token file, and
/// where raw numbers can be read in two ways.
[[nodiscard]] TokenHeader read_token_header(std::string_view start, const std::string& path,
                                            const std::string& dtype);

class TokenFile {
 public:
  /// Throws Fault::data as ByteStream and read_token_header() do, and when a stored file is shorter or longer
  /// than its header says.
  TokenFile(const std::string& path, const std::string& dtype);
  [[nodiscard]] const TokenHeader& header() const noexcept { return header_; }
  /// The next tokens, none at the end. Throws Fault::data when the file ends too soon or inside a token, or
  /// goes on behind the last.
  [[nodiscard]] std::vector<std::int64_t> next();

 private:
  [[noreturn]] void refuse_size(std::uint64_t bytes) const;
  ByteStream stream_;
  std::vector<std::byte> block_;  ///< read, not given out
  TokenHeader header_;
  std::uint64_t given_ = 0;  ///< tokens so far
};

}  // namespace lockstep::data
