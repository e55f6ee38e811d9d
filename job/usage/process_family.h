// The memory and CPU time of a node's ranks and of their descendants, which are called *workers*.
//
// A forked worker shares its parent's pages until one of them writes, so resident sizes cannot be added. A
// rank is charged with all its anonymous memory, and a worker with what it adds to that. Only a *walk* of the
// page tables shows this, and it takes milliseconds per GiB. Between walks, the changes of the resident sizes
// are added, which misses only the pages that were copied on write.
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "job/usage/usage_record.h"

namespace lockstep::trainer {

struct FamilyReading {
  std::vector<ProcessMemory> processes;
  std::int64_t shared = 0;  ///< the shared memory that the processes have mapped
  std::int64_t spike = 0;   ///< the largest short peak of one process since the last reading
  double cpu_s = 0;         ///< including workers that have ended
  bool has_new_worker = false, has_lost_worker = false, has_lost_rank = false;
};

class ProcessFamily {
 public:
  /// `ranks` maps the process IDs of the node's ranks to their ranks.
  explicit ProcessFamily(const std::map<int, int>& ranks);

  [[nodiscard]] FamilyReading read();
  /// Walks the page tables, which makes the following readings exact again.
  void walk();
  /// Returns the processors on which any rank may run.
  [[nodiscard]] int cores() const;

 private:
  struct Member {
    int rank = 0;
    bool is_worker = false, is_new = true;
    std::int64_t anonymous = 0, shared = 0, resident = 0, peak = 0;  ///< as the kernel last reported them
    std::int64_t anonymous_of_others = 0, shared_of_others = 0;      ///< the parts charged to other processes
  };

  void find_workers();
  [[nodiscard]] bool update(int process, Member& member, FamilyReading& reading);

  std::map<int, Member> members_;
  /// The parent of every process of the machine, so that each is read only once.
  std::map<int, int> parents_;
};

/// Returns the seconds since this process was created, which an exec() does not reset.
[[nodiscard]] double process_age_s();
/// Returns the Unix time at which this process was created.
[[nodiscard]] double process_start_s();

}  // namespace lockstep::trainer
