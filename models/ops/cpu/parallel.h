// Own loops on the library threads of the compute stream. Work is cut into fixed ranges by its size alone, so
// results do not depend on how many threads run them.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>

namespace lockstep::models::cpu {

/// Calls body(i) for every i in [0, count), on up to `threads` threads.
template <class Body>
void parallel_for(int threads, std::int64_t count, const Body& body) {
  if (threads <= 1 || count <= 1) {
    for (std::int64_t i = 0; i < count; ++i) body(i);
    return;
  }
#pragma omp parallel for schedule(static) num_threads(threads)
  for (std::int64_t i = 0; i < count; ++i) body(i);
}

/// Calls body(i, thread) for every i in [0, count), with thread < threads to select private scratch. Threads
/// take consecutive tasks in shrinking batches, so they finish together even if tasks or cores differ in
/// speed.
template <class Body>
void parallel_tasks(int threads, std::int64_t count, const Body& body) {
  std::atomic<std::int64_t> next = 0;
  parallel_for(threads, std::min<std::int64_t>(threads, count), [&](std::int64_t thread) {
    while (true) {
      const std::int64_t batch = std::max<std::int64_t>((count - next.load()) / 4 / threads, 1);
      const std::int64_t first = next.fetch_add(batch);
      if (first >= count) return;
      for (std::int64_t i = first; i < std::min(first + batch, count); ++i) body(i, thread);
    }
  });
}

/// A cut of [0, count) into `pieces` ranges of `length` (the last may be shorter).
struct Cut {
  std::int64_t count, length, pieces;
  [[nodiscard]] std::int64_t first(std::int64_t piece) const { return piece * length; }
  [[nodiscard]] std::int64_t size(std::int64_t piece) const {
    return std::min(length, count - piece * length);
  }
};
/// Pieces of at least `least` elements, at most `most` of them.
inline Cut cut(std::int64_t count, std::int64_t least, std::int64_t most = 64) {
  const std::int64_t length = std::max({least, (count + most - 1) / most, std::int64_t{1}});
  return {count, length, (count + length - 1) / length};
}

}  // namespace lockstep::models::cpu
