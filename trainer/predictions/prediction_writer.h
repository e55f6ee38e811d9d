// Writes predictions as a terminal table, CSV, JSON Lines or HDF5.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "core/shape.h"
#include "data/inference/unlabelled_samples.h"
#include "trainer/metric/top_classes.h"

namespace lockstep::trainer {

/// Describes the prediction for each sample.
struct PredictionSpec {
  std::vector<std::string> classes;  ///< class names; empty for regression
  Shape shape;                       ///< labels or values per sample: [], [height, width], ...
  std::string units;                 ///< units of regression values; empty if unknown
  std::string numbered_by;           ///< as data::UnlabelledSamples
  std::int64_t samples = 0;
  bool multi_label = false;  ///< the classes are independent labels, of which any number may apply
  bool has_origins = false;  ///< the samples have an Origin::name
  /// Per channel, if f32 cannot resolve the predictions: the mean, which the values given to add() then lack.
  std::vector<double> offset = {};

  /// The values of a regression in the units of the data.
  [[nodiscard]] std::vector<double> numbers(std::span<const float> values) const;

  /// One class, or one number.
  [[nodiscard]] bool single() const noexcept { return shape.count() == 1; }
};

class PredictionWriter {
 public:
  virtual ~PredictionWriter() = default;
  /// Adds the next sample's prediction: probabilities [classes, shape...], or values [shape...] in the units
  /// of the data.
  virtual void add(const data::Origin& origin, std::span<const float> values) = 0;
  /// Flushes the output; only then does the file get its final name. Throws Fault::data if writing fails.
  virtual void finish() = 0;
};

/// Throws Fault::config for an unsupported extension, and Fault::data if writing to `path` would destroy
/// other data. Modifies nothing.
void check_prediction_path(const std::string& path);

/// Selects the format by the extension of `path`; an empty path means the terminal. Throws Fault::config if
/// the format cannot represent these predictions.
[[nodiscard]] std::unique_ptr<PredictionWriter> make_prediction_writer(const std::string& path,
                                                                       const PredictionSpec& form);

/// The formats, each in its own file.
[[nodiscard]] std::unique_ptr<PredictionWriter> predictions_on_terminal(const PredictionSpec& form);
[[nodiscard]] std::unique_ptr<PredictionWriter> predictions_as_csv(const std::string& path,
                                                                   const PredictionSpec& form);
[[nodiscard]] std::unique_ptr<PredictionWriter> predictions_as_json(const std::string& path,
                                                                    const PredictionSpec& form);
[[nodiscard]] std::unique_ptr<PredictionWriter> predictions_as_hdf5(const std::string& path,
                                                                    const PredictionSpec& form);

}  // namespace lockstep::trainer
