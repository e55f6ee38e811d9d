// The cores available to library threads.
#pragma once

namespace lockstep {

/// Cores that the launcher bound this process to, also after OMP_PROC_BIND has pinned the calling thread.
/// 1 in builds without OpenMP.
[[nodiscard]] int usable_cores();

}  // namespace lockstep
