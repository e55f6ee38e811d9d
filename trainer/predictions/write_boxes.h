// Writes the detections of `lockstep predict`. Of a PredictionSpec, `shape` and `units` do not apply.
#pragma once

#include <memory>
#include <span>
#include <string>

#include "trainer/metric/detections.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::trainer {

class DetectionWriter {
 public:
  virtual ~DetectionWriter() = default;
  /// Adds the detections of the next sample. Memory does not grow with the number of samples.
  virtual void add(const data::Origin& origin, std::span<const Detection> detections) = 0;
  /// Flushes the output; only then does the file get its final name.
  virtual void finish() = 0;
};

/// The extension of `path`, which must have passed check_prediction_path(), selects the format; an empty path
/// means the terminal. This and the writer throw Fault::data if writing fails, leaving no file behind.
[[nodiscard]] std::unique_ptr<DetectionWriter> make_detection_writer(const std::string& path,
                                                                     const PredictionSpec& form);

}  // namespace lockstep::trainer
