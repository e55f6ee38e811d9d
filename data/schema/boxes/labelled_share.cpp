#include "data/schema/boxes/labelled_share.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/boxes.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {
namespace {

class LabelledShare final : public Dataset {
 public:
  /// The first `labelled` samples of `all` keep their labels.
  LabelledShare(std::unique_ptr<Dataset> all, std::int64_t labelled, const Options& settings)
      : all_(std::move(all)), labelled_(labelled), notes_(all_->notes().begin(), all_->notes().end()) {
    const bool drops = settings.text("unlabelled") == "drop";
    for (const FileRange& file : all_->files()) {
      const std::int64_t first = std::ssize(kept_);
      for (std::int64_t sample = file.first; sample < file.first + file.count; ++sample)
        if (!drops || (sample < labelled_ && is_labelled_sample(*all_, sample))) kept_.push_back(sample);
      if (std::ssize(kept_) > first) files_.push_back({file.path, first, std::ssize(kept_) - first});
    }
    if (labelled_ < all_->size())
      notes_.push_back(fmt::format("training uses the labels of only the first {} of {} samples", labelled_,
                                   all_->size()));
    if (std::ssize(kept_) < all_->size())
      notes_.push_back(
          fmt::format("training leaves out {} unlabelled samples", all_->size() - std::ssize(kept_)));
  }

  [[nodiscard]] std::int64_t size() const noexcept override { return std::ssize(kept_); }
  [[nodiscard]] std::int64_t scan_limit() const noexcept override {
    return std::min(size(), all_->scan_limit());
  }
  [[nodiscard]] std::span<const TensorSpec> sample() const noexcept override { return all_->sample(); }
  [[nodiscard]] std::span<const FileRange> files() const noexcept override { return files_; }
  [[nodiscard]] std::span<const std::string> notes() const noexcept override { return notes_; }
  [[nodiscard]] std::int64_t classes() const override { return all_->classes(); }
  [[nodiscard]] std::string fact(std::string_view key) const override { return all_->fact(key); }
  [[nodiscard]] std::string where(std::int64_t index) const override {
    return all_->where(kept_.at(static_cast<std::size_t>(index)));
  }

  void read(std::span<const std::int64_t> indices, SampleBuffers& into) const override {
    std::vector<std::int64_t> samples;
    for (const std::int64_t index : indices) samples.push_back(kept_.at(static_cast<std::size_t>(index)));
    all_->read(samples, into);
    const auto tensor = static_cast<std::size_t>(box_tensor(*all_));
    auto* const targets = reinterpret_cast<float*>(into.tensors[tensor]);
    const auto each = static_cast<std::size_t>(sample()[tensor].shape.count());
    for (std::size_t i = 0; targets != nullptr && i < samples.size(); ++i)
      if (samples[i] >= labelled_) mark_unlabelled({targets + i * each, each});
  }

 private:
  std::unique_ptr<Dataset> all_;
  std::int64_t labelled_;
  std::vector<std::int64_t> kept_;  ///< indices into all_
  std::vector<FileRange> files_;
  std::vector<std::string> notes_;
};

std::int64_t labelled_count_of(const Options& settings, std::int64_t samples) {
  const double fraction = settings.real("labelled_fraction");
  const std::int64_t count = settings.integer("labelled_count");
  if (count > 0 && fraction < 1)
    throw Error(Fault::config,
                fmt::format("{} and {} are both set", settings.where("labelled_fraction"),
                            settings.where("labelled_count")),
                "remove one of them");
  return std::min(
      samples,
      count > 0 ? count : std::max<std::int64_t>(1, std::llround(fraction * static_cast<double>(samples))));
}

}  // namespace

int box_tensor(const Dataset& set) {
  const auto tensors = set.sample();
  const auto found = std::ranges::find_if(tensors, &TensorSpec::boxes);
  return found == tensors.end() ? -1 : static_cast<int>(found - tensors.begin());
}

bool is_labelled_sample(const Dataset& set, std::int64_t sample) {
  std::vector<std::byte> target;
  read_tensor(set, box_tensor(set), {&sample, 1}, target);
  return has_box_labels({reinterpret_cast<const float*>(target.data()), 1});
}

bool has_labelled_sample(const Dataset& set) {
  if (box_tensor(set) < 0 || set.scan_limit() < set.size()) return true;
  for (std::int64_t sample = 0; sample < set.size(); ++sample)
    if (is_labelled_sample(set, sample)) return true;
  return false;
}

std::unique_ptr<Dataset> keep_labelled_share(std::unique_ptr<Dataset> set, const Options& settings) {
  const std::int64_t labelled = labelled_count_of(settings, set->size());
  if (labelled == set->size() && settings.text("unlabelled") == "keep") return set;
  const std::string file = set->files().front().path;
  if (box_tensor(*set) < 0)
    throw Error(Fault::config,
                "data.labelled_fraction, data.labelled_count and data.unlabelled need boxes, but '" + file +
                    "' has other targets",
                "remove these settings");
  auto share = std::make_unique<LabelledShare>(std::move(set), labelled, settings);
  if (has_labelled_sample(*share)) return share;
  throw Error(Fault::config, fmt::format("none of the first {} samples of '{}' is labelled", labelled, file),
              "list the labelled files first, or increase data.labelled_fraction or data.labelled_count");
}

}  // namespace lockstep::data
