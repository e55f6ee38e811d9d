#include "data/text/token_file.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

std::int64_t number_at(const std::byte* at, const TokenType& type) {
  std::uint64_t value = 0;
  for (int i = 0; i < type.bytes; ++i) {
    const int place = type.big_endian ? type.bytes - 1 - i : i;
    value |= std::to_integer<std::uint64_t>(at[i]) << (8 * place);
  }
  const int unused = 64 - 8 * type.bytes;
  // Shifted up and down again, the sign fills the upper bits.
  return type.is_signed ? static_cast<std::int64_t>(value << unused) >> unused
                        : static_cast<std::int64_t>(value);
}

}  // namespace

TokenFile::TokenFile(const std::string& path, const std::string& dtype)
    : stream_(path),
      block_(stream_.take(kStreamBlock)),
      header_(read_token_header(as_characters(block_), path, dtype)) {
  block_.erase(block_.begin(), block_.begin() + static_cast<std::ptrdiff_t>(header_.bytes));
  if (header_.tokens < 0 || !stream_.size()) return;
  const std::uint64_t bytes = *stream_.size() - header_.bytes;
  const auto width = static_cast<std::uint64_t>(header_.type.bytes);
  if (bytes % width != 0 || bytes / width != static_cast<std::uint64_t>(header_.tokens))
    throw_size_mismatch(bytes);
}

void TokenFile::throw_size_mismatch(std::uint64_t bytes) const {
  if (header_.tokens < 0) {
    throw Error(Fault::data,
                fmt::format("'{}' has {} bytes, not a multiple of the {}-byte token size", stream_.path(),
                            bytes, header_.type.bytes),
                "check dtype, and that the file is not truncated");
  }
  throw Error(Fault::data,
              fmt::format("'{}' declares {} tokens of {} bytes, but has {} bytes after its header",
                          stream_.path(), header_.tokens, header_.type.bytes, bytes),
              "copy or write the file again");
}

std::vector<std::int64_t> TokenFile::next() {
  const auto width = static_cast<std::size_t>(header_.type.bytes);
  const auto more = stream_.take(kStreamBlock);
  block_.insert(block_.end(), more.begin(), more.end());
  std::vector<std::int64_t> tokens(block_.size() / width);
  for (std::size_t i = 0; i < tokens.size(); ++i)
    tokens[i] = number_at(block_.data() + i * width, header_.type);
  block_.erase(block_.begin(), block_.begin() + static_cast<std::ptrdiff_t>(tokens.size() * width));
  given_ += tokens.size();
  const auto announced = header_.tokens < 0 ? given_ : static_cast<std::uint64_t>(header_.tokens);
  const bool ended = more.empty() && tokens.empty();
  if (given_ > announced || (ended && given_ < announced) || (more.empty() && !block_.empty()))
    throw_size_mismatch(given_ * width + block_.size() + stream_.skip_rest());
  return tokens;
}

}  // namespace lockstep::data
