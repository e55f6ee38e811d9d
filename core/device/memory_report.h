// What fills a GPU after an out-of-memory error, and the remedy that fits.
//
// allocate() counts the blocks on a GPU by their purpose. The Python package adds those of PyTorch.
#pragma once

#include <array>
#include <cstdint>
#include <string>

#include "core/device/memory.h"

namespace lockstep {

enum class MemoryPurpose : std::uint8_t { weights, gradients, optimizer, rest };
/// Bytes, by MemoryPurpose.
using BytesByPurpose = std::array<std::int64_t, 4>;

/// allocate() and make_array(), for another purpose than `rest`.
[[nodiscard]] Memory allocate_for(MemoryPurpose purpose, Device device, std::size_t bytes);
[[nodiscard]] FlatArray make_array_for(MemoryPurpose purpose, Device device, Dtype dtype, std::int64_t count);

/// Counts the block until it is released, unless it is on the host. allocate() does this for its own blocks.
[[nodiscard]] Memory counted(Memory block);
[[nodiscard]] Memory counted_for(MemoryPurpose purpose, Memory block);

struct GpuShortage {
  std::int64_t total = 0, free = 0;
  std::int64_t requested = 0;  ///< by the allocation that failed
  /// The following concern PyTorch's allocator.
  BytesByPurpose of_torch = {};
  bool in_optimizer = false;  ///< its step has made the request
  std::int64_t unusable = 0;  ///< reserved, but in pieces that are too small; a part of the `rest`
  std::int64_t leaked = 0;    ///< by which the memory in use between two steps has grown
  bool is_script = false;     ///< the settings of `lockstep train` do not apply
};

/// The division of the GPU's memory, and the remedy. For the hint of the error.
[[nodiscard]] std::string gpu_shortage_text(Device device, const GpuShortage& shortage);

}  // namespace lockstep
