#include "data/text/text_writer.h"

#include <algorithm>
#include <array>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

/// The longest word or run of signs. GPT-2's merges take about 60 bytes of memory for each of its bytes.
constexpr std::size_t kLongestPiece = 16 << 20;

}  // namespace

TextWriter::TextWriter(SetWriter& writer, const Tokenizer& tokenizer, TextReader reader)
    : writer_(writer),
      tokenizer_(tokenizer),
      reader_(std::move(reader)),
      narrow_(tokenizer.vocabulary_size() <= 65536) {}

void TextWriter::write(const std::string& split, std::uint64_t end) {
  writer_.begin_split(split, {{"tokens", narrow_ ? Dtype::u16 : Dtype::i32, Shape{}}});
  // What lies behind the end shows whether it falls into a character or a mark.
  while (position_ + buffer_.size() < end + kEndOfText.size() && reader_.read(buffer_)) {
    if (position_ + buffer_.size() <= end) encode(buffer_.size(), false);
  }
  const std::uint64_t left = end - std::min(end, position_);
  encode(cut(static_cast<std::size_t>(std::min<std::uint64_t>(left, buffer_.size()))), true);
}

std::size_t TextWriter::cut(std::size_t at) const {
  while (at < buffer_.size() && (static_cast<unsigned char>(buffer_[at]) & 0xc0U) == 0x80U) ++at;
  if (tokenizer_.end_of_text() < 0) return at;
  const std::size_t mark = buffer_.find(kEndOfText, at - std::min(at, kEndOfText.size() - 1));
  return mark < at ? mark + kEndOfText.size() : at;
}

void TextWriter::encode(std::size_t size, bool last) {
  tokens_.clear();
  const auto used = tokenizer_.encode_part(std::string_view(buffer_).substr(0, size), last, tokens_);
  if (used == 0 && size > kLongestPiece) {
    throw Error(Fault::data,
                fmt::format("the text has no word boundary for more than {} MiB starting at byte {}",
                            kLongestPiece >> 20, position_),
                "break it into lines, or use the tokenizer 'characters' or 'bytes'");
  }
  buffer_.erase(0, used);
  position_ += used;
  documents_ += std::ranges::count(tokens_, tokenizer_.end_of_text());
  halves_.assign(narrow_ ? tokens_.begin() : tokens_.end(), tokens_.end());
  const std::array<const std::byte*, 1> block{narrow_ ? bytes_of(halves_) : bytes_of(tokens_)};
  writer_.append(static_cast<std::int64_t>(tokens_.size()), block);
}

}  // namespace lockstep::data
