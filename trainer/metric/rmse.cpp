// Root mean square error and mean absolute error over all elements of fields that have a target, in the units
// of the data: where predictions and targets are normalised, the error is multiplied by the deviation that
// this divided by.
#include <cmath>
#include <cstddef>
#include <numbers>
#include <vector>

#include "data/grid.h"
#include "trainer/metric/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kRmseSettings[] = {
    {"by_area", SettingType::boolean, "false",
     "latitude-weighted error: weight each grid cell by the cosine of its latitude; if the file has no "
     "latitudes, rows are assumed to run from pole to pole"},
    {"unit", SettingType::real, "0",
     "factor that converts the error to physical units; 0: the standard deviation used to normalise the "
     "targets, if it is the same for all channels",
     "[0,inf)"},
};

class Rmse final : public Metric {
 public:
  /// With `absolute`, the mean absolute error is the first result.
  Rmse(const Options& options, bool absolute)
      : unit_(options.real("unit")), by_area_(options.boolean("by_area")), absolute_(absolute) {}
  [[nodiscard]] std::string_view lacks(const Judged& samples) const noexcept override {
    return samples.classes == 0 && !samples.multi_label ? "" : "fields";
  }
  void prepare(const Judged& samples) override {
    if (by_area_ && samples.grid) areas_ = data::area_weights(samples.grid->fitted(samples.target));
  }
  void add(const Evaluated& batch) override {
    losses_.add(batch);
    if (unit_ == 0) unit_ = batch.unit;
    const std::int64_t per_sample = batch.target_shape.count() / batch.target_shape[0];
    const auto* target = static_cast<const float*>(batch.target);
    const std::int64_t width = batch.target_shape[batch.target_shape.rank() - 1];
    const std::int64_t height =
        batch.target_shape.rank() > 2 ? batch.target_shape[batch.target_shape.rank() - 2] : 1;
    for (std::int64_t i = 0; i < batch.rows * per_sample; ++i) {
      if (std::isnan(target[i])) continue;
      const double error = static_cast<double>(batch.prediction[static_cast<std::size_t>(i)]) - target[i];
      const double weight = !by_area_        ? 1
                            : areas_.empty() ? area(i / width % height, height)
                                             : areas_[static_cast<std::size_t>(i) % areas_.size()];
      squares_ += weight * error * error;
      sizes_ += weight * std::abs(error);
      weights_ += weight;
    }
  }
  [[nodiscard]] std::vector<double> sums() const override {
    return {squares_, weights_, losses_.sum(), losses_.count(), sizes_};
  }
  [[nodiscard]] std::vector<std::pair<std::string, double>> finish(
      std::span<const double> sums) const override {
    std::vector<std::pair<std::string, double>> results{{"rmse", unit_ * std::sqrt(sums[0] / sums[1])},
                                                        {"loss", sums[2] / sums[3]}};
    if (absolute_) results.emplace(results.begin(), "mae", unit_ * sums[4] / sums[1]);
    return results;
  }
  [[nodiscard]] bool larger_is_better() const noexcept override { return false; }

 private:
  /// Cosine of the latitude of the middle of a row, of `rows` equal ones from pole to pole.
  static double area(std::int64_t row, std::int64_t rows) {
    return std::sin((static_cast<double>(row) + 0.5) / static_cast<double>(rows) * std::numbers::pi);
  }

  double unit_;
  bool by_area_, absolute_;
  std::vector<double> areas_;  ///< empty if the data has no latitudes
  LossSums losses_;
  double squares_ = 0, sizes_ = 0, weights_ = 0;
};

}  // namespace

const Registry<Metric>::Row kRmse{
    "rmse", "root mean square error (RMSE) for regression", kRmseSettings,
    [](const Options& options) -> std::unique_ptr<Metric> { return std::make_unique<Rmse>(options, false); }};

const Registry<Metric>::Row kMae{
    "mae", "mean absolute error (MAE) for regression; also reports the RMSE", kRmseSettings,
    [](const Options& options) -> std::unique_ptr<Metric> { return std::make_unique<Rmse>(options, true); }};

}  // namespace lockstep::trainer
