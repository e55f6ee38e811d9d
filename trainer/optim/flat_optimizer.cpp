#include "trainer/optim/flat_optimizer.h"

#include <cstddef>
#include <utility>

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

void FlatOptimizer::allocate_state(const StateRange& part) {
  part_ = part;
  layout_ = layout_of(part, whole_, decays_);
  const auto own = [&part]<class T>(const std::vector<T>& all) {
    const auto at = [&all](std::size_t slot) {
      return all.begin() + static_cast<std::ptrdiff_t>(all.empty() ? 0 : slot);
    };
    return std::vector<T>(at(part.first_slot), at(part.last_slot));
  };
  updater_ = device_kernels(device_).make_updater(layout_, device_, own(factors_), own(missed_));
  memories_.clear();
  for (std::size_t i = 0; i < names_.size(); ++i)
    memories_.push_back(make_array(device_, Dtype::f32, layout_.stored_count()));
}

void FlatOptimizer::track_usage() {
  std::vector<float> counts(layout_.slots().size());
  if (counts.empty()) return;
  for (std::size_t i = 0; i < counts.size() && !missed_.empty(); ++i)
    counts[i] = static_cast<float>(resumed_updates_ - missed_[part_.first_slot + i]);
  update_counts_ = make_array(device_, Dtype::f32, std::ssize(counts));
  copy_from_host(counts.data(), update_counts_.span);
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
  if (part_.count == 0) return;
  UpdateArrays arrays{.values = values.part(part_.first, part_.count),
                      .gradients = gradients.part(part_.first, part_.count)};
  if (working.count > 0) arrays.working = working.part(part_.first, part_.count);
  if (!memories_.empty()) arrays.first = memories_[0].span;
  if (memories_.size() > 1) arrays.second = memories_[1].span;
  if (update_counts_.span.count > 0) {
    arrays.used = used.part(static_cast<std::int64_t>(part_.first_slot), update_counts_.span.count);
    arrays.update_counts = update_counts_.span;
    if (once_used_) vector::add(arrays.update_counts, arrays.used, stream);
  }
  update(*updater_, arrays, scalars, stream);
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

void FlatOptimizer::save(StateWriter& writer) const {
  for (std::size_t i = 0; i < names_.size(); ++i) {
    StateWriter scope = writer.scope(names_[i]);
    save_slots(scope, layout_, memories_[i].span);
  }
  const std::vector<float> counts = read_update_counts();
  for (std::size_t i = 0; i < counts.size(); ++i)
    writer.scope(kUpdateCounts).integer(layout_.slots()[i].name, rounded_count(counts[i]));
  if (!counts.empty()) return;
  for (std::size_t i = part_.first_slot; i < part_.last_slot; ++i) {
    const std::int64_t count = missed_.empty() ? 0 : missed_[i];
    if (count != 0) writer.scope(kMissed).integer(whole_.slots()[i].name, count);
  }
}

void FlatOptimizer::load(const StateReader& reader) {
  for (std::size_t i = 0; i < names_.size(); ++i) {
    load_saved_slots(reader.scope(names_[i]), layout_, memories_[i].span);
  }
  std::vector<float> counts = read_update_counts();
  if (counts.empty()) return;
  const StateReader moments = reader.scope(names_.front()), saved = reader.scope(kUpdateCounts);
  for (std::size_t i = 0; i < counts.size(); ++i) {
    const std::string& name = layout_.slots()[i].name;
    if (moments.has(name) && saved.has(name)) counts[i] = static_cast<float>(saved.integer(name));
  }
  copy_from_host(counts.data(), update_counts_.span);
}

}  // namespace lockstep::trainer
