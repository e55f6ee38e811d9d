// Every scope of a checkpoint ("model", "optimizer", "sync", ...) is stored with its kind and version. A
// resumed run loads a scope only if it expects that kind; otherwise the component starts fresh, and the log
// says so.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "core/parameters.h"
#include "trainer/files/checkpoint.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

struct StateKind {
  std::string scope;
  std::string kind;
  std::int64_t version = 1;  ///< the one that is written; all earlier ones are read too
};
using StateKinds = std::vector<StateKind>;

/// What a run with this config, rule and frozen parameters writes.
[[nodiscard]] StateKinds state_kinds(const Config& config, const SyncOptions& sync, const SlotLayout& frozen);
void save_kinds(StateWriter& shared, const StateKinds& kinds);

/// Gives a checkpoint that has no kinds those that follow from its other entries, or from the config that
/// wrote it.
void add_missing_kinds(StateMap& shared, const std::optional<Config>& written_by);

/// Removes the scopes of other kinds than `expected` and returns a note for each. Throws Fault::checkpoint
/// for a version that is newer than this program.
[[nodiscard]] std::vector<std::string> drop_other_kinds(Checkpoint& checkpoint, const StateKinds& expected);

}  // namespace lockstep::trainer
