// Reads the files of a run directory in bounded time and memory. After a crash of the file system, any of
// them may hold gigabytes of zeros instead of text.
#pragma once

#include <cstddef>
#include <fstream>
#include <functional>
#include <string>

#include "core/system/input_file.h"

namespace lockstep::trainer {

/// A line of metrics.jsonl takes about 200 bytes per gradient bucket.
inline constexpr std::size_t kMaxLineBytes = std::size_t{16} << 20;

struct TextLine {
  std::string text;  ///< without the line break
  /// False for a last line that has no line break, and for a piece of a line longer than kMaxLineBytes.
  bool complete = false;
};

class LineReader {
 public:
  /// Throws like expect_file().
  LineReader(const std::string& path, const InputKind& kind);
  /// Reads the next line, or the next kMaxLineBytes of a longer one. Returns false at the end of the file.
  [[nodiscard]] bool next(TextLine& line);

 private:
  std::ifstream file_;
  std::string block_;
  std::size_t used_ = 0;  ///< bytes of `block_`
};

/// Calls `use` for each line that is shorter than kMaxLineBytes, with the offset of the line that follows.
/// Returns false if `path` is not a readable regular file.
bool for_each_line(const std::string& path, const std::function<void(const TextLine&, std::size_t)>& use);

/// The content of a file; empty unless it is a readable regular file of at most `most_bytes`.
[[nodiscard]] std::string read_small_file(const std::string& path,
                                          std::size_t most_bytes = std::string::npos);

}  // namespace lockstep::trainer
