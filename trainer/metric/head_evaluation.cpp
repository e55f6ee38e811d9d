#include "trainer/metric/head_evaluation.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/vector/vector.h"
#include "trainer/metric/average_precision.h"

namespace lockstep::trainer {

namespace {

/// The standard deviation by which all channels were divided; 0 if each has its own.
double common_scale(const data::Feature& target) {
  const auto& scale = target.scale;
  if (scale.empty()) return 1;
  return std::ranges::count(scale, scale[0]) == std::ssize(scale) ? scale[0] : 0;
}

/// Logits may have more classes than the data, as with a padded vocabulary.
void check_output_shape(const models::Head& head, const data::Feature& target, std::int64_t microbatch) {
  const Shape& output = head.output;
  const std::int64_t targets = microbatch * target.shape.count();
  if (target.boxes) {
    if (output.rank() > 2 && output[0] == microbatch && output[1] == 4 + target.classes &&
        target.shape.rank() == 2 && target.shape[1] == data::kBoxColumns)
      return;
    throw Error(
        Fault::config,
        fmt::format("head '{}' has output shape {}, which does not fit boxes {} of {} classes", head.name,
                    output.text(), target.shape.text(), target.classes),
        "use a detector, whose output is [N, 4 + classes, candidates]; if the target is not boxes, set "
        "data.boxes to off");
  }
  if (output.rank() > 0 && output[0] == microbatch) {
    if (target.classes == 0 && output.count() == targets) return;
    if (target.classes > 0 && output.rank() > 1 && (target.tokens || output.rank() != 3)) {
      const std::int64_t classes = output[target.tokens ? output.rank() - 1 : 1];
      if (classes >= target.classes && output.count() == targets * classes) return;
    }
  }
  throw Error(
      Fault::config,
      fmt::format("head '{}' has output shape {}, which does not fit {} targets of shape {} with {} classes",
                  head.name, output.text(), microbatch, target.shape.text(), target.classes),
      "use [N, K] or [N, K, H, W] for K classes, [N, T, K] with Feature::tokens for sequences, or the "
      "target's shape for regression");
}

}  // namespace

HeadEvaluation::HeadEvaluation(const Replica& replica, std::size_t head, const data::SourceSpec& data,
                               const EvaluationOptions& options, bool configurable)
    : module_(replica.module()), index_(head) {
  const models::Head& spec = this->head();
  if (!spec.target.empty() || !spec.metric.empty()) target_ = &data.at(spec.target);
  if (spec.metric.empty()) {
    mean_loss_ = make_array(replica.device(), Dtype::f32, 1);
  } else {
    prepare_metric(options, configurable);
  }
}

void HeadEvaluation::prepare_metric(const EvaluationOptions& options, bool configurable) {
  if (target_->dtype != (target_->classes > 0 && !target_->boxes ? Dtype::i32 : Dtype::f32)) {
    throw Error(Fault::config,
                fmt::format("target '{}' has type {} and {} classes", target_->name, name_of(target_->dtype),
                            target_->classes),
                "use i32 and set Feature::classes for class labels, or f32 for continuous values");
  }

  const Judged samples = judged_samples(*target_, head().multi_label);
  const std::string name = configurable && head().metric == "auto" ? options.metric : head().metric;
  const Options settings =
      name == options.metric ? options.metric_settings : Options::of(metrics().row(name).settings);
  metric_ = make_metric(name, settings, samples);
  metric_name_ = name == "auto" ? automatic_metric(samples) : name;

  const double scale = common_scale(*target_);
  const bool unit_given = (name == "rmse" || name == "mae") && settings.real("unit") > 0;
  units_ = !unit_given && scale == 0 ? "deviations" : target_->units;
  last_.unit = scale > 0 ? scale : 1;
  last_.prediction_shape = head().output;
  last_.labels = target_->dtype == Dtype::i32;
  last_.ignore_index = head().ignore_index;
  last_.class_weights = head().class_weights;
  last_.multi_label = head().multi_label;
  if (target_->boxes) {
    last_.detection =
        detection_options(name == "auto" ? Options::of(metrics().row(metric_name_).settings) : settings);
    last_.detection.image = target_->image;
  }

  const std::int64_t targets = options.microbatch * target_->shape.count();
  check_output_shape(head(), *target_, options.microbatch);
  losses_.resize(static_cast<std::size_t>(last_.labels ? targets : options.microbatch));
  if (metric_->wants_prediction() || options.show || options.views > 1)
    output_.resize(static_cast<std::size_t>(head().output.count()));
}

void HeadEvaluation::read(Stream& compute) {
  if (!metric_) {
    vector::fill(mean_loss_.span, 0, compute);
    return module_.add_loss(index_, static_cast<float*>(mean_loss_.span.data), compute);
  }
  module_.read_losses(index_, losses_.data(), compute);
  if (!output_.empty()) module_.read_output(index_, output_.data(), compute);
}

void HeadEvaluation::add_view(float weight) {
  mean_output_.resize(output_.size());
  for (std::size_t i = 0; i < output_.size(); ++i) mean_output_[i] += weight * output_[i];
}

void HeadEvaluation::check_boxes(const BatchTensor& target, std::int64_t rows) const {
  const auto values = target.values<float>().first(static_cast<std::size_t>(rows * target_->shape.count()));
  for (std::size_t i = data::kBoxColumns - 1; i < values.size(); i += data::kBoxColumns) {
    if (!(values[i] >= static_cast<float>(target_->classes))) continue;
    throw Error(Fault::data,
                fmt::format("target '{}' has a box of class {}, but only {} classes", target.name, values[i],
                            target_->classes),
                "correct the label or the number of classes");
  }
}

/// Metrics index arrays by label.
void HeadEvaluation::check_target(const BatchTensor& target, std::int64_t rows) const {
  const std::int64_t each = target_->shape.count();
  if (target.dtype != target_->dtype || target.shape.count() != head().output[0] * each) {
    throw Error(Fault::data,
                fmt::format("target '{}' is {} {}, which differs from its Feature", target.name,
                            name_of(target.dtype), target.shape.text()),
                "pad the batch to the declared shape, or leave the head's metric empty");
  }
  if (target_->boxes) check_boxes(target, rows);
  if (!last_.labels) return;
  for (const std::int32_t label :
       target.values<std::int32_t>().first(static_cast<std::size_t>(rows * each))) {
    if (label == last_.ignore_index || (label >= 0 && label < target_->classes)) continue;
    throw Error(
        Fault::data,
        fmt::format("target '{}' has label {}, but only {} classes", target.name, label, target_->classes),
        "correct the label or the number of classes");
  }
}

void HeadEvaluation::add(const Microbatch& batch) {
  const double labels =
      module_.spec().counts_in_forward ? module_.counted() : module_.loss_denominator(index_, batch);
  labels_ += labels;
  if (!metric_) {
    float mean = 0;
    copy_to_host(mean_loss_.span, &mean);
    if (labels > 0) loss_sum_ += labels * static_cast<double>(mean);
    return;
  }
  const BatchTensor& target = batch.at(head().target);
  check_target(target, batch.rows);
  if (!mean_output_.empty()) {
    output_ = std::exchange(mean_output_, {});
    module_.losses_of(index_, output_.data(), batch, losses_.data());
  }
  last_.prediction = output_;
  last_.losses = losses_;
  last_.target = target.data;
  last_.target_shape = last_.labels || target_->boxes ? target.shape : head().output;
  last_.rows = batch.rows;
  last_.ignored.clear();
  for (std::size_t row = 0; target_->ignored && row < static_cast<std::size_t>(batch.rows); ++row)
    last_.ignored.push_back(target_->ignored->at(static_cast<std::size_t>(batch.indices.at(row))));
  metric_->add(last_);
}

std::vector<std::pair<std::string, double>> HeadEvaluation::results(comm::Control* control) const {
  std::vector<double> sums = metric_ ? metric_->sums() : std::vector{loss_sum_, labels_};
  if (control != nullptr) {
    // A rank without samples may not know how many sums there are.
    sums.resize(static_cast<std::size_t>(control->maximum(static_cast<double>(sums.size()))));
    control->sum(sums);
  }
  if (!metric_) return {{"loss", sums[0] / sums[1]}};
  const std::optional<std::string> own = metric_->records();
  if (!own || control == nullptr) return metric_->finish(sums);
  std::string gathered;  // ranks evaluate consecutive parts of the split
  for (const std::string& each : control->gather(*own)) gathered += each;
  return metric_->finish_gathered(sums, gathered);
}

bool HeadEvaluation::has_labels(comm::Control* control) const {
  return (control != nullptr ? control->maximum(labels_) : labels_) > 0;
}

}  // namespace lockstep::trainer
