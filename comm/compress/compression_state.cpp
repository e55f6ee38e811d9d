// What the compressors of an exchange remember, saved, loaded, and carried to another number of ranks.
#include <string>

#include "comm/compress/compression_entry.h"
#include "core/hash.h"
#include "core/random.h"

namespace lockstep::comm {

/// Equal for equal ranks and groups: only then do owners' chunks mean the same.
std::string Compression::signature() const {
  std::string text = std::to_string(ranks_);
  for (const auto& entry : entries_) {
    text += "|" + entry->report.compressor;
    for (const auto& group : entry->groups) {
      text += ";";
      for (const Piece& piece : group->group().pieces) text += piece.slot->name + ",";
    }
  }
  return hash_text(name_hash(text));
}

/// Calls visit(slot) with each exact slot that has momentum, at its place in the entry's array.
template <class Visit>
void Compression::exact_pieces(const Entry& entry, Visit&& visit) {
  if (entry.exact_momentum.committed().count == 0) return;
  std::int64_t at = 0;
  for (const Slot* slot : entry.exact) {
    Slot piece = *slot;
    piece.offset = at;
    visit(piece);
    at += slot->stored_count;
  }
}

void Compression::load_momentum(Entry& entry, const StateReader& reader) {
  const StateReader saved = reader.scope("exact_momentum");
  exact_pieces(entry, [&](const Slot& slot) {
    if (!saved.has(slot.name)) return;
    const std::vector<float> values = saved.floats(slot.name, slot.shape);
    write_slot(slot, entry.exact_momentum.committed(), values);
    write_slot(slot, entry.exact_momentum.current(), values);
  });
}

void Compression::save(StateWriter& writer) const {
  if (!any()) return;
  writer.text("groups", signature());
  writer.integer("ranks", ranks_);
  for (const auto& entry : entries_) {
    for (const auto& group : entry->groups) group->save(writer);
    StateWriter momentum = writer.scope("exact_momentum");
    exact_pieces(*entry, [&](const Slot& slot) {
      momentum.floats(slot.name, slot.shape, read_slot(slot, entry->exact_momentum.valid_copy()));
    });
  }
}

/// Residuals are left out, because one rank's would count on every rank: its noise would not average out.
void Compression::save_alone(StateWriter& writer) {
  if (!any()) return;
  const std::int32_t rejected = 0;
  copy_from_host(&rejected, accepted_->span);
  StateMap state;
  StateWriter all(state);
  save(all);
  for (const char* residuals : {"residual/", "owner/", "waiting/"})
    std::erase_if(state.entries, [&](const auto& entry) { return entry.first.starts_with(residuals); });
  writer.all_of(state);
}

bool Compression::load(const StateReader& reader) {
  if (!any()) return true;
  const bool fits = reader.has("groups") && reader.text("groups") == signature() && !other_units(reader);
  for (const auto& entry : entries_) {
    for (auto& group : entry->groups) {
      if (auto earlier = fits ? group->predecessor(reader) : nullptr) group = std::move(earlier);
      fits ? group->load(reader) : group->restart();
    }
    if (fits) load_momentum(*entry, reader);
  }
  return fits;
}

bool Compression::other_units(const StateReader& reader) const {
  for (const auto& entry : entries_) {
    for (const auto& group : entry->groups) {
      if (group->other_units(reader)) return true;
    }
  }
  return false;
}

void Compression::carry(const StateReader& reader) {
  if (!any() || !reader.has("ranks")) return;
  const float share = 1.0f / static_cast<float>(reader.integer("ranks"));
  for (const auto& entry : entries_) {
    for (const auto& group : entry->groups) group->carry(reader, share);
    load_momentum(*entry, reader);  // the same on every rank
  }
}

}  // namespace lockstep::comm
