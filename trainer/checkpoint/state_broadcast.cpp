#include "trainer/checkpoint/state_broadcast.h"
#include "core/json_text.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

namespace lockstep::trainer {

namespace {

/// Names, types, shapes and sizes of all entries, as a text that a rank can send.
std::string table_of(const StateMap& state) {
  nlohmann::json table = nlohmann::json::array();
  for (const auto& [key, entry] : state.entries)
    table.push_back({key, static_cast<int>(entry.dtype), entry.shape.extents(), entry.bytes.size()});
  return table.dump();
}

/// The state of such a text, its bytes zero.
StateMap blank_state(const std::string& table) {
  StateMap state;
  for (const nlohmann::json& row : parse_json(table)) {
    StateEntry& entry = state.entries[row[0].get<std::string>()];
    entry.dtype = static_cast<Dtype>(row[1].get<int>());
    entry.shape = Shape(row[2].get<std::vector<std::int64_t>>());
    entry.bytes.resize(row[3].get<std::size_t>());
  }
  return state;
}

/// In messages of 64 MiB, so that a tensor of any size passes through little memory.
void pass_bytes(std::vector<std::byte>& bytes, int root, comm::Control& control) {
  constexpr std::size_t kMessage = std::size_t{64} << 20;
  for (std::size_t first = 0; first < bytes.size(); first += kMessage) {
    char* const at = reinterpret_cast<char*>(bytes.data()) + first;
    const std::size_t count = std::min(kMessage, bytes.size() - first);
    const bool gives = control.rank() == root;
    const std::string piece = control.broadcast(gives ? std::string(at, count) : "", root);
    if (!gives) std::copy_n(piece.data(), count, at);
  }
}

}  // namespace

StateMap broadcast_state(StateMap state, int root, comm::Control& control) {
  if (control.size() == 1) return state;
  const bool gives = control.rank() == root;
  const std::string table = control.broadcast(gives ? table_of(state) : "", root);
  if (!gives) state = blank_state(table);
  for (auto& [key, entry] : state.entries) pass_bytes(entry.bytes, root, control);
  return state;
}

void broadcast_tensor(const std::string& name, ParameterStore& store, comm::Control& control) {
  std::vector<float> values = store.read(name);
  char* const bytes = reinterpret_cast<char*>(values.data());
  const std::size_t size = values.size() * sizeof(float);
  control.broadcast(std::string(bytes, size)).copy(bytes, size);
  store.write(name, values);
}

}  // namespace lockstep::trainer
