// A workload of one module and two data sources.
#pragma once

#include <memory>
#include <utility>

#include "trainer/run/workload.h"

namespace lockstep::trainer {

class PlainWorkload final : public Workload {
 public:
  PlainWorkload(models::ModuleFactory module, const data::DataSource& training,
                const data::DataSource& evaluation, WorkloadTraits traits)
      : module_(std::move(module)),
        training_(training),
        evaluation_(evaluation),
        traits_(std::move(traits)) {}

  [[nodiscard]] WorkloadTraits traits() const override { return traits_; }
  [[nodiscard]] const data::DataSource& training_data() const override { return training_; }
  [[nodiscard]] const data::DataSource& evaluation_data() const override { return evaluation_; }
  std::unique_ptr<models::Module> make_module(const models::ModuleOptions& options) override {
    return module_(options);
  }

 private:
  models::ModuleFactory module_;
  const data::DataSource &training_, &evaluation_;
  WorkloadTraits traits_;
};

/// The sources must outlive the run.
inline std::unique_ptr<Workload> make_workload(models::ModuleFactory module, const data::DataSource& training,
                                               const data::DataSource& evaluation,
                                               WorkloadTraits traits = {}) {
  return std::make_unique<PlainWorkload>(std::move(module), training, evaluation, std::move(traits));
}

}  // namespace lockstep::trainer
