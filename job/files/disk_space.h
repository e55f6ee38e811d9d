// Says which file system is full after a save has failed, and warns before that happens.
#pragma once

#include <cstdint>
#include <string>

namespace lockstep::trainer {

/// Returns a text such as "the file system /scratch (lustre), which holds 'out/last.pt', is full: ...", or
/// one about an exceeded quota. The result is empty if there is space. `error` is the errno of the failed
/// write. Libraries often lose the errno, so if it is 0, a small test file is written next to `path`. Call
/// this before the partial file is removed.
[[nodiscard]] std::string full_disk_text(const std::string& path, int error = 0);

/// Returns ENOSPC or EDQUOT if `message` contains the system's text for that error, and otherwise 0.
[[nodiscard]] int disk_error_in(const std::string& message);

/// Predicts from one save whether the next ones fit. It sees the free space, which reflects project quotas,
/// and the user's and the group's quota where the kernel reports them.
class DiskForecast {
 public:
  /// Returns a warning if later saves may not fit, and otherwise an empty string. Call it after `bytes` were
  /// saved to `path`. Each warning is returned only once.
  [[nodiscard]] std::string after_save(const std::string& path, std::int64_t bytes);

 private:
  std::int64_t free_bytes_ = -1;  ///< the free space after the previous save
  int warnings_ = 0;
};

}  // namespace lockstep::trainer
