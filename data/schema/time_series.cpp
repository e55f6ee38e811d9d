#include "data/schema/time_series.h"

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <limits>
#include <optional>
#include <sstream>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/writer.h"
#include "data/schema/cf/cf_time.h"

namespace lockstep::data {
namespace {

constexpr const char* kTimeStepFact = "time_step_s";
/// Months differ by 10 %, and a missing step by 100 %.
constexpr double kTimeStepTolerance = 0.2;
constexpr double kUnknownInterval = std::numeric_limits<double>::quiet_NaN();

bool is_regular_step(double interval, double step) {
  return step > 0 && std::abs(interval - step) <= kTimeStepTolerance * step;
}

/// The median length of the known, nonzero intervals; 0 if there are none.
double median_step(std::vector<double> intervals) {
  std::erase_if(intervals, [](double each) { return std::isnan(each) || each == 0; });
  if (intervals.empty()) return 0;
  for (double& each : intervals) each = std::abs(each);
  const auto middle = intervals.begin() + (std::ssize(intervals) - 1) / 2;
  std::ranges::nth_element(intervals, middle);
  return *middle;
}

const StoredTensor& largest_tensor(const SplitPart& part) {
  return *std::ranges::max_element(part.tensors, {}, [](const StoredTensor& each) {
    return std::pair(each.spec.shape.count(), each.spec.shape.rank());
  });
}

/// Tensors from the second file of a pair are read in the order of the first.
std::optional<Coordinate> times_of(const SplitPart& part) {
  const std::string& rows = largest_tensor(part).coordinate;
  for (const StoredTensor& tensor : part.tensors) {
    // A list along another dimension may happen to be as long as the fields.
    const bool unrelated = tensor.spec.shape.rank() == 0 && !rows.empty() && tensor.coordinate != rows;
    if (unrelated || tensor.file->path() != part.file.path()) continue;
    auto times = find_times(*tensor.file, tensor.path, 0);
    if (times && std::ssize(times->values) == tensor.rows) return times;  // a table may have been transposed
  }
  auto times = times_without_units(*largest_tensor(part).file, rows);
  return times && std::ssize(times->values) == largest_tensor(part).rows ? times : std::nullopt;
}

void mark_recorded_starts(const std::string& recorded, std::size_t first, std::vector<bool>& starts) {
  std::istringstream rows(recorded);
  for (std::size_t row = 0; rows >> row;)
    if (row < starts.size() - first) starts[first + row] = true;
}

std::string duration_of(double seconds) {
  constexpr std::pair<double, const char*> kDurations[] = {{86400, "d"}, {3600, "h"}, {60, "min"}};
  for (const auto& [length, unit] : kDurations)
    if (seconds >= length) return fmt::format("{:.4g} {}", seconds / length, unit);
  return fmt::format("{:.4g} s", seconds);
}

class LeadPairs final : public Dataset {
 public:
  LeadPairs(std::unique_ptr<Dataset> steps, const TimeSeries& series, const LeadOptions& options)
      : steps_(std::move(steps)),
        stored_{static_cast<std::size_t>(options.input), static_cast<std::size_t>(options.target)},
        tensors_{steps_->sample()[stored_[0]], steps_->sample()[stored_[1]]},
        lead_(options.lead),
        step_s_(series.step_s),
        notes_(steps_->notes().begin(), steps_->notes().end()) {
    for (std::int64_t first = 0, end = 1; end <= steps_->size(); ++end) {
      if (end < steps_->size() && !series.starts[static_cast<std::size_t>(end)]) continue;
      if (end - first > lead_) runs_.push_back({size_, first, end - first - lead_});
      size_ += std::max<std::int64_t>(0, end - first - lead_);
      first = end;
    }
    for (const FileRange& file : steps_->files()) {
      const std::int64_t first = pairs_before(file.first);
      files_.push_back({file.path, first, pairs_before(file.first + file.count) - first});
    }
    describe(series, options.trained);
  }

  [[nodiscard]] std::int64_t size() const noexcept override { return size_; }
  [[nodiscard]] std::int64_t scan_limit() const noexcept override { return steps_->scan_limit(); }
  [[nodiscard]] std::span<const TensorSpec> sample() const noexcept override { return tensors_; }
  [[nodiscard]] std::span<const FileRange> files() const noexcept override { return files_; }
  [[nodiscard]] std::span<const std::string> notes() const noexcept override { return notes_; }
  [[nodiscard]] std::int64_t classes() const override { return steps_->classes(); }
  [[nodiscard]] std::string fact(std::string_view key) const override {
    return key == kTimeStepFact ? fmt::format("{}", step_s_) : steps_->fact(key);
  }
  [[nodiscard]] std::string where(std::int64_t index) const override {
    return fmt::format("{} (target: {})", steps_->where(step_of(index)),
                       steps_->where(step_of(index) + lead_));
  }

  void read(std::span<const std::int64_t> indices, SampleBuffers& into) const override {
    for (std::size_t tensor = 0; tensor < tensors_.size(); ++tensor) {
      if (into.tensors.at(tensor) == nullptr) continue;
      std::vector<std::int64_t> steps;
      for (const std::int64_t index : indices) steps.push_back(step_of(index) + (tensor == 0 ? 0 : lead_));
      SampleBuffers buffers{std::vector<std::byte*>(steps_->sample().size(), nullptr)};
      buffers.tensors[stored_[tensor]] = into.tensors[tensor];
      steps_->read(steps, buffers);
    }
  }

 private:
  /// The pairs of one series.
  struct Run {
    std::int64_t first_pair = 0, first_step = 0, count = 0;
  };

  [[nodiscard]] std::int64_t step_of(std::int64_t index) const {
    const Run& run = *std::prev(std::ranges::upper_bound(runs_, index, {}, &Run::first_pair));
    return run.first_step + index - run.first_pair;
  }

  /// How many pairs have their input before this step.
  [[nodiscard]] std::int64_t pairs_before(std::int64_t step) const {
    const auto after = std::ranges::upper_bound(runs_, step, {}, &Run::first_step);
    if (after == runs_.begin()) return 0;
    const Run& run = *std::prev(after);
    return run.first_pair + std::min(run.count, step - run.first_step);
  }

  void describe(const TimeSeries& series, const Dataset* trained) {
    const auto second = std::find(series.starts.begin() + 1, series.starts.end(), true);
    const std::string counts = fmt::format("{} time steps in {} series", steps_->size(),
                                           1 + std::count(second, series.starts.end(), true));
    const std::string gap = second == series.starts.end()
                                ? ""
                                : "; the second starts at " + steps_->where(second - series.starts.begin());
    const char* const remedy = "if the samples are consecutive anyway, set data.series to continuous";
    if (size_ == 0)
      throw Error(Fault::data,
                  fmt::format("data.lead {} leaves no samples of '{}': it has {}{}", lead_,
                              steps_->files().front().path, counts, gap),
                  gap.empty() ? "reduce data.lead, or add time steps"
                              : fmt::format("reduce data.lead, or store the samples in increasing order of "
                                            "time, at regular steps; {}",
                                            remedy));
    notes_.push_back(fmt::format("the target is '{}' {} step(s){} after the input '{}': {} pairs from {}{}",
                                 tensors_[1].name, lead_, step_s_ > 0 ? " of " + duration_of(step_s_) : "",
                                 tensors_[0].name, size_, counts, gap));
    if (!series.time_name.empty() && series.time_name != "time")
      notes_.push_back(fmt::format("the times of the samples are read from '{}'", series.time_name));
    if (!series.unchecked_axis.empty())
      notes_.push_back(
          fmt::format("found no times along '{}', so they were not checked, and the samples are assumed to "
                      "be evenly spaced",
                      series.unchecked_axis));
    if (series.untimed_files)
      notes_.push_back(fmt::format("files without a time coordinate are separate series; {}", remedy));
    const double learned_s = trained ? std::strtod(trained->fact(kTimeStepFact).c_str(), nullptr) : 0;
    if (learned_s > 0 && step_s_ > 0 && !is_regular_step(step_s_, learned_s))
      throw Error(Fault::data,
                  fmt::format("'{}' has time steps of {}, but the training data has steps of {}",
                              steps_->files().front().path, duration_of(step_s_), duration_of(learned_s)),
                  "use the same time step, because data.lead counts steps");
  }

  std::unique_ptr<Dataset> steps_;
  std::vector<std::size_t> stored_;  ///< the tensors of steps_ that become tensors_
  std::vector<TensorSpec> tensors_;
  std::int64_t lead_, size_ = 0;
  double step_s_;
  std::vector<Run> runs_;
  std::vector<FileRange> files_;
  std::vector<std::string> notes_;
};

}  // namespace

TimeSeries find_series(std::span<const SplitPart> parts, bool continuous) {
  TimeSeries series;
  std::vector<double> intervals;  // per sample, since the previous one; up to the last that has a time
  std::optional<Coordinate> before;
  bool in_seconds = true;
  for (const SplitPart& part : parts) {
    const std::size_t first = series.starts.size();
    const auto rows = static_cast<std::size_t>(part.tensors.front().rows);
    if (rows == 0) continue;
    auto times = continuous ? std::nullopt : times_of(part);
    if (times) intervals.resize(first + rows, kUnknownInterval);
    series.starts.resize(first + rows, false);
    for (std::size_t row = 1; times && row < rows; ++row)
      intervals[first + row] = times->values[row] - times->values[row - 1];
    if (times && before && times->units == before->units) {
      intervals[first] = times->values.front() - before->values.back();
    } else if (first > 0 && !continuous) {
      series.starts[first] = true;
      series.untimed_files = series.untimed_files || !times || !before;
    }
    in_seconds = in_seconds && (!times || are_dates(*times));
    if (times && series.time_name.empty()) series.time_name = times->name;
    const std::string& axis = largest_tensor(part).coordinate;
    if (!times && !continuous && !axis.empty()) series.unchecked_axis = axis.substr(axis.rfind('/') + 1);
    mark_recorded_starts(part.fact(kSeriesStartsAttribute), first, series.starts);
    before = std::move(times);
  }
  const double step = median_step(intervals);
  for (std::size_t i = 0; i < intervals.size(); ++i)
    if (!std::isnan(intervals[i]) && !is_regular_step(intervals[i], step)) series.starts[i] = true;
  series.step_s = in_seconds ? step : 0;
  return series;
}

std::vector<bool> series_starts_of(const StoredTensor& tensor, int sample_axes) {
  const Shape shape = tensor.file->dataset(tensor.path).storage().shape;
  const auto length = static_cast<std::size_t>(shape[sample_axes - 1]);
  auto times = find_times(*tensor.file, tensor.path, sample_axes - 1);
  bool time_is_outer = false;  // as in [time, member]: neighbours are not consecutive
  for (int axis = 0; axis + 1 < sample_axes && !times; ++axis)
    if (find_times(*tensor.file, tensor.path, axis)) time_is_outer = true;
  const std::vector<std::string> scales = tensor.file->scales(tensor.path);
  if (!times && !time_is_outer && std::ssize(scales) >= sample_axes)
    times = times_without_units(*tensor.file, scales[static_cast<std::size_t>(sample_axes - 1)]);
  if (times && times->values.size() != length) times.reset();
  std::vector<double> intervals(times ? length : 0, kUnknownInterval);
  for (std::size_t i = 1; times && i < length; ++i) intervals[i] = times->values[i] - times->values[i - 1];
  const double step = median_step(intervals);
  std::vector<bool> starts(static_cast<std::size_t>(tensor.rows * tensor.samples_per_row));
  for (std::size_t i = 0; i < starts.size(); ++i)
    starts[i] = time_is_outer || i % length == 0 || (times && !is_regular_step(intervals[i % length], step));
  const std::string group = tensor.path.substr(0, tensor.path.rfind('/') + 1);
  if (!group.empty())
    mark_recorded_starts(tensor.file->attribute(group, kSeriesStartsAttribute).value_or(""), 0, starts);
  return starts;
}

std::vector<std::int64_t> kept_series_starts(const std::vector<bool>& starts, const std::vector<bool>& held,
                                             bool which) {
  std::vector<std::int64_t> kept;
  const auto is_kept = [&](std::size_t i) { return held[i / (starts.size() / held.size())] == which; };
  std::int64_t sample = 0;
  for (std::size_t i = 0; i < starts.size(); ++i) {
    if (!is_kept(i)) continue;
    if (sample > 0 && (starts[i] || !is_kept(i - 1))) kept.push_back(sample);
    ++sample;
  }
  return kept;
}

std::unique_ptr<Dataset> pair_time_steps(std::unique_ptr<Dataset> steps, const TimeSeries& series,
                                         const LeadOptions& options) {
  if (steps->size() == 0) return steps;
  return std::make_unique<LeadPairs>(std::move(steps), series, options);
}

}  // namespace lockstep::data
