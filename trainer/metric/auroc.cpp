// Multi-label classification: the area under the ROC curve and the F1 score, both averaged over labels, and
// the fraction of correct predictions. A target of at least 0.5 is positive, and so is a logit above 0.
//
// Each label keeps a histogram of the logits of its positives and one of its negatives. Counts add up over
// ranks, so results do not depend on the sharding. For the area, two logits in one bin are a tie.
#include <algorithm>
#include <cmath>
#include <cstddef>
#include <numeric>

#include "trainer/metric/rows.h"
#include "trainer/metric/top_classes.h"

namespace lockstep::trainer {

namespace {

/// Bins are equally wide in asinh(logit): 0.004 around a logit of 0, and 0.4 % of a large one, up to 27.
constexpr std::size_t kLogitBins = 2048, kFirstPositiveBin = kLogitBins / 2;
constexpr double kBinsPerUnit = 256;
/// Their histograms take 64 MiB. More labels are pooled as if they were one (the micro average).
constexpr std::int64_t kMostAveragedLabels = 2048;

/// NaN is as wrong as possible.
std::size_t logit_bin(float logit, bool positive) {
  if (std::isnan(logit)) return positive ? 0 : kLogitBins - 1;
  constexpr auto kHalf = static_cast<double>(kFirstPositiveBin);
  const double bin = std::ceil(std::asinh(static_cast<double>(logit)) * kBinsPerUnit) + kHalf - 1;
  return static_cast<std::size_t>(std::clamp(bin, 0.0, 2 * kHalf - 1));
}

/// A mean that leaves out terms without a denominator.
struct MeanOfRatios {
  double sum = 0, terms = 0;
  void add(double numerator, double denominator) {
    if (denominator == 0) return;
    sum += numerator / denominator;
    terms += 1;
  }
  [[nodiscard]] double mean_or(double fallback) const { return terms > 0 ? sum / terms : fallback; }
};

class Auroc final : public Metric {
 public:
  [[nodiscard]] std::string_view lacks(const Judged& samples) const noexcept override {
    return samples.multi_label ? "" : "multi-label targets and loss binary_cross_entropy";
  }
  void add(const Evaluated& batch) override {
    losses_.add(batch);
    const Shape& shape = batch.prediction_shape;
    const auto labels =
        static_cast<std::size_t>(has_label_axis(shape) && shape[1] <= kMostAveragedLabels ? shape[1] : 1);
    const std::size_t points = static_cast<std::size_t>(shape.count() / shape[0]) / labels;
    counts_.resize(labels * 2 * kLogitBins);
    const auto* targets = static_cast<const float*>(batch.target);
    for (std::size_t i = 0; i < static_cast<std::size_t>(batch.rows) * labels * points; ++i) {
      if (std::isnan(targets[i])) continue;
      const bool positive = targets[i] >= 0.5F;
      const std::size_t histogram = i / points % labels * 2 + (positive ? 1 : 0);
      counts_[histogram * kLogitBins + logit_bin(batch.prediction[i], positive)] += 1;
    }
  }
  [[nodiscard]] std::vector<double> sums() const override {
    std::vector<double> all{losses_.sum(), losses_.count()};
    all.insert(all.end(), counts_.begin(), counts_.end());
    return all;
  }
  [[nodiscard]] std::vector<std::pair<std::string, double>> finish(
      std::span<const double> sums) const override {
    const auto total = [](std::span<const double> bins) {
      return std::accumulate(bins.begin(), bins.end(), 0.0);
    };
    MeanOfRatios area, f1;
    double correct = 0;
    for (auto rest = sums.subspan(2); !rest.empty(); rest = rest.subspan(2 * kLogitBins)) {
      const auto negatives = rest.first(kLogitBins), positives = rest.subspan(kLogitBins, kLogitBins);
      double lower = 0, ordered_pairs = 0;
      for (std::size_t bin = 0; bin < kLogitBins; lower += negatives[bin], ++bin)
        ordered_pairs += positives[bin] * (lower + negatives[bin] / 2);
      area.add(ordered_pairs, total(positives) * total(negatives));
      const double hits = total(positives.subspan(kFirstPositiveBin));
      const double false_alarms = total(negatives.subspan(kFirstPositiveBin));
      f1.add(2 * hits, hits + false_alarms + total(positives));
      correct += hits + total(negatives) - false_alarms;
    }
    return {{"auroc", area.mean_or(0.5)},
            {"f1", f1.mean_or(0)},
            {"label_accuracy", correct / total(sums.subspan(2))},
            {"loss", sums[0] / sums[1]}};
  }
  [[nodiscard]] bool larger_is_better() const noexcept override { return true; }

 private:
  LossSums losses_;
  std::vector<double> counts_;  ///< [label, negative or positive, bin]
};

}  // namespace

const Registry<Metric>::Row kAuroc{
    "auroc",
    "area under the ROC curve and F1 score, averaged over labels, for multi-label classification",
    {},
    Registry<Metric>::construct<Auroc>};

}  // namespace lockstep::trainer
