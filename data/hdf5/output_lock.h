// Lets processes that write the same output, such as the tasks of a job array, take turns. They would
// otherwise write into the same temporary file.
#pragma once

#include <string>

namespace lockstep::data {

/// Waits until no other process holds the lock of `path`. Has no effect if this process already holds it, or
/// if the file system has no locks. The writer reports a directory that is missing or not writable.
class OutputLock {
 public:
  explicit OutputLock(const std::string& path);
  OutputLock(const OutputLock&) = delete;
  OutputLock& operator=(const OutputLock&) = delete;
  ~OutputLock();

 private:
  std::string file_;  ///< empty if an outer lock is responsible for it
  int descriptor_ = -1;
};

}  // namespace lockstep::data
