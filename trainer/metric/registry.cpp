// The table of metrics, and what "auto" stands for.
#include "trainer/metric/rows.h"

#include <algorithm>
#include <cmath>

namespace lockstep::trainer {

void LossSums::add(const Evaluated& batch) {
  const auto per_sample = batch.losses.size() / static_cast<std::size_t>(batch.prediction_shape[0]);
  const auto rows = per_sample * static_cast<std::size_t>(batch.rows);
  // One label per loss row: rows labelled `ignore_index` carry no loss and do not count.
  const bool labelled =
      batch.labels && batch.target_shape.count() == static_cast<std::int64_t>(batch.losses.size());
  const auto* labels = labelled ? static_cast<const std::int32_t*>(batch.target) : nullptr;
  const auto lacks_target = [&](std::size_t sample) {
    const auto each = static_cast<std::size_t>(batch.target_shape.count() / batch.target_shape[0]);
    return std::ranges::all_of(std::span(static_cast<const float*>(batch.target) + sample * each, each),
                               [](float value) { return std::isnan(value); });
  };
  for (std::size_t row = 0; row < rows; ++row) {
    if (labels != nullptr && labels[row] == batch.ignore_index) continue;
    if (!batch.labels && lacks_target(row / per_sample)) continue;
    sum_ += static_cast<double>(batch.losses[row]);
    const bool weighted = labels != nullptr && !batch.class_weights.empty();
    count_ += weighted ? static_cast<double>(batch.class_weights[static_cast<std::size_t>(labels[row])]) : 1;
  }
}

const Registry<Metric>& metrics() {
  static const Registry<Metric>::Row kAuto{
      "auto", "select the metric from the dataset's targets", {}, nullptr};
  static const Registry<Metric>::Row kRows[] = {kAuto, kAccuracy, kPerplexity, kRmse,
                                                kMae,  kIou,      kAuroc,      kAveragePrecision};
  static const Registry<Metric> kTable("metric", kRows);
  return kTable;
}

std::string automatic_metric(const Judged& samples) {
  if (samples.boxes) return "average_precision";
  if (samples.multi_label) return "auroc";
  if (samples.classes == 0) return "rmse";
  if (samples.tokens) return "perplexity";
  return samples.target.rank() == 0 ? "accuracy" : "iou";
}

std::unique_ptr<Metric> make_metric(const std::string& name, const Options& settings, const Judged& samples) {
  const bool automatic = name == "auto";
  const std::string chosen = automatic ? automatic_metric(samples) : name;
  // Settings given for a metric that was not chosen by name have no effect.
  auto metric = metrics().create(chosen, automatic ? Options::of(metrics().row(chosen).settings) : settings);
  std::string needed(metric->lacks(samples));
  if (samples.boxes && chosen != automatic_metric(samples)) needed = "other targets";
  if (needed.empty()) {
    metric->prepare(samples);
    return metric;
  }
  throw Error(Fault::config,
              "metric '" + name + "' needs " + needed + ", but the dataset has " +
                  (samples.boxes          ? "bounding boxes"
                   : samples.multi_label  ? "multi-label targets"
                   : samples.classes == 0 ? "regression targets"
                                          : "targets " + samples.target.text() + " of " +
                                                std::to_string(samples.classes) + " classes"),
              "set metric.name to " + automatic_metric(samples));
}

}  // namespace lockstep::trainer
