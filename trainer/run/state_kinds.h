// Every scope of a checkpoint ("model", "optimizer", "sync", ...) is stored with its kind and version. A
// resumed run loads a scope only if it expects that kind; otherwise the component starts fresh, and the log
// reports that.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "core/tensor/parameters.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

struct StateKind {
  std::string scope;
  std::string kind;
  std::int64_t version = 1;  ///< the one that is written; all earlier ones are read too
};
using StateKinds = std::vector<StateKind>;

/// The kinds written by a run with this config, synchronisation rule and frozen parameters.
/// `own_optimizer`: the model's optimizer replaces that of the config.
[[nodiscard]] StateKinds state_kinds(const Config& config, const SyncOptions& sync, const SlotLayout& frozen,
                                     bool own_optimizer = false);
void save_kinds(StateWriter& shared, const StateKinds& kinds);
/// Empty if the checkpoint does not record it.
[[nodiscard]] std::string saved_kind(const StateReader& shared, const std::string& scope);

/// Infers the kinds of a checkpoint that lacks them from its other entries or from the config that wrote it.
void add_missing_kinds(StateMap& shared, const std::optional<Config>& written_by);
/// Records that a delayed rule has not predicted its weights, if an earlier release wrote its checkpoint.
void add_missing_prediction(StateMap& shared, const SyncOptions& sync);

/// Removes scopes whose kind differs from `expected` and returns a note for each. Throws Fault::checkpoint
/// for a version newer than this program supports.
[[nodiscard]] std::vector<std::string> drop_other_kinds(Checkpoint& checkpoint, const StateKinds& expected);

/// Collective, for a model with frozen parameters. Version 1 of a rule's state included these when assigning
/// parameters to owners and fragments. Gives each rank the state that the others owned, and drops any
/// fragment in flight; returns a note in that case.
[[nodiscard]] std::string migrate_frozen_rule(Checkpoint& checkpoint, const SyncTraits& rule,
                                              comm::Control& control);

}  // namespace lockstep::trainer
