// Extracts documents from JSON Lines, or from a JSON array of objects, while the file is read in blocks.
// A record is one top-level object; its document is the text under the selected keys.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace lockstep::data {

enum class JsonContent : std::uint8_t {
  none,
  records,
  other_object,  ///< a single object without "text" or "content", such as a configuration file
};

/// What a file contains, judging by its name and the first block of its text.
[[nodiscard]] JsonContent detect_json(const std::string& path, std::string_view start);

class JsonDocuments {
 public:
  /// The values of several `keys` are joined by newlines; "a.b" selects a nested key. Without keys, the first
  /// record decides: "text", "content", or its only key. `separator` is appended to every document.
  JsonDocuments(std::string path, std::vector<std::string> keys, std::string separator);

  /// Appends to `text` the documents that end in `block`. Throws Fault::data, naming the line, for invalid
  /// JSON and for a record without the key.
  void feed(std::string_view block, std::string& text);
  /// Returns notes for the user. Throws Fault::data if the file is truncated.
  [[nodiscard]] std::vector<std::string> finish() const;

 private:
  void skip_between_records(char c);
  void append_document(std::string& text);
  [[noreturn]] void fail(const std::string& reason) const;

  std::string path_;
  std::vector<std::string> keys_;
  std::string separator_;
  std::string record_;  ///< the incomplete record
  std::int64_t line_ = 1, record_line_ = 1;
  std::int64_t depth_ = 0;  ///< of braces
  bool in_array_ = false, in_string_ = false, escaped_ = false;
  bool skipped_empty_ = false;
};

}  // namespace lockstep::data
