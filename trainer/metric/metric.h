// What evaluation measures, exactly, over a split sharded over ranks: sums and counts per microbatch, added
// over ranks at the end, then one number. Every metric sees only the rows that count, so a padded last
// microbatch changes nothing.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "core/config/options.h"
#include "core/config/registry.h"
#include "core/shape.h"
#include "data/source.h"
#include "trainer/metric/detections.h"

namespace lockstep::trainer {

/// One evaluated microbatch on the host, dense. Only the first `rows` samples count.
struct Evaluated {
  std::span<const float> prediction;  ///< [microbatch, ...]; empty when no metric wants it
  std::span<const float> losses;      ///< per loss row (sample, token or pixel), rows of padded samples 0
  /// i32 classes or f32 fields, [microbatch, ...]; NaN where a field has no value.
  const void* target = nullptr;
  Shape prediction_shape;
  Shape target_shape;
  std::int64_t rows = 0;
  bool labels = true;                ///< target holds i32 classes
  std::int64_t ignore_index = -100;  ///< label of rows that do not count
  double unit = 1;                   ///< what a difference of 1 between fields is in the units of the data
  std::span<const float> class_weights = {};     ///< see models::Head
  bool multi_label = false;                      ///< likewise
  DetectionOptions detection = {};               ///< with boxes: how a prediction becomes detections
  std::vector<data::IgnoredBoxes> ignored = {};  ///< with boxes: per row; empty if the split has none

  [[nodiscard]] data::IgnoredBoxes ignored_in(std::int64_t row) const {
    return ignored.empty() ? data::IgnoredBoxes{} : ignored[static_cast<std::size_t>(row)];
  }
  /// The boxes of one sample that a detector must find.
  [[nodiscard]] std::vector<data::LabelledBox> true_boxes(std::int64_t row) const {
    return data::counted_boxes(data::boxes_in(target_row(row)), ignored_in(row));
  }
  /// One sample of an f32 target.
  [[nodiscard]] std::span<const float> target_row(std::int64_t row) const {
    const std::int64_t each = target_shape.count() / target_shape[0];
    return {static_cast<const float*>(target) + row * each, static_cast<std::size_t>(each)};
  }
};

/// The samples that a metric is to judge.
struct Judged {
  std::int64_t classes = 0;                     ///< 0: targets are fields
  Shape target;                                 ///< of one sample
  bool tokens = false;                          ///< a class for each token of a window
  std::shared_ptr<const data::Grid> grid = {};  ///< coordinates of the target; null if there are none
  bool multi_label = false;                     ///< the fields are independent labels
  bool boxes = false;                           ///< bounding boxes of `classes` classes
};

[[nodiscard]] inline Judged judged_samples(const data::Feature& target, bool multi_label = false) {
  return {target.classes, target.shape, target.tokens, target.grid, multi_label, target.boxes};
}

/// The name of a result without its head: "accuracy" for "digit/accuracy".
[[nodiscard]] inline std::string_view result_kind(std::string_view name) {
  return name.substr(name.rfind('/') + 1);
}

/// A result for one class ends with this and its number: "ap50_class_2". The log omits such results.
inline constexpr std::string_view kClassResultInfix = "_class_";
[[nodiscard]] inline bool is_class_result(std::string_view name) {
  return result_kind(name).starts_with("ap") && name.find(kClassResultInfix) != std::string_view::npos;
}

class Metric {
 public:
  virtual ~Metric() = default;
  /// What it needs and these samples are not, such as "one label a sample"; empty: it can judge them.
  [[nodiscard]] virtual std::string_view lacks(const Judged& samples) const noexcept = 0;
  /// Called once before add(). Throws Fault::data if the samples do not support its settings.
  virtual void prepare(const Judged& /*samples*/) {}
  /// Adds one microbatch.
  virtual void add(const Evaluated& batch) = 0;
  /// The running sums, to be added over ranks element by element; finish() reads what came back.
  [[nodiscard]] virtual std::vector<double> sums() const = 0;
  /// Named results from the sums over all ranks; the first one is what "best" looks at.
  [[nodiscard]] virtual std::vector<std::pair<std::string, double>> finish(
      std::span<const double> sums) const = 0;
  /// For a metric that sums cannot express: the bytes that it keeps of its samples, in order. Then
  /// finish_gathered() replaces finish(), and gets the records of all ranks in the order of the split.
  [[nodiscard]] virtual std::optional<std::string> records() const { return std::nullopt; }
  [[nodiscard]] virtual std::vector<std::pair<std::string, double>> finish_gathered(
      std::span<const double> sums, std::string_view /*gathered*/) const {
    return finish(sums);
  }
  /// Whether the first result is better when larger.
  [[nodiscard]] virtual bool larger_is_better() const noexcept = 0;
  /// False when losses suffice: then predictions are not copied to the host.
  [[nodiscard]] virtual bool wants_prediction() const noexcept { return true; }
};

/// "auto" picks by what the data set offers: accuracy for one label per sample, auroc for several,
/// perplexity for tokens, iou for a label per pixel, rmse for fields, average_precision for boxes.
[[nodiscard]] const Registry<Metric>& metrics();

/// The name that "auto" stands for.
[[nodiscard]] std::string automatic_metric(const Judged& samples);

/// The metric called `name` with its settings, or what "auto" stands for with its defaults. Throws
/// Fault::config when it cannot judge such samples: it would read them as something else.
[[nodiscard]] std::unique_ptr<Metric> make_metric(const std::string& name, const Options& settings,
                                                  const Judged& samples);

}  // namespace lockstep::trainer
