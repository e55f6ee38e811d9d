// The training data of a workload, for commands that inspect it in one process without a run.
#pragma once

#include <memory>
#include <optional>

#include "trainer/builtin/configured_workload.h"
#include "trainer/builtin/data_sets.h"

namespace lockstep::trainer {

class TrainingData {
 public:
  TrainingData(const Config& config, const ConfiguredWorkload& workload) : own_(workload.own_source(true)) {
    if (own_) return;
    dataset_ = open_dataset(config);
    hdf5_.emplace(training_source(config, *dataset_));
  }

  [[nodiscard]] const data::DataSource& source() const { return *(hdf5_ ? &*hdf5_ : own_.get()); }
  /// Null if the model has its own dataset.
  [[nodiscard]] const data::Dataset* dataset() const noexcept { return dataset_.get(); }
  [[nodiscard]] ModelInputs inputs() const { return {hdf5_ ? &hdf5_->samples() : nullptr, &source()}; }

 private:
  std::unique_ptr<data::DataSource> own_;
  std::unique_ptr<data::Dataset> dataset_;
  std::optional<data::DatasetSource> hdf5_;
};

}  // namespace lockstep::trainer
