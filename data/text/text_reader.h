// The text of many files as one, in UTF-8 and in blocks: what the text importer reads.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "data/hdf5/file_notes.h"
#include "data/io/text_file.h"
#include "data/text/json_documents.h"

namespace lockstep::data {

/// How the text is taken from its files.
struct TextForm {
  std::string encoding = "auto";  ///< see TextFile
  bool unify_line_ends = true;    ///< "\r\n" and "\r" become "\n"
  bool any_bytes = false;         ///< a file counts as text only when it has a byte-order mark and fits it
  std::string format = "plain";   ///< or "jsonl", or "auto" to decide for each file
  std::vector<std::string> text_keys;  ///< see JsonDocuments
  std::string document_separator;      ///< see JsonDocuments
};

/// What was done to the text on its way, to be told.
struct TextChanges {
  FileNotes files;
  std::uint64_t line_ends = 0;    ///< with "\r"
  std::uint64_t inner_marks = 0;  ///< byte-order marks within the text, which stay
};

class TextReader {
 public:
  /// Files are joined in this order; a character may be cut where one ends and the next begins.
  TextReader(std::vector<std::string> paths, TextForm form);

  /// Appends whole characters of the text; false when there are no more. Throws Fault::data as TextFile does,
  /// and naming file, byte and line that are not UTF-8.
  [[nodiscard]] bool read(std::string& text);
  /// Of what was read so far.
  [[nodiscard]] const TextChanges& changes() const noexcept { return changes_; }

 private:
  [[nodiscard]] bool next_file();
  [[nodiscard]] bool read_file(std::string& text);
  [[nodiscard]] bool pull(std::string& text);
  void check(std::string_view text, std::size_t from, std::size_t end) const;

  std::vector<std::string> paths_;
  TextForm form_;
  std::size_t opened_ = 0;
  std::optional<TextFile> file_;
  std::optional<JsonDocuments> documents_;  ///< set while a file of JSON records is read
  std::uint64_t lines_ = 0;                 ///< ended in this file so far
  std::string carried_;                     ///< the start of a character or of a line end, to be completed
  TextChanges changes_;
};

}  // namespace lockstep::data
