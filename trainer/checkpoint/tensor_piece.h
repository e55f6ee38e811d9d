// A piece is the part of a parameter tensor whose optimizer state a rank holds. It is cut in storage order
// but saved in canonical order, so that any device can load it: BUFFER/NAME holds the values as a flat array,
// and elements/NAME their positions. Without the latter, BUFFER/NAME is the whole tensor in its shape.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "core/tensor/parameters.h"

namespace lockstep::trainer {

inline constexpr auto kElementsScope = "elements";

/// Ascending, disjoint ranges of elements as first, end, first, end, ...
using Intervals = std::vector<std::int64_t>;
[[nodiscard]] std::int64_t element_count(const Intervals& intervals);

class TensorPiece {
 public:
  /// The elements `stored` of `slot`, which are at `offset` in a state buffer, one after another.
  TensorPiece(Slot slot, Intervals stored, std::int64_t offset);

  [[nodiscard]] const std::string& name() const noexcept { return slot_.name; }
  /// Of the whole tensor.
  [[nodiscard]] const Shape& shape() const noexcept { return slot_.shape; }
  /// In canonical order.
  [[nodiscard]] const Intervals& elements() const noexcept { return canonical_; }

  /// Call once for all buffers.
  void save_elements(const StateWriter& writer) const;
  void save(const StateWriter& writer, const std::string& buffer, FlatSpan state) const;
  /// Whether `reader` has this piece or the whole tensor.
  [[nodiscard]] bool saved_in(const StateReader& reader, const std::string& buffer) const;
  /// Does nothing if `reader` lacks the tensor. Throws Fault::checkpoint if it has another piece.
  void load(const StateReader& reader, const std::string& buffer, FlatSpan state) const;

 private:
  [[nodiscard]] bool whole() const { return element_count(stored_) == slot_.stored_count; }
  /// The whole tensor in canonical order, with zeros outside the piece.
  [[nodiscard]] std::vector<float> to_canonical(std::vector<float> values) const;

  Slot slot_;  ///< with the offset in a state buffer
  Intervals stored_, canonical_;
};

}  // namespace lockstep::trainer
