// Thread-safe positional reads. The file stays open while the process has spare descriptors and is otherwise
// reopened for each read, because a dataset may have more files than the open file limit.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include <sys/types.h>

namespace lockstep::data {

class OffsetFile {
 public:
  /// Opens the file. A failure is reported by read().
  explicit OffsetFile(std::string path);
  OffsetFile(const OffsetFile&) = delete;
  OffsetFile& operator=(const OffsetFile&) = delete;
  ~OffsetFile();

  /// Fills `into` from offset `at`. Returns an error message, or an empty string on success.
  [[nodiscard]] std::string read(std::int64_t at, std::span<std::byte> into) const;

 private:
  [[nodiscard]] int open() const;
  std::string path_;
  int descriptor_ = -1;
  bool kept_ = false;
  dev_t device_ = 0;  ///< with inode_, detects that the file was replaced
  ino_t inode_ = 0;
};

}  // namespace lockstep::data
