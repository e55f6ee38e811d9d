// An output is written under a temporary name, and renamed when it is complete. Each writer has a name of its
// own, so concurrent writers need no lock, which some parallel file systems keep within a node.
#pragma once

#include <string>

#include "core/error.h"

namespace lockstep::data {

/// Removes the file if SIGTERM, SIGINT or SIGHUP ends this process. The name must be unique to the process.
void remove_when_interrupted(const std::string& path);

/// Removes the temporary file unless it has been renamed. An earlier file at `path` stays until then.
class PartialFile {
 public:
  explicit PartialFile(std::string path, Fault fault = Fault::data);
  PartialFile(const PartialFile&) = delete;
  PartialFile& operator=(const PartialFile&) = delete;
  ~PartialFile();

  [[nodiscard]] const std::string& temporary_path() const noexcept { return temporary_; }
  /// Flushes the closed file to the disk and renames it. Throws the fault.
  void finish() const;
  /// Throws the fault, naming the output.
  [[noreturn]] void fail(const std::string& reason) const;

 private:
  std::string path_, temporary_;
  Fault fault_;
};

}  // namespace lockstep::data
