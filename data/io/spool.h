// Bytes that are appended and then read back. Up to a limit they stay in memory, and beyond it they move to
// an unlinked temporary file, so memory does not grow with them.
#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <vector>

namespace lockstep::data {

class Spool {
 public:
  /// The temporary file is created in `directory` when it is needed; empty: in TMPDIR.
  explicit Spool(std::string directory = {}, std::size_t memory_bytes = std::size_t{4} << 20);
  Spool(const Spool&) = delete;
  Spool& operator=(const Spool&) = delete;
  ~Spool();

  /// Throws Fault::data if the temporary file cannot be written.
  void append(std::span<const std::byte> bytes);
  /// Reads bytes that were appended. Thread-safe while nothing is appended.
  void read(std::size_t offset, std::span<std::byte> into) const;
  [[nodiscard]] std::size_t size() const noexcept { return spilled_ + tail_.size(); }

 private:
  void spill(std::span<const std::byte> bytes);
  [[noreturn]] void fail() const;

  std::string directory_;
  std::size_t memory_bytes_;
  std::size_t spilled_ = 0;      ///< bytes in the file
  std::vector<std::byte> tail_;  ///< those that follow them
  int descriptor_ = -1;
};

/// The nearest existing directory above an output file. Its file system has room for temporary copies of
/// data.
[[nodiscard]] std::string existing_directory_of(const std::string& output);

}  // namespace lockstep::data
