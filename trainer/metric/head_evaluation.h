// Accumulates the loss and the metric of one head over a rank's microbatches.
#pragma once

#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

class HeadEvaluation {
 public:
  /// If `configurable`, the metric "auto" stands for that of `options`. `replica` and `data` must outlive
  /// this object. Throws Fault::config if head, metric and data do not match.
  HeadEvaluation(const Replica& replica, std::size_t head, const data::SourceSpec& data,
                 const EvaluationOptions& options, bool configurable);

  [[nodiscard]] const models::Head& head() const noexcept { return module_.spec().heads[index_]; }
  [[nodiscard]] bool has_metric() const noexcept { return metric_ != nullptr; }
  [[nodiscard]] const std::string& metric_name() const noexcept { return metric_name_; }
  [[nodiscard]] bool larger_is_better() const noexcept { return metric_ && metric_->larger_is_better(); }
  /// The units of an RMSE.
  [[nodiscard]] const std::string& units() const noexcept { return units_; }
  /// Only with a metric: the target, and the microbatch that was added last.
  [[nodiscard]] const data::Feature& target() const noexcept { return *target_; }
  [[nodiscard]] const Evaluated& last() const noexcept { return last_; }

  /// Enqueues reading the results of a forward pass. Synchronise the stream before the next two calls.
  void read(Stream& compute);
  /// Adds the output to a weighted mean over augmented views, which add() then evaluates.
  void add_view(float weight);
  void add(const Microbatch& batch);

  /// Collective, unless `control` is null: then they cover only this rank.
  [[nodiscard]] std::vector<std::pair<std::string, double>> results(comm::Control* control) const;
  [[nodiscard]] bool has_labels(comm::Control* control) const;

 private:
  void prepare_metric(const EvaluationOptions& options, bool configurable);
  void check_boxes(const BatchTensor& target, std::int64_t rows) const;
  void check_target(const BatchTensor& target, std::int64_t rows) const;

  models::Module& module_;
  std::size_t index_;
  const data::Feature* target_ = nullptr;
  std::unique_ptr<Metric> metric_;
  std::string metric_name_ = "loss", units_;
  Evaluated last_;
  std::vector<float> losses_, output_, mean_output_;
  FlatArray mean_loss_;  ///< without a metric: one f32 on the device
  double loss_sum_ = 0, labels_ = 0;
};

}  // namespace lockstep::trainer
