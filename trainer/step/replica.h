// One rank's copy of the model: a Module, its flat arrays, and their working copy in the compute dtype. Knows
// nothing of other ranks.
#pragma once

#include <memory>

#include "core/device/memory.h"
#include "models/module.h"

namespace lockstep::trainer {

class Replica {
 public:
  /// Allocates the arrays and initialises them from the seed. `options` are those the module was created
  /// with. Throws Fault::config for an inconsistent ModuleSpec.
  Replica(std::unique_ptr<models::Module> module, const models::ModuleOptions& options);

  [[nodiscard]] models::Module& module() const noexcept { return *module_; }
  [[nodiscard]] const models::ModuleSpec& spec() const noexcept { return module_->spec(); }
  [[nodiscard]] ParameterStore& store() noexcept { return *store_; }
  [[nodiscard]] const ParameterStore& store() const noexcept { return *store_; }
  [[nodiscard]] Device device() const noexcept { return device_; }

  /// The working copy of the parameters; empty when computing in f32.
  [[nodiscard]] FlatSpan working() const noexcept { return working_.span; }
  /// Enqueues casting `values` into the working copy, and the frozen parameters if they have changed.
  void refresh_working(FlatSpan values, Stream& stream);
  /// A pass over the given master values with the working copy that belongs to them.
  [[nodiscard]] models::Pass pass(models::Mode mode, FlatSpan values) const;

 private:
  std::unique_ptr<models::Module> module_;
  Device device_;
  std::unique_ptr<ParameterStore> store_;  ///< null with ModuleOptions::plan_only
  FlatArray working_, frozen_working_;
  std::int64_t frozen_version_ = -1;  ///< of the store when `frozen_working_` was cast
  Dtype compute_;
  std::uint64_t seed_;
};

}  // namespace lockstep::trainer
