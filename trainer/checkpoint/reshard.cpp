#include "trainer/checkpoint/reshard.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <limits>
#include <map>
#include <nlohmann/json.hpp>
#include <sstream>
#include <string_view>
#include <utility>
#include <vector>

#include "core/error.h"
#include "core/json_text.h"
#include "job/files/manifest.h"
#include "trainer/checkpoint/state_broadcast.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

namespace {

/// Keys are optimizer/BUFFER/PARAMETER. A reference is a text with three integers per saved piece: the old
/// rank, and the first and end of a range that contains its elements.
constexpr std::string_view kOptimizerKeys = "optimizer/";
constexpr std::string_view kResidualKeys = "compression/residual/";
constexpr const char* kOwnerKeys = "compression/owner/";

constexpr int kInSharedFile = -1;  ///< in place of an old rank

std::string optimizer_file(const Checkpoint& checkpoint, int old) {
  return old == kInSharedFile ? checkpoint.directory + "/" + kSharedFile : file_of_rank(checkpoint, old);
}

std::string parameter_of_key(const std::string& key) {
  return key.substr(key.find('/', kOptimizerKeys.size()) + 1);
}

std::string elements_key(const std::string& parameter) {
  return std::string(kOptimizerKeys) + kElementsScope + "/" + parameter;
}

/// The elements of a parameter that a file holds, given its integer entries.
Intervals saved_elements(const StateMap& file, const std::string& parameter) {
  const StateReader reader(file);
  const std::string key = elements_key(parameter);
  if (!reader.has(key)) return {0, std::numeric_limits<std::int64_t>::max()};
  return reader.integers(key);
}

/// Adds the counters of a file, and references to its tensors, to `index`.
void index_optimizer_file(const Checkpoint& checkpoint, int old, nlohmann::json& index) {
  std::vector<std::string> tensors;
  const StateMap integers =
      read_state_file(optimizer_file(checkpoint, old), [&](const std::string& key, Dtype dtype) {
        if (outside_optimizer(key, dtype)) return false;
        if (dtype != Dtype::i64) tensors.push_back(key);
        return dtype == Dtype::i64;
      });
  for (const auto& [key, entry] : integers.entries)
    if (!key.starts_with(elements_key(""))) index[key] = StateReader(integers).integer(key);
  for (const std::string& key : tensors) {
    const Intervals elements = saved_elements(integers, parameter_of_key(key));
    if (!elements.empty())
      index[key] = index.value(key, "") + fmt::format("{} {} {} ", old, elements.front(), elements.back());
  }
}

/// By key, the pieces for which the checkpoint has optimizer state. Omits a parameter whose shape has
/// changed, which all ranks report when they load the model.
std::map<std::string, const TensorPiece*> pieces_by_key(const Checkpoint& checkpoint,
                                                        std::span<const TensorPiece> pieces) {
  const StateMap::Entries& entries = checkpoint.shared.entries;
  std::map<std::string, const TensorPiece*> by_name, by_key;
  for (const TensorPiece& piece : pieces) {
    const auto values = entries.find("model/values/" + piece.name());
    if (values == entries.end() || values->second.shape == piece.shape()) by_name[piece.name()] = &piece;
  }
  for (const auto& [key, entry] : entries) {
    if (outside_optimizer(key, entry.dtype) || entry.dtype == Dtype::i64) continue;
    if (const auto piece = by_name.find(parameter_of_key(key)); piece != by_name.end())
      by_key[key] = piece->second;
  }
  return by_key;
}

/// Where the `wanted` elements, which fill `entry`, are in an array of the `saved` elements.
std::vector<StateSlice> common_slices(const Intervals& saved, const Intervals& wanted, StateEntry& entry) {
  const FlatSpan into{entry.bytes.data(), entry.shape.count()};
  std::vector<StateSlice> slices;
  std::int64_t from = 0, to = 0;
  for (std::size_t s = 0, w = 0; s + 1 < saved.size() && w < wanted.size();) {
    const std::int64_t first = std::max(saved[s], wanted[w]), end = std::min(saved[s + 1], wanted[w + 1]);
    if (first < end)
      slices.push_back({from + first - saved[s], into.part(to + first - wanted[w], end - first)});
    if (end == saved[s + 1]) {
      from += end - saved[s];
      s += 2;
    } else {
      to += end - wanted[w];
      w += 2;
    }
  }
  return slices;
}

StateMap referenced_pieces(const Checkpoint& checkpoint, std::span<const TensorPiece> pieces) {
  StateMap state;
  std::map<std::string, std::int64_t> missing;
  std::map<int, std::map<std::string, const TensorPiece*>> by_file;
  for (const auto& [key, piece] : pieces_by_key(checkpoint, pieces)) {
    const Intervals& wanted = piece->elements();
    const std::int64_t count = missing[key] = element_count(wanted);
    state.entries[key] = {
        Dtype::f32, {count}, std::vector<std::byte>(static_cast<std::size_t>(count) * sizeof(float))};
    if (const std::string name = elements_key(piece->name()); !state.entries.contains(name))
      StateWriter(state).integers(name, wanted);
    std::istringstream reference(StateReader(checkpoint.shared).text(key));
    int old = 0;
    for (std::int64_t first = 0, end = 0; count > 0 && reference >> old >> first >> end;)
      if (first < wanted.back() && wanted.front() < end) by_file[old][key] = piece;
  }
  for (const auto& [old, of_file] : by_file) {
    const std::string file = optimizer_file(checkpoint, old);
    const StateMap elements = read_state_file(
        file, [](const std::string& key, Dtype) { return key.starts_with(elements_key("")); });
    std::map<std::string, std::vector<StateSlice>> slices;
    for (const auto& [key, piece] : of_file) {
      slices[key] =
          common_slices(saved_elements(elements, piece->name()), piece->elements(), state.entries[key]);
      for (const StateSlice& slice : slices[key]) missing[key] -= slice.into.count;
    }
    read_state_slices(file, slices);
  }
  for (const auto& [key, count] : missing) {
    if (count == 0) continue;
    throw Error(Fault::checkpoint,
                fmt::format("the shards in '{}' do not add up to '{}'", checkpoint.directory, key),
                "start a new run from the checkpoint's weights with init.weights");
  }
  return state;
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

bool outside_optimizer(const std::string& key, Dtype /*dtype*/) { return !key.starts_with(kOptimizerKeys); }

void index_optimizer_state(Checkpoint& checkpoint, comm::Control& control) {
  nlohmann::json own = nlohmann::json::object();
  if (control.rank() == 0) index_optimizer_file(checkpoint, kInSharedFile, own);
  for (int old = control.rank(); old < checkpoint.ranks; old += control.size())
    if (checkpoint.writers[static_cast<std::size_t>(old)] == old) index_optimizer_file(checkpoint, old, own);
  // These texts have an entry per tensor, and one more for each cut through a tensor.
  StateWriter shared(checkpoint.shared);
  std::map<std::string, std::string> references;
  for (const std::string& text : control.gather(own.empty() ? "" : own.dump())) {
    if (text.empty()) continue;
    const nlohmann::json index = parse_json(text);
    for (const auto& item : index.items()) {
      if (item.value().is_string()) {
        references[item.key()] += item.value().get<std::string>();
      } else if (!checkpoint.shared.entries.contains(item.key())) {
        shared.integer(item.key(), item.value().get<std::int64_t>());
      }
    }
  }
  for (const auto& [key, reference] : references) shared.text(key, reference);
}

void read_optimizer_shard(Checkpoint& checkpoint, std::span<const TensorPiece> pieces) {
  replace_references(checkpoint, referenced_pieces(checkpoint, pieces));
}

void read_whole_optimizer(Checkpoint& checkpoint, std::span<const TensorPiece> pieces,
                          comm::Control& control) {
  replace_references(
      checkpoint,
      broadcast_state(control.rank() == 0 ? referenced_pieces(checkpoint, pieces) : StateMap(), 0, control));
}

bool has_pieces(const StateReader& saved, const Checkpoint& checkpoint, std::span<const TensorPiece> pieces) {
  return std::ranges::all_of(pieces_by_key(checkpoint, pieces), [&](const auto& each) {
    const std::string key = each.first.substr(kOptimizerKeys.size());
    return each.second->saved_in(saved, key.substr(0, key.find('/')));
  });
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
