// How a source finds the slot that has an earlier version of its part. The memory of a gather is often a new
// buffer, so it goes by the contents. A wrong choice costs only bytes.
//
// Contents get a slot once they recur in a later step, as weights do, but not logits, activations or the
// gathers of a checkpoint. Until then they are a *ghost*, as in the cache policy 2Q: only their sketch is
// kept.
#pragma once

#include <array>
#include <cstdint>
#include <vector>

#include "comm/copies/piece_job.h"

namespace lockstep::comm::copies {

/// What a source knows of one version of a part.
struct Sighting {
  std::int64_t size = 0;
  std::uint64_t checksum = 0;
  std::array<std::uint16_t, kSketch> sketch = {};
  std::int64_t step = 0;
  std::int64_t event = 0;  ///< changes at the end of a step, and at the start and the end of a backward pass
};

class SlotChoice {
 public:
  /// Returns the slot for this part, which may be a new one if the part fits in `room`, or else kNoSlot.
  [[nodiscard]] std::int64_t choose(const Sighting& part, std::int64_t room);
  void forget(std::int64_t slot);
  /// Returns whether a recurring part has ever found no room.
  [[nodiscard]] bool lacks_room() const { return lacks_room_; }

  static constexpr std::int64_t kGhostSteps = 8;  ///< a ghost is forgotten after these
  static constexpr std::size_t kMostGhosts = 4096;

 private:
  struct Entry {
    Sighting last;
    std::int64_t slot = kNoSlot;
  };
  /// Returns the entry with the same or the most similar contents, or the end.
  [[nodiscard]] std::vector<Entry>::iterator find(const Sighting& part);
  void drop_old_ghosts(std::int64_t step);

  std::vector<Entry> entries_;  ///< the least recently seen first
  std::int64_t slots_ = 0;      ///< how many have been numbered
  bool lacks_room_ = false;
};

}  // namespace lockstep::comm::copies
