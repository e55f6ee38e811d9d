#include "trainer/checkpoint/tensor_piece.h"

#include <algorithm>
#include <utility>

#include "core/error.h"

namespace lockstep::trainer {

namespace {

std::vector<float> select_intervals(const std::vector<float>& whole, const Intervals& intervals) {
  std::vector<float> values;
  values.reserve(static_cast<std::size_t>(element_count(intervals)));
  for (std::size_t i = 0; i < intervals.size(); i += 2)
    values.insert(values.end(), whole.begin() + intervals[i], whole.begin() + intervals[i + 1]);
  return values;
}

std::vector<float> spread_intervals(const std::vector<float>& values, const Intervals& intervals,
                                    std::int64_t count) {
  std::vector<float> whole(static_cast<std::size_t>(count));
  auto next = values.begin();
  for (std::size_t i = 0; i < intervals.size(); i += 2)
    next = std::ranges::copy_n(next, intervals[i + 1] - intervals[i], whole.begin() + intervals[i]).in;
  return whole;
}

}  // namespace

std::int64_t element_count(const Intervals& intervals) {
  std::int64_t count = 0;
  for (std::size_t i = 0; i + 1 < intervals.size(); i += 2) count += intervals[i + 1] - intervals[i];
  return count;
}

TensorPiece::TensorPiece(Slot slot, Intervals stored, std::int64_t offset)
    : slot_(std::move(slot)), stored_(std::move(stored)) {
  slot_.offset = offset;
  if (whole() || !slot_.storage) {
    canonical_ = whole() ? Intervals{0, shape().count()} : stored_;
    return;
  }
  const auto mask = to_canonical(std::vector<float>(static_cast<std::size_t>(element_count(stored_)), 1));
  for (std::size_t i = 0; i <= mask.size(); ++i) {
    const bool inside = i < mask.size() && mask[i] != 0, open = canonical_.size() % 2 == 1;
    if (inside != open) canonical_.push_back(static_cast<std::int64_t>(i));
  }
}

std::vector<float> TensorPiece::to_canonical(std::vector<float> values) const {
  values = spread_intervals(values, stored_, slot_.stored_count);
  std::vector<float> canonical(static_cast<std::size_t>(shape().count()));
  slot_.storage->to_canonical(values, canonical);
  return canonical;
}

void TensorPiece::save_elements(const StateWriter& writer) const {
  if (!whole()) writer.scope(kElementsScope).integers(name(), canonical_);
}

void TensorPiece::save(const StateWriter& writer, const std::string& buffer, FlatSpan state) const {
  StateWriter scope = writer.scope(buffer);
  const FlatSpan own = state.part(slot_.offset, element_count(stored_));
  const Shape saved = whole() ? shape() : Shape{element_count(canonical_)};
  if (!slot_.storage && own.device == Device{}) return scope.lasting_floats(name(), saved, own.as<float>());
  if (whole()) return scope.floats(name(), saved, read_slot(slot_, state));
  std::vector<float> values(static_cast<std::size_t>(own.count));
  copy_to_host(own, values.data());
  if (slot_.storage) values = select_intervals(to_canonical(std::move(values)), canonical_);
  scope.floats(name(), saved, values);
}

bool TensorPiece::saved_in(const StateReader& reader, const std::string& buffer) const {
  const StateReader elements = reader.scope(kElementsScope);
  return reader.scope(buffer).has(name()) &&
         (!elements.has(name()) || elements.integers(name()) == canonical_);
}

void TensorPiece::load(const StateReader& reader, const std::string& buffer, FlatSpan state) const {
  if (!reader.scope(buffer).has(name())) return;
  if (!saved_in(reader, buffer)) {
    throw Error(Fault::checkpoint, "the saved optimizer state of '" + name() + "' is that of another shard",
                "resume with the config that the checkpoint was saved with");
  }
  const bool piece = reader.scope(kElementsScope).has(name());
  std::vector<float> values =
      reader.scope(buffer).floats(name(), piece ? Shape{element_count(canonical_)} : shape());
  if (whole()) return write_slot(slot_, state, values);
  if (slot_.storage) {
    if (piece) values = spread_intervals(values, canonical_, shape().count());
    std::vector<float> stored(static_cast<std::size_t>(slot_.stored_count));
    slot_.storage->to_storage(values, stored);
    values = std::move(stored);
  }
  if (slot_.storage || !piece) values = select_intervals(values, stored_);
  copy_from_host(values.data(), state.part(slot_.offset, std::ssize(values)));
}

}  // namespace lockstep::trainer
