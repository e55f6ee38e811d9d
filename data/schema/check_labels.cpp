#include "data/schema/check_labels.h"

#include <algorithm>
#include <numeric>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "data/elements.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kMostLabels = 1 << 24;  ///< of masks: read in a fraction of a second
constexpr std::int64_t kAtOnce = 1 << 16;
/// Marks pixels that do not count in 8-bit masks, as VOC and Cityscapes have them.
constexpr std::int64_t kVoid = 255;

/// Calls `use(sample, label)` for the labels; returns whether these were all.
template <class Use>
bool each_label(const Dataset& dataset, int target, const Use& use) {
  const TensorSpec& spec = dataset.sample()[static_cast<std::size_t>(target)];
  const std::int64_t each = std::max<std::int64_t>(1, spec.shape.count());
  const std::int64_t wanted = std::max<std::int64_t>(
      1, std::min(dataset.scan_limit(), each == 1 ? dataset.size() : kMostLabels / each));
  const std::int64_t stride = std::max<std::int64_t>(1, (dataset.size() + wanted - 1) / wanted);
  std::vector<std::byte> stored;
  std::vector<std::int64_t> samples;
  for (std::int64_t first = 0; first < dataset.size();
       first += stride * static_cast<std::int64_t>(samples.size())) {
    const std::int64_t left = (dataset.size() - first + stride - 1) / stride;
    samples.resize(static_cast<std::size_t>(std::clamp<std::int64_t>(kAtOnce / each, 1, left)));
    for (std::size_t i = 0; i < samples.size(); ++i)
      samples[i] = first + static_cast<std::int64_t>(i) * stride;
    read_tensor(dataset, target, samples, stored);
    for (std::size_t i = 0; i < samples.size() * static_cast<std::size_t>(each); ++i)
      if (!is_missing(stored.data(), spec.dtype, i))
        use(samples[i / static_cast<std::size_t>(each)],
            element_as<std::int64_t>(stored.data(), spec.dtype, i));
  }
  return stride == 1;
}

struct LabelRange {
  std::int64_t least = 0, most = -1;
  std::int64_t below_void = -1;  ///< the largest that is less than 255
  bool whole = true;
};

LabelRange range_of(const Dataset& dataset, int target, std::int64_t ignored) {
  LabelRange range;
  bool any = false;
  range.whole = each_label(dataset, target, [&](std::int64_t, std::int64_t label) {
    if (label == ignored) return;
    range.least = any ? std::min(range.least, label) : label;
    range.most = std::max(range.most, label);
    if (label < kVoid) range.below_void = std::max(range.below_void, label);
    any = true;
  });
  return range;
}

std::string hint_for(const LabelRange& range, std::int64_t label, std::int64_t classes, bool mask) {
  if (range.least == 1 && range.most == classes)
    return fmt::format("the labels range from 1 to {}: set data.first_label to 1", classes);
  if (mask || label == kVoid || label == -1)
    return fmt::format(
        "if label {} should be ignored, set data.ignore_label to {}; otherwise correct the labels, or set "
        "data.classes",
        label, label);
  return "correct the labels, or set data.classes";
}

}  // namespace

Error bad_label(const Dataset& dataset, std::int64_t sample, const TensorSpec& target, std::int64_t label,
                std::int64_t classes) {
  return {Fault::data,
          fmt::format("{}: '{}' is {}, but there are {} classes (0 to {})", dataset.where(sample),
                      target.name, label, classes, classes - 1),
          hint_for({}, label, classes, target.shape.rank() > 0)};
}

std::int64_t count_classes(const Dataset& dataset, int target, std::int64_t ignored) {
  const LabelRange range = range_of(dataset, target, ignored);
  const auto& spec = dataset.sample()[static_cast<std::size_t>(target)];
  const std::string asked = fmt::format("'{}' does not specify the number of classes of '{}'",
                                        dataset.files().front().path, spec.name);
  if (range.most == kVoid && range.below_void < kVoid - 1) {
    throw Error(Fault::config,
                fmt::format("{}; its labels range up to {}, plus 255", asked, range.below_void),
                fmt::format("if label 255 should be ignored, set data.ignore_label to 255; otherwise set "
                            "data.classes to the number of classes"));
  }
  if (range.least == 1 && ignored != 0 && range.whole) {
    throw Error(
        Fault::config, fmt::format("{}; its labels range from 1 to {}", asked, range.most),
        fmt::format("if 1 is the first class, set data.first_label to 1; otherwise set data.classes to {}",
                    range.most + 1));
  }
  constexpr std::int64_t kMostLikelyClasses = 1'000'000;
  if (range.most > std::max(kMostLikelyClasses, dataset.size()))
    throw Error(
        Fault::data,
        fmt::format("{}; its largest label is {}, but it has only {} samples", asked, range.most,
                    dataset.size()),
        "correct the label, or number the classes consecutively; if there are that many, set data.classes");
  if (!range.whole)
    throw Error(Fault::config,
                fmt::format("{}; only some labels were read, and the largest was {}", asked, range.most),
                "set data.classes");
  return range.most + 1;
}

bool check_labels(const Dataset& dataset, int target, std::int64_t classes, std::int64_t ignored) {
  const auto& spec = dataset.sample()[static_cast<std::size_t>(target)];
  std::int64_t counted = 0;
  each_label(dataset, target, [&](std::int64_t sample, std::int64_t label) {
    counted += label == ignored ? 0 : 1;
    if (label == ignored || (label >= 0 && label < classes)) return;
    const Error error = bad_label(dataset, sample, spec, label, classes);
    throw Error(error.fault(), error.what(),
                hint_for(range_of(dataset, target, ignored), label, classes, spec.shape.rank() > 0));
  });
  return counted == dataset.size() * spec.shape.count();
}

}  // namespace lockstep::data
