// Sends a script's gathered bytes to other nodes as nothing, as a difference or whole, whichever is least.
//
// A call is cut into *pieces*, in which each rank that is a *source* has one *part*. A source keeps a copy of
// a recurring part in a numbered *slot*, and so does one rank of each other node, its *keeper* there. The
// source sends its keepers a *message*: a Header, and the code of the difference. The caller moves the
// messages, between send() and receive(), and passes the keepers' results on within their nodes.
//
// On a GPU, no call waits. A message has a predicted capacity (capacities.h), and a longer code leaves a
// *spill*, which the courier brings while the keeper's stream waits. So any change arrives exactly.
#pragma once

#include <atomic>
#include <functional>
#include <memory>
#include <mutex>
#include <span>
#include <vector>

#include "comm/copies/capacities.h"
#include "comm/copies/courier.h"
#include "comm/copies/processor.h"
#include "comm/copies/slot_choice.h"
#include "core/error.h"

namespace lockstep::comm::copies {

/// This rank's part of a piece.
struct Offer {
  Part part;
  std::int64_t step, event;  ///< see Sighting
  std::uint8_t* scratch;     ///< see Job
  Layout layout;
};

struct Budget {
  std::int64_t room = 0;       ///< for the slots of each source. All members must agree on it
  std::int64_t gpu_bytes = 0;  ///< what this rank may keep on its GPU. The rest is in pinned memory
};

struct Usage {
  std::vector<Slot> slots = {};    ///< those with memory, of all sources
  std::int64_t buffer_bytes = 0;   ///< of host memory, besides the slots
  std::int64_t spilled_bytes = 0;  ///< what this rank has ever sent to each keeper by courier
  bool lacks_room = false;
};

/// One rank's state for one lane. Sources are numbered: 0 is this rank, and those that it keeps follow. All
/// members make the same calls in the same order. One thread at a time may use it, the *script's thread*.
class Copies {
 public:
  /// Gets an error that a GPU's stream has met. It must end the process, because the stream would continue.
  using OnFailure = std::function<void(const Error&)>;

  /// Only a processor that is not immediate needs a courier and `on_failure`.
  Copies(std::unique_ptr<Processor> processor, int kept_sources, std::int64_t room,
         std::unique_ptr<Courier> courier = nullptr, OnFailure on_failure = {});
  Copies(const Copies&) = delete;
  Copies& operator=(const Copies&) = delete;
  /// Waits for the processor.
  ~Copies();

  /// Returns the capacity of the message for a source's next part. Call it once for each part.
  [[nodiscard]] std::int64_t capacity(std::size_t source, std::int64_t size);
  /// Writes this rank's message.
  void send(const Offer& offer);
  /// Writes the values of the kept sources' parts from their messages.
  void receive(std::span<const Part> parts);

  /// On a CPU: returns whether a source's last part has not matched its checksum, because a copy was damaged.
  [[nodiscard]] bool is_damaged(std::size_t source) const;
  /// On a CPU: writes the message of the last send() again, with the whole part, which repairs the copies.
  void resend();

  /// Drops the copies that are long unused or beyond the budget, and provides the memory of new ones. It
  /// waits for all rounds but the last `open_rounds`, which is 0 or 1 and equal on all members.
  void end_round(int open_rounds, const Budget& budget);
  /// Says that the script has ended, so that nobody reads the results that are still in flight.
  void end() { has_ended_ = true; }
  [[nodiscard]] Usage usage();

 private:
  struct Source {
    Shelf shelf;
    Capacities capacities;
    Block spill;
    std::int64_t spill_bytes = 0;
    std::uint32_t parts = 0;  ///< only the phases use it
  };
  /// When a part was enqueued.
  struct Moment {
    std::int64_t round = 0;
    std::int64_t complete_rounds = 0;  ///< the slots of these have their memory on all holders
  };

  [[nodiscard]] Job& job(std::size_t source) const;
  /// Returns the memory for the spill of a part, or null if it cannot have one.
  [[nodiscard]] std::uint8_t* spill_for(std::size_t source, const Part& part);
  /// Enqueues a phase for the host, and passes its errors to `on_failure_`.
  void then(std::function<void()> phase);
  void provide_memory(std::int64_t gpu_bytes);
  void move_to_host(std::int64_t gpu_bytes);

  // The phases, which run in the processor's order.
  void choose_slot(const Offer& offer);
  void check_header(std::size_t source);
  void attach_copy(std::size_t source, Moment moment);
  /// Records the length of a source's code, and returns its spill.
  std::span<std::uint8_t> record_length(std::size_t source);
  void verify() const;
  void drop_slots(std::int64_t round, std::int64_t room);

  std::unique_ptr<Processor> processor_;
  std::unique_ptr<Courier> courier_;
  OnFailure on_failure_;
  Block jobs_;  ///< one for each source
  Moment now_;
  std::function<void()> await_last_round_ = [] {};
  std::atomic<bool> has_ended_ = false;

  std::mutex mutex_;  ///< guards the rest. Nobody holds it during a wait or a call of the GPU's driver
  std::vector<Source> sources_;
  SlotChoice choice_;
  std::int64_t room_, spilled_bytes_ = 0;
  std::vector<Block> unused_;  ///< for the script's thread to release
};

}  // namespace lockstep::comm::copies
