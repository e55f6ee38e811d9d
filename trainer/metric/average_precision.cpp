#include "trainer/metric/average_precision.h"

#include <algorithm>
#include <cstring>
#include <functional>
#include <iterator>
#include <optional>
#include <set>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "trainer/metric/rows.h"

namespace lockstep::trainer {

namespace {

constexpr std::size_t kCocoThresholds = 10, kRecallPoints = 101;
/// With COCO's, they fill MatchedDetection::hits.
constexpr std::size_t kMostOwnThresholds = 22;

constexpr Setting kAveragePrecisionSettings[] = {
    {"iou", SettingType::reals, "[0.5]",
     "IoU thresholds at which a detection matches a true box; the first gives the result average_precision"},
    {"min_score", SettingType::real, "0.001", "detections with a lower score are dropped", "[0,1]"},
    {"nms_iou", SettingType::real, "0.45",
     "non-maximum suppression: a detection suppresses those of its class with a lower score and a greater "
     "IoU than this; 1: off",
     "[0,1]"},
    {"max_detections", SettingType::integer, "100", "maximum number of detections per image and class",
     "[1,inf)"},
};

/// `ranked` holds the detections of one class in descending order of score.
double precision_at(std::span<const MatchedDetection> ranked, std::size_t threshold, double boxes) {
  std::vector<double> precision;  // at each true positive
  double counted = 0;
  for (const MatchedDetection& match : ranked) {
    if ((match.ignored >> threshold & 1U) == 0) counted += 1;
    if ((match.hits >> threshold & 1U) != 0)
      precision.push_back(static_cast<double>(precision.size() + 1) / counted);
  }
  for (std::size_t i = precision.size(); i-- > 1;)
    precision[i - 1] = std::max(precision[i - 1], precision[i]);
  double sum = 0;
  std::size_t hit = 0;
  for (std::size_t point = 0; point < kRecallPoints; ++point) {
    const double recall = static_cast<double>(point) * 0.01;  // rounds like numpy.linspace
    while (hit < precision.size() && static_cast<double>(hit + 1) / boxes < recall) ++hit;
    if (hit < precision.size()) sum += precision[hit];
  }
  return sum / kRecallPoints;
}

/// The largest share of a box that lies in one crowd region of its class.
double share_in_crowd(const data::LabelledBox& box, std::span<const data::LabelledBox> crowds) {
  double most = 0;
  for (const data::LabelledBox& crowd : crowds) {
    const data::LabelledBox shared{std::max(box.ymin, crowd.ymin), std::max(box.xmin, crowd.xmin),
                                   std::min(box.ymax, crowd.ymax), std::min(box.xmax, crowd.xmax)};
    if (crowd.label == box.label && shared.area() > 0) most = std::max(most, shared.area() / box.area());
  }
  return most;
}

/// The greatest IoU with a difficult box of its class; 0 if it overlaps another true box more.
double overlap_with_difficult(const data::LabelledBox& box, std::span<const data::LabelledBox> difficult,
                              std::span<const double> other_overlaps) {
  double most = 0;
  for (const data::LabelledBox& each : difficult)
    if (each.label == box.label) most = std::max(most, data::box_iou(box, each));
  return std::ranges::any_of(other_overlaps, [&](double other) { return other >= most; }) ? 0 : most;
}

class AveragePrecision final : public Metric {
 public:
  explicit AveragePrecision(const Options& settings) : settings_(settings), tally_(settings, 0) {}

  [[nodiscard]] std::string_view lacks(const Judged& samples) const noexcept override {
    return samples.boxes ? "" : "bounding boxes";
  }
  void prepare(const Judged& samples) override { tally_ = PrecisionTally(settings_, samples.classes); }

  void add(const Evaluated& batch) override {
    losses_.add(batch);
    const auto classes = static_cast<std::int64_t>(tally_.boxes().size());
    const auto outputs = static_cast<std::size_t>(batch.prediction_shape.count() / batch.prediction_shape[0]);
    for (std::int64_t row = 0; row < batch.rows; ++row) {
      if (!data::has_box_labels(batch.target_row(row))) continue;
      const auto prediction = batch.prediction.subspan(static_cast<std::size_t>(row) * outputs, outputs);
      tally_.add(detections_of(prediction, classes, batch.detection), batch.true_boxes(row),
                 batch.ignored_in(row));
    }
  }

  [[nodiscard]] std::vector<double> sums() const override {
    std::vector<double> all{losses_.sum(), losses_.count()};
    all.insert(all.end(), tally_.boxes().begin(), tally_.boxes().end());
    return all;
  }
  [[nodiscard]] std::optional<std::string> records() const override {
    const auto bytes = std::as_bytes(std::span(tally_.matches()));
    return bytes.empty() ? std::string()
                         : std::string(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  }
  [[nodiscard]] std::vector<std::pair<std::string, double>> finish(
      std::span<const double> sums) const override {
    return finish_gathered(sums, *records());
  }
  [[nodiscard]] std::vector<std::pair<std::string, double>> finish_gathered(
      std::span<const double> sums, std::string_view gathered) const override {
    std::vector<MatchedDetection> matches(gathered.size() / sizeof(MatchedDetection));
    if (!matches.empty()) std::memcpy(matches.data(), gathered.data(), gathered.size());
    auto values = tally_.results(matches, sums.subspan(2));
    const auto per_class =
        std::ranges::find_if(values, [](const auto& each) { return is_class_result(each.first); });
    values.emplace(per_class, "loss", sums[0] / sums[1]);
    return values;
  }
  [[nodiscard]] bool larger_is_better() const noexcept override { return true; }

 private:
  Options settings_;
  PrecisionTally tally_;
  LossSums losses_;
};

}  // namespace

DetectionOptions detection_options(const Options& settings) {
  return {.min_score = settings.real("min_score"),
          .nms_iou = settings.real("nms_iou"),
          .most_per_class = settings.integer("max_detections")};
}

PrecisionTally::PrecisionTally(const Options& settings, std::int64_t classes)
    : thresholds_(settings.reals("iou")),
      most_per_class_(static_cast<std::size_t>(settings.integer("max_detections"))),
      boxes_(static_cast<std::size_t>(classes)) {
  if (thresholds_.empty() || thresholds_.size() > kMostOwnThresholds ||
      !std::ranges::all_of(thresholds_, [](double each) { return each > 0 && each <= 1; }) ||
      std::set(thresholds_.begin(), thresholds_.end()).size() != thresholds_.size())
    throw Error(Fault::config,
                fmt::format("{} must list 1 to {} different thresholds in (0, 1]", settings.where("iou"),
                            kMostOwnThresholds),
                "use, for example, [0.5, 0.75]");
  for (std::size_t i = 0; i < kCocoThresholds; ++i)
    thresholds_.push_back(0.5 + static_cast<double>(i) * ((0.95 - 0.5) / 9));  // rounds like numpy.linspace
}

void PrecisionTally::add(std::vector<Detection> detections, std::span<const data::LabelledBox> truth,
                         const data::IgnoredBoxes& ignored) {
  for (const data::LabelledBox& box : truth) boxes_.at(static_cast<std::size_t>(box.label)) += 1;
  std::ranges::stable_sort(detections, {},
                           [](const Detection& each) { return std::pair(each.box.label, -each.score); });
  for (auto first = detections.begin(); first != detections.end();) {
    const std::int32_t label = first->box.label;
    const auto last =
        std::find_if(first, detections.end(), [&](const Detection& each) { return each.box.label != label; });
    std::vector<data::LabelledBox> own;
    std::ranges::copy_if(truth, std::back_inserter(own),
                         [&](const data::LabelledBox& box) { return box.label == label; });
    const std::span<const Detection> ranked(first, last);
    match_class(ranked.first(std::min(ranked.size(), most_per_class_)), own, ignored);
    first = last;
  }
}

void PrecisionTally::match_class(std::span<const Detection> detections,
                                 std::span<const data::LabelledBox> truth,
                                 const data::IgnoredBoxes& uncounted) {
  std::vector<std::uint32_t> taken(truth.size());  // one bit per threshold
  std::vector<double> overlaps(truth.size());
  for (const Detection& detection : detections) {
    for (std::size_t i = 0; i < truth.size(); ++i) overlaps[i] = data::box_iou(detection.box, truth[i]);
    const double in_crowd = share_in_crowd(detection.box, uncounted.crowds);
    const double on_difficult = overlap_with_difficult(detection.box, uncounted.difficult, overlaps);
    std::uint32_t hits = 0, ignored = 0;
    for (std::size_t threshold = 0; threshold < thresholds_.size(); ++threshold) {
      const std::uint32_t bit = 1U << threshold;
      double least = std::min(thresholds_[threshold], 1 - 1e-10);
      if (on_difficult >= least) {
        ignored |= bit;
        continue;
      }
      std::optional<std::size_t> best;
      for (std::size_t i = 0; i < truth.size(); ++i) {
        if ((taken[i] & bit) != 0 || overlaps[i] < least) continue;
        least = overlaps[i];
        best = i;
      }
      if (!best && in_crowd >= least) ignored |= bit;
      if (!best) continue;
      taken[*best] |= bit;
      hits |= bit;
    }
    matches_.push_back({detection.score, detection.box.label, hits, ignored});
  }
}

std::vector<std::pair<std::string, double>> PrecisionTally::results(std::span<const MatchedDetection> matches,
                                                                    std::span<const double> boxes) const {
  const std::size_t own = thresholds_.size() - kCocoThresholds;
  std::vector<std::pair<std::string, double>> values;
  for (std::size_t i = 0; i < own; ++i) values.emplace_back(fmt::format("ap{:g}", 100 * thresholds_[i]), 0);
  values.emplace_back("ap50_95", 0);
  std::vector<std::vector<MatchedDetection>> ranked(boxes.size());
  for (const MatchedDetection& match : matches)
    ranked.at(static_cast<std::size_t>(match.label)).push_back(match);
  double classes = 0;
  for (std::size_t label = 0; label < boxes.size(); ++label) {
    if (boxes[label] == 0) continue;
    classes += 1;
    std::ranges::stable_sort(ranked[label], std::greater<>(), &MatchedDetection::score);
    for (std::size_t column = 0; column <= own; ++column) {
      const std::size_t count = column < own ? 1 : kCocoThresholds;
      double sum = 0;
      for (std::size_t i = column; i < column + count; ++i)
        sum += precision_at(ranked[label], i, boxes[label]);
      const double precision = sum / static_cast<double>(count);
      values[column].second += precision;
      values.emplace_back(fmt::format("{}{}{}", values[column].first, kClassResultInfix, label), precision);
    }
  }
  for (std::size_t column = 0; column <= own; ++column) values[column].second /= std::max(1.0, classes);
  values.front().first = "average_precision";
  return values;
}

const Registry<Metric>::Row kAveragePrecision{
    "average_precision", "mean average precision (mAP) of detected boxes by COCO's rule",
    kAveragePrecisionSettings, Registry<Metric>::construct<AveragePrecision>};

}  // namespace lockstep::trainer
