#include "data/io/text_file.h"

#include <algorithm>
#include <array>
#include <cctype>
#include <cerrno>

#include <iconv.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/file_kind.h"
#include "data/io/utf8.h"

namespace lockstep::data {
namespace {

struct Mark {
  std::string_view bytes;
  const char* encoding;
};

/// UTF-32 stands first: the mark of UTF-16 is the start of its own.
constexpr std::array kMarks{Mark{{"\xff\xfe\0\0", 4}, "UTF-32LE"}, Mark{{"\0\0\xfe\xff", 4}, "UTF-32BE"},
                            Mark{kUtf8Mark, "UTF-8"}, Mark{"\xff\xfe", "UTF-16LE"},
                            Mark{"\xfe\xff", "UTF-16BE"}};

/// iconv's name for the spellings of Python and of people.
std::string iconv_name(const std::string& given) {
  std::string name;
  for (const char c : given)
    name += c == '_' ? '-' : static_cast<char>(std::toupper(static_cast<unsigned char>(c)));
  if (name == "LATIN-1") return "ISO-8859-1";
  if (name == "UTF8" || name == "UTF-8-SIG") return "UTF-8";
  // Without a mark, Windows means little-endian.
  if (name == "UTF-16" || name == "UTF16") return "UTF-16LE";
  if (name == "UTF-32" || name == "UTF32") return "UTF-32LE";
  return name;
}

/// UTF-16 without a mark: spaces, line ends and Latin letters have a zero in every second byte, and only
/// there. UTF-8 text has none at all.
std::string utf16_by_zeros(std::string_view start) {
  std::array<std::size_t, 2> zeros{};
  for (std::size_t i = 0; i < start.size(); ++i) zeros[i % 2] += start[i] == '\0' ? 1 : 0;
  // One character of 50 is a space or a line end in any text that has words.
  if (start.size() < 4 || zeros[0] + zeros[1] < start.size() / 100 + 2) return {};
  if (zeros[0] == 0) return "UTF-16LE";
  return zeros[1] == 0 ? "UTF-16BE" : "";
}

}  // namespace

/// iconv's conversion to UTF-8, closed when it goes out of scope.
class TextFile::Converter {
 public:
  explicit Converter(const std::string& encoding) {
    const bool plain = encoding.find('/') == std::string::npos;  // a slash would add options of iconv
    if (plain && !encoding.empty()) state_ = iconv_open("UTF-8", encoding.c_str());
    if (state_ != kNone) return;
    throw Error(Fault::config, fmt::format("encoding '{}' is not supported by iconv", encoding),
                "set encoding to auto, utf-8, utf-16, windows-1252, latin-1, ...; `iconv --list` prints all "
                "encodings");
  }
  Converter(const Converter&) = delete;
  Converter& operator=(const Converter&) = delete;
  ~Converter() {
    if (state_ != kNone) iconv_close(state_);
  }
  struct Result {
    std::size_t used;  ///< bytes decoded
    bool cut;          ///< the others are the start of a character, not damage
  };
  /// Appends what `bytes` stand for.
  Result convert(std::string_view bytes, std::string& text) {
    char* in = const_cast<char*>(bytes.data());
    std::size_t left = bytes.size();
    int failure = E2BIG;
    while (failure == E2BIG) {
      const std::size_t before = text.size();
      text.resize(before + left + 16);
      char* out = text.data() + before;
      std::size_t room = text.size() - before;
      failure = iconv(state_, &in, &left, &out, &room) == static_cast<std::size_t>(-1) ? errno : 0;
      text.resize(text.size() - room);
    }
    return {bytes.size() - left, failure == EINVAL};
  }

 private:
  inline static const auto kNone = reinterpret_cast<iconv_t>(-1);  // NOLINT(performance-no-int-to-ptr)
  iconv_t state_ = kNone;
};

TextFile::TextFile(const std::string& path, const std::string& encoding) : stream_(path) {
  block_ = stream_.take(kStreamBlock);
  detect(encoding);
  if (encoding_ != "UTF-8" && encoding_ != "binary") converter_ = std::make_unique<Converter>(encoding_);
}
TextFile::TextFile(TextFile&&) noexcept = default;
TextFile& TextFile::operator=(TextFile&&) noexcept = default;
TextFile::~TextFile() = default;

void TextFile::detect(const std::string& encoding) {
  encoding_ = encoding;
  if (encoding == "binary") return;
  const std::string_view start = as_characters(block_);
  if (const FileKind kind = non_text_kind(start); !kind.name.empty()) {
    std::string hint(kind.hint);
    if (const std::size_t at = hint.find("'FILE'"); at != std::string::npos) hint.replace(at + 1, 4, path());
    throw Error(Fault::data, fmt::format("'{}' is {}, not a text file", path(), kind.name), hint);
  }
  for (const auto& [bytes, name] : kMarks) {
    if (!start.starts_with(bytes)) continue;
    encoding_ = name;
    marked_ = true;
    position_ = bytes.size();
    block_.erase(block_.begin(), block_.begin() + static_cast<std::ptrdiff_t>(bytes.size()));
    return;
  }
  if (encoding != "auto") {
    encoding_ = iconv_name(encoding);
    return;
  }
  encoding_ = utf16_by_zeros(start);
  guessed_ = !encoding_.empty();
  if (!guessed_) encoding_ = "UTF-8";
}

bool TextFile::read(std::string& text) {
  if (block_.empty()) block_ = stream_.take(kStreamBlock);
  if (block_.empty()) return false;
  if (!converter_) {
    text += as_characters(block_);
    position_ += block_.size();
    block_.clear();
    return true;
  }
  const auto [used, cut] = converter_->convert(as_characters(block_), text);
  const std::size_t rest = block_.size() - used;
  position_ += used;
  block_.erase(block_.begin(), block_.begin() + static_cast<std::ptrdiff_t>(used));
  if (rest == 0) return true;
  const auto more = cut ? stream_.take(kStreamBlock) : std::vector<std::byte>{};
  block_.insert(block_.end(), more.begin(), more.end());
  if (!more.empty()) return true;
  throw Error(Fault::data,
              fmt::format("'{}' is not {} at byte {}: {}", path(), encoding_, position_,
                          cut ? "the last character is truncated"
                              : fmt::format("invalid byte {:#04x}", std::to_integer<int>(block_.front()))),
              "set encoding to the encoding of the file; the `file` command may identify it");
}

std::string decoded(std::string_view bytes, const std::string& encoding) {
  std::string text;
  TextFile::Converter converter(encoding);
  return converter.convert(bytes, text).used == bytes.size() ? text : std::string();
}

}  // namespace lockstep::data
