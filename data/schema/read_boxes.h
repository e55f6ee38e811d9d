// Reads and validates all bounding boxes of one file. They are small, so they stay in memory.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "data/schema/box_format.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

struct FileBoxes {
  std::vector<LabelledBox> boxes;
  std::vector<std::size_t> starts{0};  ///< sample i has the boxes [starts[i], starts[i + 1])
  std::vector<bool> labelled;
  std::int64_t clipped = 0, dropped = 0, without_area = 0;  ///< numbers of boxes
};

/// `stored` has samples of shape [rows, 5]; those that are not `labelled` are skipped. Boxes without area are
/// dropped. Unless data.bad_boxes allows them, throws Fault::data for a malformed box, naming file, sample
/// and row, and the format that would fit.
[[nodiscard]] FileBoxes read_boxes(const StoredTensor& stored, std::vector<bool> labelled,
                                   const BoxLimits& limits, const Options& settings);

/// Reads the samples as f32 [rows, 5] (data/boxes.h). No sample may have more boxes than `rows`.
[[nodiscard]] std::unique_ptr<RowReader> make_box_reader(FileBoxes boxes, std::int64_t rows);

}  // namespace lockstep::data
