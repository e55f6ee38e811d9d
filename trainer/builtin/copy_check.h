// Compares the hosts' copies of data files in full, on a thread of its own. The hashes are kept in the user's
// cache, and a file is read again only if its inode, size or times have changed.
#pragma once

#include <atomic>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "core/system/watchdog.h"

namespace lockstep::trainer {

class CopyCheck {
 public:
  struct Copy {
    std::string name;  ///< the same on all hosts
    std::string path;
  };
  /// Starts to hash the copies that this rank reads for its host, which may be none.
  explicit CopyCheck(std::vector<Copy> own);

  /// Collective; does not wait. Returns whether all ranks have finished. Throws Fault::data on all ranks if
  /// two copies with one name differ.
  [[nodiscard]] bool finished(comm::Control& control);

 private:
  void hash_copies(Watchdog& self);

  std::vector<Copy> own_;
  std::vector<std::string> hashes_;  ///< belongs to the thread until `is_hashed_`
  std::atomic<bool> is_hashed_{false};
  bool is_compared_ = false;
  Watchdog thread_;
};

}  // namespace lockstep::trainer
