// Stack traces of this process's threads, without a debugger: each thread records its own in a signal
// handler.
#pragma once

#include <string>
#include <vector>

namespace lockstep::comm {

struct ThreadStack {
  std::string name;                 ///< as debuggers show it: "communication"
  bool waits = false;               ///< it was sleeping when sampled
  std::vector<std::string> frames;  ///< innermost first; empty: the thread did not respond
};

/// Samples all threads, the main thread first. Takes milliseconds, or at most a second if threads do not
/// respond. Must not be called concurrently.
[[nodiscard]] std::vector<ThreadStack> stacks_of_threads();

/// A one-line summary: "main: evaluate < run_train; compute: convolve < forward". Waiting threads are omitted
/// unless all are waiting.
[[nodiscard]] std::string busy_text(const std::vector<ThreadStack>& stacks);

}  // namespace lockstep::comm
