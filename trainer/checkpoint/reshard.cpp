#include "trainer/checkpoint/reshard.h"

#include <functional>
#include <map>
#include <nlohmann/json.hpp>
#include <string_view>
#include <utility>
#include <vector>

#include "core/json_text.h"
#include "trainer/checkpoint/state_broadcast.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

namespace {

/// Keys are optimizer/BUFFER/PARAMETER. A reference is a text with the old rank.
constexpr std::string_view kOptimizerKeys = "optimizer/";
constexpr std::string_view kResidualKeys = "compression/residual/";
constexpr const char* kOwnerKeys = "compression/owner/";

/// The tensors that the references of the `wanted` parameters refer to.
StateMap referenced_tensors(const Checkpoint& checkpoint,
                            const std::function<bool(const std::string&)>& wanted) {
  std::map<int, std::set<std::string>> keys;
  for (const auto& [key, entry] : checkpoint.shared.entries) {
    if (key.starts_with(kOptimizerKeys) && entry.dtype == Dtype::u8 &&
        wanted(key.substr(key.find('/', kOptimizerKeys.size()) + 1)))
      keys[std::stoi(StateReader(checkpoint.shared).text(key))].insert(key);
  }
  StateMap tensors;
  for (const auto& of_rank : keys) {
    const auto listed = [&](const std::string& key, Dtype) { return of_rank.second.contains(key); };
    tensors.entries.merge(read_state_file(file_of_rank(checkpoint, of_rank.first), listed).entries);
  }
  return tensors;
}

void replace_references(Checkpoint& checkpoint, StateMap tensors) {
  for (auto& [key, entry] : tensors.entries) checkpoint.shared.entries[key] = std::move(entry);
}

StateMap read_compression_state(const Checkpoint& checkpoint, int old) {
  return read_state_file(file_of_rank(checkpoint, old),
                         [](const std::string& key, Dtype) { return key.starts_with("compression/"); });
}

/// The other entries are equal on all ranks, and Compression::carry() copies them.
bool is_averaged_on_resume(const std::string& key, const StateEntry& entry) {
  return entry.dtype == Dtype::f32 && !key.starts_with("compression/exact_momentum/") &&
         !key.starts_with("compression/powersgd/");
}

/// What one old rank adds to an element, in this order.
struct ResidualTerms {
  float weighted = 0;
  float owner = 0;  ///< the residual of the chunk's owner is already in units of the mean
};

/// Collective. Adds `key` of every rank's `saved` state, which may be empty, to `total` in rank order.
void add_residuals(const StateReader& saved, const std::string& key, const Shape& shape,
                   std::vector<float>& total, comm::Control& control) {
  std::vector<ResidualTerms> terms(total.size());
  const auto fill = [&](const std::string& name, float ResidualTerms::*term, float factor) {
    const std::vector<float> values = saved.floats(name, shape);
    for (std::size_t i = 0; i < terms.size(); ++i) terms[i].*term = factor * values[i];
  };
  if (saved.any())
    fill(key, &ResidualTerms::weighted, 1.0f / static_cast<float>(saved.integer("compression/ranks")));
  if (key.starts_with(kResidualKeys)) {
    const std::string owned = kOwnerKeys + key.substr(kResidualKeys.size());
    if (saved.has(owned)) fill(owned, &ResidualTerms::owner, 1);
  }
  const auto add = [](ResidualTerms sum, ResidualTerms next) {
    return ResidualTerms{sum.weighted + next.weighted + next.owner};
  };
  if (control.rank() == 0)
    for (std::size_t i = 0; i < terms.size(); ++i) terms[i] = add({total[i]}, terms[i]);
  control.reduce(std::span(terms), add);
  for (std::size_t i = 0; i < terms.size(); ++i) total[i] = terms[i].weighted;
}

}  // namespace

void index_optimizer_shards(Checkpoint& checkpoint, comm::Control& control) {
  if (StateReader(checkpoint.shared).scope("optimizer").any()) return;
  nlohmann::json own;
  for (int old = control.rank(); old < checkpoint.ranks; old += control.size()) {
    if (checkpoint.writers[static_cast<std::size_t>(old)] != old) continue;
    const StateMap counters =
        read_state_file(file_of_rank(checkpoint, old), [&](const std::string& key, Dtype dtype) {
          if (!key.starts_with(kOptimizerKeys)) return false;
          own[key] = std::to_string(old);
          return dtype == Dtype::i64;
        });
    for (const auto& [key, entry] : counters.entries) own[key] = StateReader(counters).integer(key);
  }
  // Every key is in one shard, so these texts grow with the model and not with the job.
  StateWriter shared(checkpoint.shared);
  for (const std::string& text : control.gather(own.empty() ? "" : own.dump())) {
    if (text.empty()) continue;
    const nlohmann::json index = parse_json(text);
    for (const auto& item : index.items()) {
      if (checkpoint.shared.entries.contains(item.key())) continue;
      if (item.value().is_string()) {
        shared.text(item.key(), item.value().get<std::string>());
      } else {
        shared.integer(item.key(), item.value().get<std::int64_t>());
      }
    }
  }
}

void read_optimizer_shard(Checkpoint& checkpoint, const std::set<std::string>& parameters) {
  replace_references(checkpoint, referenced_tensors(checkpoint, [&](const std::string& name) {
                       return parameters.contains(name);
                     }));
}

void read_whole_optimizer(Checkpoint& checkpoint, comm::Control& control) {
  const auto on_rank_0 = [&](const std::string&) { return control.rank() == 0; };
  replace_references(checkpoint, broadcast_state(referenced_tensors(checkpoint, on_rank_0), 0, control));
}

StateMap merged_residuals(const Checkpoint& checkpoint, comm::Control& control) {
  StateMap merged =
      control.rank() == 0 ? read_compression_state(checkpoint, checkpoint.ranks - 1) : StateMap();
  std::erase_if(merged.entries, [](const auto& entry) { return entry.first.starts_with(kOwnerKeys); });
  for (auto& [key, entry] : merged.entries)
    if (is_averaged_on_resume(key, entry))
      entry.bytes = std::vector<std::byte>();  // only the shape is needed
  merged = broadcast_state(std::move(merged), 0, control);
  if (!StateReader(merged).has("compression/ranks")) return merged;
  std::map<std::string, std::vector<float>> totals;
  for (const auto& [key, entry] : merged.entries)
    if (is_averaged_on_resume(key, entry)) totals[key].resize(static_cast<std::size_t>(entry.shape.count()));
  for (int first = 0; first < checkpoint.ranks && !totals.empty(); first += control.size()) {
    const int old = first + control.rank();
    const StateMap saved = old < checkpoint.ranks ? read_compression_state(checkpoint, old) : StateMap();
    for (auto& [key, total] : totals)
      add_residuals(StateReader(saved), key, merged.entries.at(key).shape, total, control);
  }
  StateMap result;
  StateWriter writer(result);
  writer.integer("compression/ranks", 1);
  for (const auto& [key, total] : totals) writer.floats(key, merged.entries.at(key).shape, total);
  result.entries.merge(merged.entries);
  return result;
}

}  // namespace lockstep::trainer
