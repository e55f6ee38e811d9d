// A file that any number of threads read at offsets. It stays open while the process has descriptors to
// spare, and is else opened for each read: data sets may have more files than a process may open.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include <sys/types.h>

namespace lockstep::data {

class OffsetFile {
 public:
  /// Opens it. A failure is told by read().
  explicit OffsetFile(std::string path);
  OffsetFile(const OffsetFile&) = delete;
  OffsetFile& operator=(const OffsetFile&) = delete;
  ~OffsetFile();

  /// Fills `into` with the bytes from `at` on. Returns why that failed; empty: it did not.
  [[nodiscard]] std::string read(std::int64_t at, std::span<std::byte> into) const;

 private:
  [[nodiscard]] int open() const;
  std::string path_;
  int descriptor_ = -1;
  bool kept_ = false;
  dev_t device_ = 0;  ///< with inode_: tells it from another file that took its name
  ino_t inode_ = 0;
};

}  // namespace lockstep::data
