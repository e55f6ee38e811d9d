#include "trainer/optim/flat_optimizer.h"

#include <algorithm>
#include <cstddef>
#include <map>
#include <utility>

#include "core/device/memory_report.h"
#include "core/error.h"
#include "core/vector/vector.h"
#include "trainer/device/backends.h"

namespace lockstep::trainer {

namespace {

/// Scopes of the saved state, by slot: the updates that it missed; in version 1 also those that a frozen one
/// saw.
constexpr auto kFrozen = "frozen", kMissed = "missed";
/// With track_usage(), instead: the number of updates of each slot.
constexpr auto kUpdateCounts = "updates";
/// A shard saves the counts without its buffers, so it records the name of the first buffer in this scope.
constexpr auto kCountedBuffer = "counted";

std::vector<TensorPiece> pieces_of(std::span<const StateRange> ranges, const SlotLayout& layout) {
  std::map<std::size_t, std::pair<Intervals, std::int64_t>> by_slot;
  std::int64_t offset = 0;
  for (const StateRange& range : ranges) {
    for (std::size_t i = range.first_slot; i < range.last_slot; ++i) {
      const Slot& slot = layout.slots()[i];
      const std::int64_t first = std::max(range.first, slot.offset);
      Intervals& stored =
          by_slot.try_emplace(i, Intervals{}, offset + first - range.first).first->second.first;
      stored.push_back(first - slot.offset);
      stored.push_back(std::min(range.first + range.count - slot.offset, slot.stored_count));
    }
    offset += range.count;
  }
  std::vector<TensorPiece> pieces;
  pieces.reserve(by_slot.size());
  for (const auto& [slot, piece] : by_slot)
    pieces.emplace_back(layout.slots()[slot], piece.first, piece.second);
  return pieces;
}

}  // namespace

FlatOptimizer::FlatOptimizer(const SlotLayout& layout, Device device, std::vector<std::string> state_buffers)
    : whole_(layout), device_(device), names_(std::move(state_buffers)) {}

int FlatOptimizer::restore_step_counts(const StateReader& saved, std::int64_t updates) {
  const StateReader moments = saved.scope(names_.front()), frozen = saved.scope(kFrozen),
                    late = saved.scope(kMissed), counts = saved.scope(kUpdateCounts);
  const auto missed_by = [&](const std::string& name) -> std::int64_t {
    if (!moments.has(name)) return updates;
    if (frozen.has(name)) return updates - frozen.integer(name);
    return late.has(name) ? late.integer(name) : 0;
  };
  missed_.clear();
  resumed_updates_ = updates;
  int fresh = 0;
  for (const Slot& slot : whole_.slots()) {
    const bool counted = moments.has(slot.name) && counts.has(slot.name);
    missed_.push_back(counted ? updates - counts.integer(slot.name) : missed_by(slot.name));
    if (!counted && updates > 0 && missed_.back() == updates) ++fresh;
  }
  return fresh;
}

void FlatOptimizer::allocate_state(const StateRange& part) { allocate_ranges(std::span(&part, 1)); }

void FlatOptimizer::allocate_shard(std::span<const StateRange> ranges, UpdateScope scope) {
  sharded_ = true;
  allocate_ranges(ranges);
  if (scope == UpdateScope::norms) squares_ = make_array(device_, Dtype::f64, 2 * std::ssize(whole_.slots()));
}

void FlatOptimizer::allocate_ranges(std::span<const StateRange> ranges) {
  pieces_ = pieces_of(ranges, whole_);
  ranges_.clear();
  std::int64_t count = 0;
  for (const StateRange& range : ranges) {
    if (range.count == 0) continue;
    const auto own = [&range]<class T>(const std::vector<T>& all) {
      const auto at = [&all](std::size_t slot) {
        return all.begin() + static_cast<std::ptrdiff_t>(all.empty() ? 0 : slot);
      };
      return std::vector<T>(at(range.first_slot), at(range.last_slot));
    };
    ranges_.push_back({range, count, layout_of(range, whole_, decays_), nullptr});
    ranges_.back().updater =
        device_kernels(device_).make_updater(ranges_.back().layout, device_, own(factors_), own(missed_));
    count += range.count;
  }
  memories_.clear();
  for (std::size_t i = 0; i < names_.size(); ++i)
    memories_.push_back(make_array_for(MemoryPurpose::optimizer, device_, Dtype::f32, count));
}

void FlatOptimizer::track_usage() {
  std::vector<float> counts(whole_.slots().size());
  if (counts.empty()) return;
  for (std::size_t i = 0; i < missed_.size(); ++i)
    counts[i] = static_cast<float>(resumed_updates_ - missed_[i]);
  update_counts_ = make_array(device_, Dtype::f32, std::ssize(counts));
  copy_from_host(counts.data(), update_counts_.span);
  copied_counts_ = make_array(device_, Dtype::f32, std::ssize(counts));
  if (!sharded_) return;
  std::vector<SlotSpec> empty;
  for (const Slot& slot : whole_.slots()) empty.push_back({.name = slot.name, .shape = Shape{0}});
  counter_.layout = SlotLayout(std::move(empty));
  counter_.updater = device_kernels(device_).make_updater(counter_.layout, device_, {}, {});
}

std::vector<float> FlatOptimizer::read_update_counts() const {
  std::vector<float> counts(static_cast<std::size_t>(update_counts_.span.count));
  if (!counts.empty()) copy_to_host(update_counts_.span, counts.data());
  return counts;
}

void FlatOptimizer::take_momentum(std::int64_t /*after*/, bool /*refreshed*/) {
  throw Error(Fault::config, "the optimizer does not support a compressor that applies momentum itself",
              "set optimizer.name to sgd or adamw, or choose another compressor");
}

void FlatOptimizer::step(FlatSpan values, FlatSpan gradients, const StepScalars* scalars, Stream& stream,
                         FlatSpan working, FlatSpan used) {
  const NormPass pass = squares_.span.count > 0 ? NormPass::apply : NormPass::both;
  update_ranges({.values = values, .gradients = gradients, .working = working, .used = used, .pass = pass},
                scalars, stream);
  if (counter_.updater)
    counter_.updater->sgd(
        {.used = used.part(0, update_counts_.span.count), .update_counts = update_counts_.span}, {}, scalars,
        stream);
}

void FlatOptimizer::preview(FlatSpan values, FlatSpan gradients, const StepScalars* scalars, Stream& stream,
                            FlatSpan working, FlatSpan used) {
  update_ranges(
      {.values = values, .gradients = gradients, .working = working, .used = used, .commits = false}, scalars,
      stream);
}

FlatSpan FlatOptimizer::measure_norms(FlatSpan values, FlatSpan gradients, const StepScalars* scalars,
                                      Stream& stream, FlatSpan used) {
  vector::fill(squares_.span, 0, stream);
  update_ranges({.values = values, .gradients = gradients, .used = used, .pass = NormPass::measure}, scalars,
                stream);
  return squares_.span;
}

void FlatOptimizer::update_ranges(const UpdateArrays& whole, const StepScalars* scalars, Stream& stream) {
  const FlatSpan counts = update_counts_.span;
  if (once_used_ && counts.count > 0) vector::add(counts, whole.used.part(0, counts.count), stream);
  for (const auto& [range, offset, layout, updater] : ranges_) {
    const auto first_slot = static_cast<std::int64_t>(range.first_slot);
    const std::int64_t slots = std::ssize(layout.slots());
    UpdateArrays arrays{.values = whole.values.part(range.first, range.count),
                        .gradients = whole.gradients.part(range.first, range.count),
                        .pass = whole.pass,
                        .commits = whole.commits};
    if (whole.working.count > 0) arrays.working = whole.working.part(range.first, range.count);
    if (!memories_.empty()) arrays.first = memories_[0].span.part(offset, range.count);
    if (memories_.size() > 1) arrays.second = memories_[1].span.part(offset, range.count);
    if (whole.pass != NormPass::both) arrays.squares = squares_.span.part(2 * first_slot, 2 * slots);
    if (counts.count > 0) {
      const bool copies = sharded_ || !whole.commits;
      if (copies) vector::cast(counts, copied_counts_.span, stream);
      arrays.used = whole.used.part(first_slot, slots);
      arrays.update_counts = (copies ? copied_counts_.span : counts).part(first_slot, slots);
    }
    update(*updater, arrays, scalars, stream);
  }
}

int FlatOptimizer::state_bytes_per_parameter() const noexcept {
  return static_cast<int>(names_.size() * sizeof(float));
}

/// A momentum of 0 keeps nothing from one update to the next.
std::vector<FlatSpan> FlatOptimizer::state_buffers() const {
  if (momentum().kind == comm::MomentumKind::heavy_ball && momentum().share == 0) return {};
  std::vector<FlatSpan> spans;
  for (const FlatArray& memory : memories_) spans.push_back(memory.span);
  return spans;
}

void FlatOptimizer::save_buffers(const StateWriter& writer) const {
  for (const TensorPiece& piece : pieces_) {
    piece.save_elements(writer);
    for (std::size_t i = 0; i < names_.size(); ++i) piece.save(writer, names_[i], memories_[i].span);
  }
}

void FlatOptimizer::save_shard(StateWriter& writer) const {
  if (sharded_) save_buffers(writer);
}

void FlatOptimizer::save(StateWriter& writer) const {
  if (!sharded_) save_buffers(writer);
  const std::vector<float> counts = read_update_counts();
  for (std::size_t i = 0; i < counts.size(); ++i)
    writer.scope(kUpdateCounts).integer(whole_.slots()[i].name, rounded_count(counts[i]));
  if (sharded_ && !counts.empty()) writer.scope(kCountedBuffer).integer(names_.front(), 1);
  if (!counts.empty()) return;
  for (std::size_t i = 0; i < missed_.size(); ++i)
    if (missed_[i] != 0) writer.scope(kMissed).integer(whole_.slots()[i].name, missed_[i]);
}

void FlatOptimizer::load(const StateReader& reader) {
  for (const TensorPiece& piece : pieces_)
    for (std::size_t i = 0; i < names_.size(); ++i) piece.load(reader, names_[i], memories_[i].span);
  std::vector<float> counts = read_update_counts();
  if (counts.empty()) return;
  const StateReader moments = reader.scope(names_.front()), saved = reader.scope(kUpdateCounts);
  const bool of_shard = reader.scope(kCountedBuffer).has(names_.front());
  for (std::size_t i = 0; i < counts.size(); ++i) {
    const std::string& name = whole_.slots()[i].name;
    if ((of_shard || moments.has(name)) && saved.has(name))
      counts[i] = static_cast<float>(saved.integer(name));
  }
  copy_from_host(counts.data(), update_counts_.span);
}

}  // namespace lockstep::trainer
