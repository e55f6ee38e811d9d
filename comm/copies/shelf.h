// The slots of one source, on that source or on one of its keepers. All holders see the same headers in the
// same rounds, so their shelves stay equal without further messages.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <vector>

namespace lockstep::comm::copies {

/// Memory that the codec reaches. Only the script's thread may release it.
struct Block {
  std::shared_ptr<std::uint8_t> data = {};
  bool is_on_gpu = false;
};

struct Slot {
  std::int64_t number = 0, size = 0;
  std::int64_t first_round = 0, last_round = 0;  ///< of its use
  Block block = {};                              ///< empty until the script's thread has provided it
  bool is_filled = false;
};

class Shelf {
 public:
  /// Returns the slot with this number, which is new if there was none.
  Slot& use(std::int64_t number, std::int64_t size, std::int64_t round);
  /// Removes and returns the slots that are long unused, and then the newest until the rest fits in `room`.
  [[nodiscard]] std::vector<Slot> end_round(std::int64_t round, std::int64_t room);
  [[nodiscard]] std::int64_t bytes() const { return bytes_; }
  [[nodiscard]] std::map<std::int64_t, Slot>& slots() { return slots_; }

  static constexpr std::int64_t kUnusedRounds = 64;

 private:
  std::map<std::int64_t, Slot> slots_;  ///< by number
  std::int64_t bytes_ = 0;
};

}  // namespace lockstep::comm::copies
