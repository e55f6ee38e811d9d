#include "data/text/text_reader.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/utf8.h"

namespace lockstep::data {
namespace {

/// The file has a byte-order mark and is text of that encoding to its end.
bool is_marked_text(const std::string& path) {
  try {
    if (!TextFile(path, "auto").marked()) return false;
    TextReader reader({path}, {.encoding = "auto", .unify_line_ends = false});
    std::string text;
    while (reader.read(text)) text.clear();
    return true;
  } catch (const Error&) {
    return false;
  }
}

/// The first block of a file, or as much of it as can be decoded. Throws for known binary formats.
std::string first_text_block(const std::string& path, const std::string& encoding) {
  TextFile file(path, encoding);
  std::string start;
  try {
    (void)file.read(start);
  } catch (const Error&) {
    // Reported when the file is read, unless it is read as raw bytes.
  }
  return start;
}

/// Where the first byte that is not UTF-8 stands, at or behind `from`; the size of the text when there is
/// none.
std::size_t first_foreign(std::string_view text, std::size_t from) {
  while (from < text.size()) {
    const std::size_t bytes =
        static_cast<unsigned char>(text[from]) < 0x80 ? 1 : code_point_at(text, from).bytes;
    if (bytes == 0) return from;
    from += bytes;
  }
  return from;
}

std::uint64_t count(std::string_view text, std::string_view part, std::size_t from) {
  std::uint64_t found = 0;
  for (auto at = text.find(part, from); at != std::string_view::npos; at = text.find(part, at + part.size()))
    ++found;
  return found;
}

/// What stands around text[at], as if it were Western Windows text: the usual reason, for the reader to
/// judge.
std::string western(std::string_view text, std::size_t at) {
  constexpr std::size_t kAround = 20;
  const std::size_t from = std::max(text.rfind('\n', at) + 1, at - std::min(at, kAround));
  const std::size_t to = std::min({text.find_first_of("\r\n", at), at + kAround, text.size()});
  const std::string line = decoded(text.substr(from, to - from), "WINDOWS-1252");
  const bool signs = std::ranges::any_of(line, [](char c) { return static_cast<unsigned char>(c) < ' '; });
  return line.empty() || signs ? "" : fmt::format("; as windows-1252 it reads '{}'", line);
}

}  // namespace

TextReader::TextReader(std::vector<std::string> paths, TextFormat form)
    : paths_(std::move(paths)), form_(std::move(form)) {}

bool TextReader::next_file() {
  if (opened_ == paths_.size()) return false;
  const std::string& path = paths_[opened_++];
  const bool inspect = form_.encoding != "binary" && (form_.any_bytes || form_.format == "auto");
  const std::string start = inspect ? first_text_block(path, form_.encoding) : "";
  const JsonContent json = form_.format == "auto" ? detect_json(path, start) : JsonContent::none;
  if (form_.format == "jsonl" || json == JsonContent::records ||
      (json == JsonContent::other_object && !form_.text_keys.empty())) {
    documents_.emplace(path, form_.text_keys, form_.document_separator);
  } else if (json == JsonContent::other_object) {
    changes_.files.add("is a single JSON object and is read as plain text (--text-key selects a value)",
                       path);
  } else if (start.find('\0') != std::string::npos) {
    changes_.files.add("contains NUL bytes and is probably a binary file, not text", path);
  }
  const bool raw = !documents_ && form_.any_bytes && form_.encoding == "auto" && !is_marked_text(path);
  file_.emplace(path, raw ? "binary" : form_.encoding);
  lines_ = 0;
  const bool plain = file_->encoding() == "UTF-8" || file_->encoding() == "binary";
  if (!plain) {
    const char* how = file_->marked()    ? ", detected from its byte-order mark"
                      : file_->guessed() ? ", detected from its NUL bytes"
                                         : "";
    changes_.files.add("decoded from " + file_->encoding() + how, path);
  } else if (file_->marked()) {
    changes_.files.add("its byte-order mark was removed", path);
  }
  return true;
}

void TextReader::check(std::string_view text, std::size_t from, std::size_t end) const {
  const std::size_t bad = first_foreign(text.substr(0, end), from);
  if (bad == end) return;
  const std::uint64_t behind = text.size() - bad;
  throw Error(Fault::data,
              fmt::format("'{}' is not UTF-8 at byte {}, in line {}{}", file_->path(),
                          file_->position() - std::min(file_->position(), behind),
                          lines_ + 1 + count(text.substr(0, bad), "\n", from), western(text, bad)),
              "set encoding to the encoding of the file, such as windows-1252 or utf-16, drop invalid bytes "
              "with `iconv -c -t utf-8`, or use the tokenizer 'bytes', which accepts any input");
}

/// Appends the next part of the current file; false at its end.
bool TextReader::read_file(std::string& text) {
  if (!documents_) return file_->read(text);
  if (std::string block; file_->read(block)) {
    documents_->feed(block, text);
    return true;
  }
  for (const std::string& note : documents_->finish()) changes_.files.add(note, file_->path());
  documents_.reset();
  return false;
}

/// Appends the next part of any file; false at the end of the last, which stays open for messages.
bool TextReader::pull(std::string& text) {
  while (file_ || next_file()) {
    if (read_file(text)) return true;
    if (opened_ == paths_.size()) return false;
    file_.reset();
  }
  return false;
}

bool TextReader::read(std::string& text) {
  const std::size_t from = text.size();
  text += carried_;
  const bool more = pull(text);
  const bool is_text = form_.encoding != "binary" && !(form_.any_bytes && form_.encoding == "auto");
  std::size_t end = text.size();
  if (more) end = std::max(from, whole_characters(text));
  if (more && end > from && text.ends_with('\r')) --end;
  carried_ = text.substr(end);
  if (is_text) check(text, from, end);
  text.resize(end);
  if (is_text) {
    lines_ += count(text, "\n", from);
    changes_.inner_marks += count(text, kUtf8Mark, from);
  }
  if (form_.unify_line_ends) {
    changes_.line_ends += unify_line_ends(text, from);
  } else if (is_text) {
    changes_.line_ends += count(text, "\r", from);
  }
  return more || text.size() > from;
}

}  // namespace lockstep::data
