// An extra copy of the parameters kept by a synchronisation rule, such as the replicas' starting point.
#pragma once

#include <string_view>

#include "core/device/memory.h"
#include "trainer/step/synchroniser.h"

namespace lockstep::trainer {

class ModelCopy {
 public:
  /// `name` is its scope in a checkpoint. The copy is empty until begin() or load().
  ModelCopy(const SyncContext& site, std::string_view name) : site_(site), name_(name) {}

  [[nodiscard]] bool any() const noexcept { return values_.span.count > 0; }
  /// f32, laid out like the parameters; empty until initialised.
  [[nodiscard]] FlatSpan span() const noexcept { return values_.span; }

  /// Enqueues copying the replica's parameters if the copy is still empty.
  void begin();
  /// Writes nothing if the copy is empty. Blocking; nothing is enqueued.
  void save(StateWriter& writer) const;
  void load(const StateReader& reader);
  /// load() if the copy was saved, otherwise begin(). A resumed run loads the synchronised model before its
  /// own replica, so a missing copy becomes the same on all ranks.
  void load_or_begin(const StateReader& reader);

 private:
  SyncContext site_;
  std::string_view name_;
  FlatArray values_;
};

/// An f32 array of the same size as the parameters.
[[nodiscard]] FlatArray make_values(const SyncContext& site);

}  // namespace lockstep::trainer
