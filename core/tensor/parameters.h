// The flat arrays that hold a model: fp32 master values, gradients, low-precision working values and
// non-trained state (batch-norm statistics). A parameter is a named slot: a range of the arrays with a
// canonical shape and a storage order. Slots lie in the order in which backward completes their gradients
// (first completed first), 256-byte aligned, gaps zero, so a bucket is a contiguous range and optimizers,
// clipping and all-reduce are loops over one array. Frozen parameters are stored in an array of their own and
// have no gradients.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/device/flat_span.h"
#include "core/device/memory.h"
#include "core/shape.h"
#include "core/storage.h"
#include "core/tensor/state.h"

namespace lockstep {

/// Whether a parameter is trained, and if not, who decided so.
enum class Role : std::uint8_t {
  trainable,
  frozen,  ///< by the user
  fixed,   ///< by the model
};

/// What a model asks for.
struct SlotSpec {
  std::string name;              ///< PyTorch's name: "layer1.0.conv1.weight"
  Shape shape;                   ///< PyTorch's shape
  StorageOrderPtr storage = {};  ///< null: dense
  bool decays = true;            ///< false for biases and norm parameters: weight decay leaves them alone
  int matrices = 0;              ///< see Slot
  float decay_factor = 1;        ///< of the weight decay, where it decays
  Role role = Role::trainable;
};

/// A slot with its place: elements [offset, offset + stored_count) of the flat arrays.
struct Slot {
  std::string name;
  Shape shape;
  StorageOrderPtr storage;
  bool decays = true;
  /// How many matrices lie one below the other in it that map hidden features to hidden features, so that an
  /// optimizer may treat each as a whole; rows are the first extent. 0: it is another kind of parameter.
  int matrices = 0;
  float decay_factor = 1;
  Role role = Role::trainable;
  std::int64_t offset = 0;
  std::int64_t stored_count = 0;
};

/// Slots laid out one after another; a pure value, the same on every rank.
class SlotLayout {
 public:
  SlotLayout() = default;
  /// Lays out `specs` in order. Throws Fault::internal on a repeated name.
  explicit SlotLayout(std::vector<SlotSpec> specs);

  [[nodiscard]] std::span<const Slot> slots() const noexcept { return slots_; }
  [[nodiscard]] const Slot* find(std::string_view name) const noexcept;
  /// Elements of a flat array, gaps included.
  [[nodiscard]] std::int64_t stored_count() const noexcept { return stored_count_; }
  /// Trainable numbers: the sum of canonical counts.
  [[nodiscard]] std::int64_t canonical_count() const noexcept;
  /// The trainable slots, or all others, in the same order and laid out from offset 0.
  [[nodiscard]] SlotLayout trainable() const { return select(true); }
  [[nodiscard]] SlotLayout frozen() const { return select(false); }
  /// Slot indices sorted by name: the canonical order.
  [[nodiscard]] std::span<const int> canonical_order() const noexcept { return canonical_order_; }

 private:
  [[nodiscard]] SlotLayout select(bool trainable) const;

  std::vector<Slot> slots_;
  std::vector<int> canonical_order_;
  std::int64_t stored_count_ = 0;
};

/// Elements between the starts of two slots are a multiple of this (256 bytes of fp32).
inline constexpr std::int64_t kSlotAlignment = 64;

/// The arrays of one replica on one device.
class ParameterStore {
 public:
  /// `gradient_memory` may lend the memory of the gradient array (at least stored_count elements of
  /// `gradient_dtype`); empty: own memory.
  ParameterStore(SlotLayout parameters, SlotLayout state, Device device, Memory gradient_memory = {},
                 Dtype gradient_dtype = Dtype::f32);

  /// The gradient array moves to `lent` memory (empty: own memory), as the constructor would place it; its
  /// values become zero. No stream may be using it.
  void move_gradients(Memory lent);

  /// Names and shapes of all parameters, for read() and write(). Its offsets belong to no array.
  [[nodiscard]] const SlotLayout& all_parameters() const noexcept { return all_; }
  /// The trainable parameters: the layout of values() and gradients().
  [[nodiscard]] const SlotLayout& layout() const noexcept { return parameters_; }
  [[nodiscard]] const SlotLayout& frozen_layout() const noexcept { return frozen_; }
  [[nodiscard]] const SlotLayout& state_layout() const noexcept { return state_; }
  [[nodiscard]] Device device() const noexcept { return device_; }
  [[nodiscard]] FlatSpan values() const noexcept { return values_.span; }
  [[nodiscard]] FlatSpan gradients() const noexcept { return gradients_; }
  [[nodiscard]] FlatSpan state() const noexcept { return state_values_.span; }
  [[nodiscard]] FlatSpan frozen() const noexcept { return frozen_values_.span; }
  /// Changes whenever write() or load_frozen() may have changed frozen().
  [[nodiscard]] std::int64_t frozen_version() const noexcept { return frozen_version_; }

  /// Canonical host copies by name, for initialisation, import, export and tests. Blocking: the caller makes
  /// sure that no stream is using the arrays. Throws Fault::internal for an unknown name, Fault::checkpoint
  /// for a wrong size.
  [[nodiscard]] std::vector<float> read(std::string_view name) const;
  void write(std::string_view name, std::span<const float> canonical);

  /// 64-bit hash of the fp32 master values in canonical order (see hash.h). Blocking, as read().
  [[nodiscard]] std::uint64_t parameter_hash() const;
  /// The same over the non-trained state.
  [[nodiscard]] std::uint64_t state_hash() const;

  /// Trainable values and state by name, canonical, under "values" and "state". A failed load leaves the
  /// slots before the refused one loaded.
  void save_trained(StateWriter& writer) const;
  void load_trained(const StateReader& reader);
  /// The same for the frozen parameters only.
  void save_frozen(StateWriter& writer) const;
  void load_frozen(const StateReader& reader);

 private:
  SlotLayout all_;
  SlotLayout parameters_;
  SlotLayout frozen_;
  SlotLayout state_;
  Device device_;
  FlatArray values_;
  Memory gradient_memory_;
  FlatSpan gradients_;
  FlatArray state_values_;
  FlatArray frozen_values_;
  std::int64_t frozen_version_ = 0;
};

/// One slot of any flat array laid out by `layout`, as canonical host elements, and back.
[[nodiscard]] std::vector<float> read_slot(const Slot& slot, FlatSpan array);
void write_slot(const Slot& slot, FlatSpan array, std::span<const float> canonical);

/// Saves and loads a whole flat array (a momentum, a residual) slot by slot in canonical form under `scope`.
/// The array must not be a temporary (StateMap::borrows).
void save_slots(StateWriter& writer, const SlotLayout& layout, FlatSpan array);
void load_slots(const StateReader& reader, const SlotLayout& layout, FlatSpan array);
/// As load_slots(), but slots that were not saved keep their elements.
void load_saved_slots(const StateReader& reader, const SlotLayout& layout, FlatSpan array);

/// Hash of a flat array in canonical order.
[[nodiscard]] std::uint64_t slot_hash(const SlotLayout& layout, FlatSpan array);

}  // namespace lockstep
