// Streams the concatenation of several files as UTF-8 blocks for the text importer.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "data/hdf5/file_notes.h"
#include "data/io/text_file.h"
#include "data/text/json_documents.h"

namespace lockstep::data {

/// Options for decoding text files.
struct TextFormat {
  std::string encoding = "auto";       ///< see TextFile
  bool unify_line_ends = true;         ///< "\r\n" and "\r" become "\n"
  bool any_bytes = false;              ///< decode only files that have a byte-order mark and match it
  std::string format = "plain";        ///< or "jsonl", or "auto" to decide for each file
  std::vector<std::string> text_keys;  ///< see JsonDocuments
  std::string document_separator;      ///< see JsonDocuments
};

/// Conversions applied while reading, for the import notes.
struct TextChanges {
  FileNotes files;
  std::uint64_t line_ends = 0;    ///< line endings that contain "\r"
  std::uint64_t inner_marks = 0;  ///< byte-order marks inside the text, which are kept
};

class TextReader {
 public:
  /// Files are concatenated in this order; a multi-byte character may span two files.
  TextReader(std::vector<std::string> paths, TextFormat form);

  /// Appends complete characters; false at the end. Throws Fault::data like TextFile, and, with file, byte
  /// offset and line, for invalid UTF-8.
  [[nodiscard]] bool read(std::string& text);
  /// Conversions applied so far.
  [[nodiscard]] const TextChanges& changes() const noexcept { return changes_; }

 private:
  [[nodiscard]] bool next_file();
  [[nodiscard]] bool read_file(std::string& text);
  [[nodiscard]] bool pull(std::string& text);
  void check(std::string_view text, std::size_t from, std::size_t end) const;

  std::vector<std::string> paths_;
  TextFormat form_;
  std::size_t opened_ = 0;
  std::optional<TextFile> file_;
  std::optional<JsonDocuments> documents_;  ///< set while a file of JSON records is read
  std::uint64_t lines_ = 0;                 ///< complete lines read from this file
  std::string carried_;                     ///< incomplete character or line ending from the last block
  TextChanges changes_;
};

}  // namespace lockstep::data
