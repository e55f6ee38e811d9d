// Ranges of the flat parameter array, as held by an optimizer shard or a parameter server.
#pragma once

#include <optional>
#include <vector>

#include "core/tensor/parameters.h"

namespace lockstep::trainer {

/// What an optimizer's update of one element depends on. This limits where a shard may end.
enum class UpdateScope : std::uint8_t {
  tensor,   ///< anything in its tensor
  matrix,   ///< its tensor if that has Slot::matrices, otherwise only itself
  norms,    ///< itself and norms of its tensor (NormPass)
  element,  ///< only itself
};

/// Slots [first_slot, last_slot): elements [first, first + count) of the flat arrays. The first and the
/// last slot may extend beyond these elements.
struct StateRange {
  std::size_t first_slot = 0, last_slot = 0;
  std::int64_t first = 0, count = 0;
};

/// One part per rank, in order, which together are all; each ends where a slot ends that is nearest to its
/// share. Parts may be empty.
[[nodiscard]] std::vector<StateRange> cut_parts(const SlotLayout& layout, int ranks);

/// All slots.
[[nodiscard]] StateRange whole_of(const SlotLayout& layout);

/// The slots that overlap these elements. Both numbers are multiples of kSlotAlignment.
[[nodiscard]] StateRange state_range(const SlotLayout& layout, std::int64_t first, std::int64_t count);

/// Factors of the weight decay, one a slot. A slot with a factor above 0 decays, also where it would not by
/// itself; one without a factor stays as it is. Empty: all stay.
using DecayFactors = std::vector<std::optional<float>>;

/// The part's slots alone, laid out as in the whole but from 0. `decays` has the factors of all slots.
/// A slot that is cut becomes a flat tensor.
[[nodiscard]] SlotLayout layout_of(const StateRange& part, const SlotLayout& layout,
                                   const DecayFactors& decays = {});

}  // namespace lockstep::trainer
