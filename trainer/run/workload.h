// What a run trains: a Module, and a DataSource each for training and evaluation. A Workload provides them,
// and may act at the stages of a run, as the built-in models and datasets do.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "comm/transport.h"
#include "data/source.h"
#include "models/module.h"
#include "trainer/metric/example.h"
#include "trainer/metric/model_metrics.h"
#include "trainer/optim/optimizer.h"
#include "trainer/setup/run_plan.h"

namespace lockstep::trainer {

/// The trainer first calls the methods in the order in which they are declared.
class Workload {
 public:
  using Messages = std::vector<std::string>;  ///< for the log; empty ones are skipped

  virtual ~Workload() = default;
  [[nodiscard]] virtual WorkloadTraits traits() const { return {}; }
  /// Collective. Reads the metadata of many files; `resumed` is the run directory or empty. Returns early
  /// with the reason that `asked_to_stop`, which may be null, gives on any rank.
  [[nodiscard]] virtual std::string survey(comm::Control& /*control*/, const std::string& /*resumed*/,
                                           const std::function<std::string()>& /*asked_to_stop*/) {
    return {};
  }
  /// Collective. Called once the config is known to be valid.
  virtual void open(comm::World& /*world*/, Device /*device*/) {}

  [[nodiscard]] virtual const data::DataSource& training_data() const = 0;
  /// Never read with eval.split none. Checkpoints record its name: if that changes, earlier results no longer
  /// count as the best.
  [[nodiscard]] virtual const data::DataSource& evaluation_data() const = 0;
  /// `saved` is the checkpoint that the run resumes from, if any.
  virtual void set_plan(const BatchPlan& /*plan*/, const std::optional<ResumePoint>& /*saved*/) {}
  [[nodiscard]] virtual std::unique_ptr<models::Module> make_module(const models::ModuleOptions& options) = 0;
  /// Called at the start of each evaluation; null if all metrics of the model are means.
  [[nodiscard]] virtual std::unique_ptr<ModelMetrics> make_metrics() const { return nullptr; }

  /// Collective. Follows Module::initialise(), for initial weights that depend on the data.
  virtual void initialise(ParameterStore& /*store*/, comm::Control& /*control*/) {}
  /// Collective. The optimizer that the model brings; null: that of the config.
  [[nodiscard]] virtual std::unique_ptr<Optimizer> make_optimizer(const SlotLayout& /*trainable*/) {
    return nullptr;
  }
  /// Compares the data with that on which the loaded `weights` were trained.
  [[nodiscard]] virtual Messages check_weights(const std::string& /*weights*/) const { return {}; }
  /// Collective. Throws if a resumed run was trained on incompatible data.
  [[nodiscard]] virtual Messages check_resume(const std::string& /*run_directory*/,
                                              comm::Control& /*control*/) const {
    return {};
  }
  /// For the start-up summary: those of "optimizer", "schedule", "loss" and "split" that it knows better than
  /// the trainer.
  [[nodiscard]] virtual std::map<std::string, std::string> recipe() const { return {}; }
  /// Called on rank 0, for the start-up summary: what the model gets from the data.
  [[nodiscard]] virtual data::ReadSummary read_summary() const { return {}; }
  /// Called before the first step. May write into the run directory.
  [[nodiscard]] virtual Messages start(const std::string& /*run_directory*/, int /*rank*/) { return {}; }
  /// Called before each step and each evaluation with the number of steps that precede it.
  virtual void set_step(std::int64_t /*step*/) {}
  /// Called with the newest evaluation, also with the one that a checkpoint records.
  virtual void evaluated(std::int64_t /*step*/, const NamedValues& /*values*/) {}
  /// Returns whether the model's own code may change the weights before the first step of an epoch.
  [[nodiscard]] virtual bool acts_between_epochs() const { return false; }
  /// Returns whether the model has itself discarded the gradients of the last step that had NaN or Inf.
  [[nodiscard]] virtual bool discarded_gradients() { return false; }
  /// Collective. Returns whether the hosts have compared their copies of the data in full, and waits at most
  /// `patience_s` for that. Throws Fault::data on all ranks if they differ.
  [[nodiscard]] virtual bool has_compared_copies(double /*patience_s*/) { return true; }
  /// Collective. Called after the last checkpoint of a run that was not stopped, with its last evaluation.
  virtual void finish(std::int64_t /*step*/, const NamedValues& /*values*/) {}
  /// Returns the JSON for read_observed_code(), which the diagnosis uses. It is empty on all ranks if the
  /// user has no Python code.
  [[nodiscard]] virtual std::string observed_code() { return {}; }
  /// Selects examples for the report from an evaluation of so many microbatches; null: none.
  [[nodiscard]] virtual std::unique_ptr<ExampleObserver> observe_examples(
      std::int64_t /*microbatches*/) const {
    return nullptr;
  }
};

/// Throws unless both sources have samples, and tensors of the same names, types and shapes.
void check_sources(const data::DataSource& trained, const data::DataSource& evaluated);

}  // namespace lockstep::trainer
