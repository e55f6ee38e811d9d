// Registry entries of the synchronisation rules, each defined in its rule's source file.
#pragma once

#include "trainer/sync/registry.h"

namespace lockstep::trainer {

template <class Rule>
std::unique_ptr<Synchroniser> make_rule(const Options& options, const SyncContext& site) {
  return std::make_unique<Rule>(options, site);
}

extern const SyncRegistry::Row kBulk;
extern const SyncRegistry::Row kLocalSgd;
extern const SyncRegistry::Row kDelayed;
extern const SyncRegistry::Row kSlowMo;
extern const SyncRegistry::Row kGossip;
extern const SyncRegistry::Row kEasgd;
extern const SyncRegistry::Row kAdasum;
extern const SyncRegistry::Row kDiloco;
extern const SyncRegistry::Row kHybrid;
extern const SyncRegistry::Row kBoundedStaleness;

}  // namespace lockstep::trainer
