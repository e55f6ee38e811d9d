// What the host and the codec of the differences tell each other about one source's part of a piece. See
// copies.h for these terms. GPUs compile this file too.
#pragma once

#include <cstdint>

#include "comm/copies/difference_format.h"

namespace lockstep::comm::copies {

inline constexpr std::int64_t kNoSlot = -1;
inline constexpr int kMostTiles = 2048;  ///< of one part, which thus has at most 64 MiB
inline constexpr int kSketch = 128;      ///< the values by which a source recognises an earlier version

/// The beginning of a message.
struct Header {
  std::int64_t slot;
  std::int64_t length;  ///< of the code
  std::uint64_t checksum;
  std::uint32_t number;  ///< counts the source's parts. An aborted NCCL leaves other bytes in a message
  Layout layout;         ///< the source's; under NCCL, a receiver may have another type
};

/// The memory of a part and of its message, on the device of the script's tensors.
struct Part {
  std::uint8_t* values;
  std::int64_t size;  ///< of the values; 0 if the source has no part in this piece
  Header* header;
  std::uint8_t* code;
  std::int64_t capacity;  ///< the bytes of the code that the message has room for
};

/// A job is in host memory, which a GPU reads and writes in place.
struct Job {
  Part part;
  std::uint8_t* copy;      ///< the earlier version, which the codec replaces; null without a slot
  std::int64_t is_filled;  ///< `copy` has that version, and is not just memory for this one
  std::uint8_t* spill;     ///< the bytes of the code beyond the capacity
  std::uint8_t* scratch;   ///< longest_code() bytes, which only a GPU's encoder needs
  Header header;
  std::uint16_t sketch[kSketch];
  std::uint64_t sums[kMostTiles];  ///< the checksum is the sum of those of the tiles
};

/// The argument of a kernel. The survey precedes the host's decisions, so it does not read its job.
struct Launch {
  Job* jobs;
  const std::uint8_t* values;
  std::int64_t size;
};

/// Returns one value of a sketch: the sign, the exponent and the first mantissa bits of a float.
LOCKSTEP_INLINE std::uint16_t sketch_value(const std::uint8_t* values, std::int64_t size, int index) {
  const std::uint8_t* const upper_half = values + size / 4 * index / kSketch * 4 + 2;
  return static_cast<std::uint16_t>(upper_half[1] << 4 | upper_half[0] >> 4);
}

}  // namespace lockstep::comm::copies
