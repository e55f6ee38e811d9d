#include "trainer/run/state_kinds.h"

#include <spdlog/fmt/fmt.h>

#include "core/excerpt.h"
#include "trainer/optim/optimizer.h"
#include "trainer/run/step_engine.h"

namespace lockstep::trainer {
namespace {

constexpr auto kKinds = "kinds";

std::string optimizer_kind(const std::string& name) {
  return std::string(optimizers().row(name).traits.state_kind);
}

bool erase_scope(StateMap& state, const std::string& scope) {
  return std::erase_if(state.entries,
                       [&](const auto& entry) { return entry.first.starts_with(scope + "/"); }) > 0;
}

}  // namespace

StateKinds state_kinds(const Config& config, const SyncOptions& sync, const SlotLayout& frozen,
                       bool own_optimizer) {
  // Replicas that differ in a parameter would never agree on it once it is frozen.
  std::string rule = sync.name;
  if (sync.traits.local())
    for (const Slot& slot : frozen.slots()) rule += " " + slot.name;
  // Version 2 holds nothing for frozen parameters, and its average includes the running statistics.
  return {{"model", "parameters", 1},
          {"optimizer", own_optimizer ? kOpaqueOptimizer : optimizer_kind(config.part_name("optimizer")), 2},
          {"average", "ema", 2},
          {"loss_scaling", "dynamic", 1},
          {"sync", rule, 2},
          {kReplicaScope, rule, 2},
          {"compression", "residuals", 1},
          {"progress", "steps", 1}};
}

void save_kinds(StateWriter& shared, const StateKinds& kinds) {
  for (const StateKind& each : kinds) {
    StateWriter scope = shared.scope(kKinds).scope(each.scope);
    scope.text("kind", each.kind);
    scope.integer("version", each.version);
  }
}

std::string saved_kind(const StateReader& shared, const std::string& scope) {
  const StateReader saved = shared.scope(kKinds).scope(scope);
  return saved.any() ? saved.text("kind") : "";
}

void add_missing_kinds(StateMap& shared, const std::optional<Config>& written_by) {
  constexpr auto kOptimizerName = "optimizer_name", kRule = "sync/rule";
  const StateReader saved(shared);
  if (saved.scope(kKinds).any()) return;
  StateKinds kinds;
  if (saved.has(kOptimizerName) || written_by)
    kinds.push_back(
        {"optimizer", optimizer_kind(saved.has(kOptimizerName) ? saved.text(kOptimizerName)
                                                               : written_by->part_name("optimizer"))});
  if (saved.has(kRule))
    for (const char* scope : {"sync", kReplicaScope}) kinds.push_back({scope, saved.text(kRule)});
  shared.entries.erase(kRule);
  StateWriter writer(shared);
  save_kinds(writer, kinds);
}

void add_missing_prediction(StateMap& shared, const SyncOptions& sync) {
  constexpr auto kPredicts = "sync/predicts";
  const StateReader saved(shared);
  if (sync.traits.delay > 0 && saved_kind(saved, "sync") == sync.name && !saved.has(kPredicts))
    StateWriter(shared).integer(kPredicts, 0);
}

std::vector<std::string> drop_other_kinds(Checkpoint& checkpoint, const StateKinds& expected) {
  std::vector<std::string> notes;
  for (const auto& [scope, kind, version] : expected) {
    const StateReader saved = StateReader(checkpoint.shared).scope(kKinds).scope(scope);
    if (!saved.any()) continue;
    if (saved.integer("version") > version) {
      throw Error(Fault::checkpoint,
                  fmt::format("the checkpoint's {} state has version {}, but this program reads up to {}",
                              scope, saved.integer("version"), version),
                  "resume with the release of Lockstep that wrote it, or a later one");
    }
    if (saved.text("kind") == kind) continue;
    bool held = erase_scope(checkpoint.shared, scope);
    held = erase_scope(checkpoint.mine, scope) || held;
    erase_scope(checkpoint.mine, kReplicaScope + ("/" + scope));
    if (held)
      notes.push_back(
          fmt::format("the {} state is reset: the checkpoint has state for '{}', but this run needs '{}'",
                      scope, excerpt(saved.text("kind")), excerpt(kind)));
  }
  return notes;
}

std::string migrate_frozen_rule(Checkpoint& checkpoint, const SyncTraits& rule, comm::Control& control) {
  const StateReader shared(checkpoint.shared), kind = shared.scope(kKinds).scope("sync");
  if (!kind.any() || kind.integer("version") > 1) return "";
  const std::string own = kReplicaScope + std::string("/sync/");
  if (shared.has("sync/owner") && checkpoint.ranks == control.size()) {
    for (int old = 0; old < checkpoint.ranks; ++old)
      for (auto& [key, entry] : state_of_rank(checkpoint, old, control).entries)
        if (key.starts_with(own)) checkpoint.mine.entries.try_emplace(key, std::move(entry));
  }
  if (rule.fragments == 1) return "";
  checkpoint.shared.entries.erase("sync/arriving");
  checkpoint.mine.entries.erase(own + "arriving");
  return "the fragments of this older checkpoint included frozen parameters and are rebuilt; a fragment that "
         "was in flight is resent in its next turn";
}

}  // namespace lockstep::trainer
