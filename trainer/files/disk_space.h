// Says which file system is full after a save has failed, and warns before that happens.
#pragma once

#include <cstdint>
#include <string>

namespace lockstep::trainer {

/// "the file system /scratch (lustre), which holds 'out/last.pt', is full: ...", or that a quota there is
/// exceeded. Empty if neither is the case. `error` is the errno of the failed write. Libraries often lose it,
/// so with 0 a small file is written next to `path`: call this before the partial file is removed.
[[nodiscard]] std::string full_disk_text(const std::string& path, int error = 0);

/// ENOSPC or EDQUOT if `message` has the system's text for one of them, otherwise 0.
[[nodiscard]] int disk_error_in(const std::string& message);

/// Predicts from one save whether the next ones fit. It sees the free space, which reflects project quotas,
/// and the user's and the group's quota where the kernel reports them.
class DiskForecast {
 public:
  /// Call it after `bytes` were saved to `path`. Returns a warning, or nothing. Each is given only once.
  [[nodiscard]] std::string after_save(const std::string& path, std::int64_t bytes);

 private:
  std::int64_t free_bytes_ = -1;  ///< after the previous save
  int warnings_ = 0;
};

}  // namespace lockstep::trainer
