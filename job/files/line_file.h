// An append-only text file that never has a partial line. On a full disk, lines are buffered until they fit.
#pragma once

#include <functional>
#include <string>
#include <string_view>

namespace lockstep::trainer {

class LineFile {
 public:
  LineFile() = default;
  LineFile(const LineFile&) = delete;
  LineFile& operator=(const LineFile&) = delete;
  ~LineFile();

  /// The first put() creates the file if it does not exist.
  void open(const std::string& path) { path_ = path; }
  [[nodiscard]] bool is_open() const { return !path_.empty(); }

  /// Writes the buffered lines and this one. Returns the error message, or an empty string on success. After
  /// an error, up to 64 MiB of lines stay buffered for the next call.
  [[nodiscard]] std::string put(std::string_view line);

 private:
  std::string path_;
  std::string waiting_;
  int descriptor_ = -1;
};

/// Atomically replaces the file at `path`: a killed process leaves either the old or the new content. On
/// a full disk it truncates the file instead. Returns false if that fails too.
bool replace_text(const std::string& path, const std::string& text);

/// Overwrites a small existing file within the disk blocks that it has, which needs no free space or quota on
/// most file systems. `text_for` gets the available bytes; its result is padded with spaces. Returns false if
/// that is too long or cannot be written.
[[nodiscard]] bool overwrite_in_place(const std::string& path,
                                      const std::function<std::string(std::size_t)>& text_for);

}  // namespace lockstep::trainer
