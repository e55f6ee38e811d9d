// The sequence of microbatches that a loader reads: its shard of every step, or an explicit list.
// A microbatch index is step * Shard::per_step + j; a turn counts microbatches since the last reset.
#pragma once

#include <cstdint>
#include <deque>

#include "core/error.h"
#include "data/sampler.h"

namespace lockstep::data {

class ReadOrder {
 public:
  explicit ReadOrder(const Shard& shard) : shard_(shard) {}

  void seek(std::int64_t step) {
    clear();
    listed_ = false;
    first_step_ = step;
  }
  void clear() {
    listed_ = true;
    list_.clear();
    turn_ = 0;
  }
  void append(std::int64_t first, std::int64_t count) {
    if (!listed_) throw Error(Fault::internal, "microbatches were queued after seek() without clear()");
    for (std::int64_t i = 0; i < count; ++i) list_.push_back(first + i);
  }

  /// Whether the microbatch `ahead` calls of take() from now is known.
  [[nodiscard]] bool has(std::int64_t ahead = 0) const noexcept {
    return !listed_ || ahead < std::ssize(list_);
  }
  /// The next microbatch index. Requires has().
  [[nodiscard]] std::int64_t take() {
    const std::int64_t turn = turn_++;
    if (!listed_)
      return (first_step_ + turn / shard_.count) * shard_.per_step + shard_.first + turn % shard_.count;
    const std::int64_t index = list_.front();
    list_.pop_front();
    return index;
  }

 private:
  Shard shard_;
  bool listed_ = false;
  std::deque<std::int64_t> list_;
  std::int64_t first_step_ = 0, turn_ = 0;
};

}  // namespace lockstep::data
