// Metrics that a model computes itself and that are not means over samples, such as an AUROC.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

/// One of the datasets that a source provides in turn.
struct EvaluationSet {
  std::string name;             ///< its results are reported as NAME/RESULT; empty: the only one
  std::int64_t microbatch = 0;  ///< if the results depend on it; otherwise 0
  bool names_metrics = false;   ///< the names of the model's metrics already identify the set
};

/// One object serves one evaluation.
class ModelMetrics {
 public:
  virtual ~ModelMetrics() = default;
  /// Called after the forward pass of each microbatch that has samples, unless the module has failed.
  virtual void add() = 0;
  /// Collective; all ranks get the same values. They replace results of the same name. If `control` is null,
  /// only the names matter.
  [[nodiscard]] virtual NamedValues results(comm::Control* control) = 0;
  /// The result that selects the best checkpoint unless eval.best does, and whether larger is better. An
  /// empty name leaves the choice to the trainer.
  [[nodiscard]] virtual std::pair<std::string, bool> criterion() const { return {}; }
  /// Empty if there is only the usual one.
  [[nodiscard]] virtual std::vector<EvaluationSet> sets() const { return {}; }
  /// Makes the source provide this set. Outside an evaluation, it provides the first.
  virtual void select(std::size_t /*set*/) {}
};

}  // namespace lockstep::trainer
