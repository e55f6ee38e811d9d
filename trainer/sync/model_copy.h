// A model that a rule keeps beside its replica, such as the one from which replicas started.
#pragma once

#include <string_view>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class ModelCopy {
 public:
  /// `name`: its scope in a checkpoint. Holds nothing until begin() or load().
  ModelCopy(const SyncSite& site, std::string_view name) : site_(site), name_(name) {}

  [[nodiscard]] bool any() const noexcept { return values_.span.count > 0; }
  /// f32, laid out like the parameters; empty while it holds nothing.
  [[nodiscard]] FlatSpan span() const noexcept { return values_.span; }

  /// Enqueues copying the replica's parameters, where it holds nothing.
  void begin();
  /// Nothing where it holds nothing. Blocking; nothing is enqueued.
  void save(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  SyncSite site_;
  std::string_view name_;
  FlatArray values_;
};

/// An f32 array for as many elements as there are parameters.
[[nodiscard]] FlatArray make_values(const SyncSite& site);

}  // namespace lockstep::trainer
