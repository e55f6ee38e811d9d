#include "data/text/json_documents.h"

#include <algorithm>
#include <charconv>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "data/io/bytes_file.h"
#include "data/io/utf8.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::string_view kJsonSpace = " \t\r\n";
constexpr std::size_t kEscapeBytes = 6;  ///< a backslash, "u" and four digits
constexpr unsigned kHighSurrogates = 0xd800, kLowSurrogates = 0xdc00;

bool starts_with_surrogate(std::string_view text, unsigned range) {
  if (text.size() < kEscapeBytes || !text.starts_with("\\u")) return false;
  unsigned unit = 0;
  std::from_chars(text.data() + 2, text.data() + kEscapeBytes, unit, 16);
  return (unit & 0xfc00U) == range;
}

/// Replaces what Python's json module writes beyond the standard: NaN and Infinity become null, and unpaired
/// surrogates become U+FFFD.
std::string standard_json(std::string_view rest) {
  std::string result;
  for (bool in_string = false; !rest.empty();) {
    std::string_view token = rest.substr(0, rest.front() == '\\' ? 2 : 1);
    std::string_view replacement;
    const bool high = starts_with_surrogate(rest, kHighSurrogates);
    if (high && starts_with_surrogate(rest.substr(kEscapeBytes), kLowSurrogates)) {
      token = rest.substr(0, 2 * kEscapeBytes);
    } else if (high || starts_with_surrogate(rest, kLowSurrogates)) {
      token = rest.substr(0, kEscapeBytes);
      replacement = "\\ufffd";
    }
    for (const std::string_view constant : {"NaN", "Infinity", "-Infinity"}) {
      if (in_string || !rest.starts_with(constant)) continue;
      token = constant;
      replacement = "null";
    }
    if (token == "\"") in_string = !in_string;
    result += replacement.empty() ? token : replacement;
    rest.remove_prefix(token.size());
  }
  return result;
}

nlohmann::json parse_record(std::string_view text) {
  nlohmann::json record = parse_json(text);
  if (record.is_discarded()) record = parse_json(standard_json(text));
  return record;
}

const nlohmann::json* find_nested(const nlohmann::json& object, const std::string& key) {
  if (const auto found = object.find(key); found != object.end()) return &*found;
  const std::size_t dot = key.find('.');
  const auto parent = object.find(key.substr(0, dot));
  return parent == object.end() ? nullptr : find_nested(*parent, key.substr(dot + 1));
}

std::string default_text_key(const nlohmann::json& record) {
  if (record.size() == 1) return record.begin().key();
  return !record.contains("text") && record.contains("content") ? "content" : "text";
}

std::string record_keys(const nlohmann::json& record) {
  std::string keys;
  for (const auto& item : record.items()) keys += (keys.empty() ? "" : ", ") + item.key();
  return excerpt(keys);
}

/// The length of the object that `text` starts with; npos if its braces are not closed.
std::size_t json_object_length(std::string_view text) {
  bool in_string = false;
  for (std::size_t i = 0, depth = 0; i < text.size(); i += text[i] == '\\' ? 2U : 1U) {
    if (text[i] == '"') in_string = !in_string;
    if (in_string) continue;
    if (text[i] == '{') ++depth;
    if (text[i] == '}' && --depth == 0) return i + 1;
  }
  return std::string_view::npos;
}

std::string_view without_leading(std::string_view text, std::string_view characters) {
  return text.substr(std::min(text.find_first_not_of(characters), text.size()));
}

}  // namespace

JsonContent detect_json(const std::string& path, std::string_view start) {
  const std::string name = without_compression_suffix(to_lower_ascii(path));
  if (name.ends_with(".jsonl") || name.ends_with(".ndjson")) return JsonContent::records;
  start = without_leading(start, "[ \t\r\n");
  if (!start.starts_with('{')) return JsonContent::none;
  const auto records_if = [&](bool found) {
    return found || name.ends_with(".json") ? JsonContent::records : JsonContent::none;
  };
  const std::size_t length = json_object_length(start);
  // The first record may be longer than `start`.
  if (length == std::string_view::npos)
    return records_if(start.starts_with("{\"") && start.find('\n') == std::string_view::npos);
  const nlohmann::json first = parse_record(start.substr(0, length));
  const std::string_view rest = without_leading(start.substr(length), ",] \t\r\n");
  if (!rest.empty()) return records_if(first.is_object() && rest.starts_with('{'));
  if (!first.is_object()) return records_if(false);
  return first.contains("text") || first.contains("content") ? JsonContent::records
                                                             : JsonContent::other_object;
}

JsonDocuments::JsonDocuments(std::string path, std::vector<std::string> keys, std::string separator)
    : path_(std::move(path)), keys_(std::move(keys)), separator_(std::move(separator)) {}

void JsonDocuments::fail(const std::string& reason) const {
  throw Error(Fault::data, fmt::format("'{}', line {}: {}", path_, record_line_, reason),
              "repair or remove the record; --format plain imports the file as ordinary text");
}

void JsonDocuments::skip_between_records(char c) {
  // Concatenated files can contain byte-order marks.
  if (kJsonSpace.find(c) != std::string_view::npos || kUtf8Mark.find(c) != std::string_view::npos || c == ',')
    return;
  if (c != (in_array_ ? ']' : '[')) fail("expected a JSON object");
  in_array_ = !in_array_;
}

void JsonDocuments::feed(std::string_view block, std::string& text) {
  for (const char c : block) {
    if (depth_ == 0) record_line_ = line_;
    if (c == '\n') ++line_;
    if (depth_ == 0 && c != '{') {
      skip_between_records(c);
      continue;
    }
    record_ += c;
    if (in_string_) {
      if (c == '\n') fail("a JSON string is not closed");
      in_string_ = escaped_ || c != '"';
      escaped_ = !escaped_ && c == '\\';
      continue;
    }
    in_string_ = c == '"';
    if (c == '{') ++depth_;
    if (c == '}') --depth_;
    if (depth_ == 0) append_document(text);
  }
  if (record_.size() > kMaxJsonBytes)
    fail(fmt::format("the JSON record does not end within {} bytes", kMaxJsonBytes));
}

void JsonDocuments::append_document(std::string& text) {
  const nlohmann::json record = parse_record(record_);
  if (!record.is_object())
    fail(json_within_limits(record_) ? "the record is not valid JSON in UTF-8"
                                     : "the JSON record is too large or too deeply nested");
  record_.clear();
  if (keys_.empty()) keys_ = {default_text_key(record)};
  const std::size_t start = text.size();
  for (const std::string& key : keys_) {
    const nlohmann::json* const value = find_nested(record, key);
    if (value == nullptr || !(value->is_string() || value->is_null())) {
      throw Error(Fault::data,
                  fmt::format("'{}', line {}: the JSON record has no string '{}'; its keys are: {}", path_,
                              record_line_, excerpt(key), record_keys(record)),
                  "select the text with --text-key; --format plain imports the file as ordinary text");
    }
    if (value->is_null() || value->get_ref<const std::string&>().empty()) continue;
    if (text.size() > start) text += '\n';
    text += value->get_ref<const std::string&>();
  }
  if (text.size() == start) {
    skipped_empty_ = true;
  } else if (!text.ends_with(separator_)) {
    text += separator_;
  }
}

std::vector<std::string> JsonDocuments::finish() const {
  if (depth_ > 0 || in_array_) fail("the file ends inside a JSON value");
  if (keys_.empty()) return {"contains no JSON records"};
  std::vector<std::string> notes{
      fmt::format("read as JSON records with the text in '{}' (--text-key selects another key)",
                  fmt::join(keys_, "', '"))};
  if (skipped_empty_) notes.emplace_back("records with empty or null text were skipped");
  return notes;
}

}  // namespace lockstep::data
