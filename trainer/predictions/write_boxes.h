// Writes the detections of `lockstep predict`. Of a PredictionSpec, the class names and `numbered_by` apply.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "trainer/metric/detections.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::trainer {

struct SampleDetections {
  data::Origin origin;
  std::vector<Detection> detections;
};

void print_detections(const SampleDetections& sample, const PredictionSpec& form);

/// The extension of `path`, which must have passed check_prediction_path(), selects the format. Throws
/// Fault::data if writing fails, leaving no file behind.
void write_detections(const std::string& path, std::span<const SampleDetections> samples,
                      const PredictionSpec& form);

}  // namespace lockstep::trainer
