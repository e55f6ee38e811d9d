#include "data/schema/boxes/read_boxes.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kBoxSamplesAtOnce = 256;
constexpr std::int64_t kMostLikelyChannels = 32;
constexpr std::size_t kMostSuggestedFormats = 3;

/// A row of the file that is not padding.
struct UsedRow {
  std::int64_t sample, row;
  std::array<double, kBoxColumns> values;
};

std::vector<UsedRow> used_rows(const StoredTensor& stored, const std::vector<bool>& labelled) {
  const TensorSpec& spec = stored.spec;
  std::vector<UsedRow> used;

  for (std::int64_t first = 0; first < stored.rows; first += kBoxSamplesAtOnce) {
    const std::int64_t count = std::min(kBoxSamplesAtOnce, stored.rows - first);
    const std::vector<double> block = read_numbers(stored, first, count, -1);
    for (std::int64_t i = 0; i < count * spec.shape[0]; ++i) {
      UsedRow next{first + i / spec.shape[0], i % spec.shape[0], {}};
      std::copy_n(block.begin() + i * kBoxColumns, kBoxColumns, next.values.begin());
      if (labelled[static_cast<std::size_t>(next.sample)] && !is_unused_row(next.values))
        used.push_back(next);
    }
  }
  return used;
}

/// Whether boxes in pixels would all lie within the first pixel of a larger image.
bool are_within_one_pixel(const std::vector<LabelledBox>& boxes, PlaneSize image) {
  const auto in_corner = [](const LabelledBox& box) { return box.ymax <= 1 && box.xmax <= 1; };
  const auto fractional = [](const LabelledBox& box) { return box.area() < 1; };
  return image.height > 1 && image.width > 1 && std::ranges::all_of(boxes, in_corner) &&
         std::ranges::any_of(boxes, fractional);
}

bool format_fits(const BoxFormat& format, const std::vector<UsedRow>& rows, const BoxLimits& limits) {
  std::vector<LabelledBox> boxes;
  for (const UsedRow& row : rows) {
    const DecodedBox decoded = format.decode(row.values, limits);
    if (decoded.flaw != BoxFlaw::none && decoded.flaw != BoxFlaw::no_area) return false;
    if (decoded.flaw == BoxFlaw::none) boxes.push_back(decoded.box);
  }
  return 2 * boxes.size() > rows.size() && !are_within_one_pixel(boxes, limits.image);
}

std::string malformed_box_hint(BoxFlaw flaw, const BoxFormat& format, const std::vector<UsedRow>& rows,
                               const BoxLimits& limits) {
  std::vector<std::string> fitting;
  for (const BoxFormat& other : format.alternatives()) {
    const std::string changes = other.changes_from(format);
    const auto implies = [&](const std::string& simpler) {
      return changes.find(simpler) != std::string::npos;
    };
    if (fitting.size() < kMostSuggestedFormats && std::ranges::none_of(fitting, implies) &&
        format_fits(other, rows, limits))
      fitting.push_back(changes);
  }
  const std::string remedy = flaw == BoxFlaw::outside     ? "set data.bad_boxes to clip or drop"
                             : flaw == BoxFlaw::bad_class ? "set data.classes, or set data.bad_boxes to drop"
                                                          : "set data.bad_boxes to drop";
  if (fitting.empty() && flaw == BoxFlaw::outside && limits.image.width <= kMostLikelyChannels)
    return "if the images are stored as [height, width, channels], set data.layout to channels_last; "
           "otherwise correct the file, or " +
           remedy;
  if (fitting.empty()) return "correct the file, or " + remedy;
  return fmt::format("every box of this file is valid if you set {}; otherwise correct the file, or {}",
                     fmt::join(fitting, ", or "), remedy);
}

}  // namespace

FileBoxes read_boxes(const StoredTensor& stored, std::vector<bool> labelled, const BoxLimits& limits,
                     const Options& settings) {
  const BoxFormat format(settings);
  const std::string policy = settings.text("bad_boxes");
  const std::vector<UsedRow> rows = used_rows(stored, labelled);
  FileBoxes file{.boxes = {}, .labelled = std::move(labelled)};
  for (const UsedRow& row : rows) {
    file.starts.resize(static_cast<std::size_t>(row.sample) + 1, file.boxes.size());
    const auto [box, flaw] = format.decode(row.values, limits);
    const bool clips = flaw == BoxFlaw::outside && policy == "clip" && box.area() > 0;
    if (flaw == BoxFlaw::none || clips) {
      file.boxes.push_back(box);
      file.clipped += clips ? 1 : 0;
    } else if (flaw == BoxFlaw::no_area) {
      ++file.without_area;
    } else if (policy != "refuse") {
      ++file.dropped;
    } else {
      throw Error(Fault::data,
                  fmt::format("{}, sample {}, row {}: the box [{:g}] {}", stored.where, row.sample, row.row,
                              fmt::join(row.values, ", "), format.flaw_text(flaw, limits)),
                  malformed_box_hint(flaw, format, rows, limits));
    }
  }
  file.starts.resize(file.labelled.size() + 1, file.boxes.size());
  if (!format.is_relative() && are_within_one_pixel(file.boxes, limits.image))
    throw Error(Fault::data, fmt::format("all boxes of {} are within the first pixel", stored.where),
                "if the coordinates are fractions of the image size, set data.box_coordinates to relative");
  return file;
}

std::unique_ptr<RowReader> make_box_reader(FileBoxes boxes, std::int64_t rows) {
  const auto each = static_cast<std::size_t>(rows * kBoxColumns);
  return rows_from([file = std::move(boxes), each](std::int64_t first, std::int64_t count, std::byte* into) {
    for (std::size_t i = 0; i < static_cast<std::size_t>(count); ++i) {
      const std::size_t sample = static_cast<std::size_t>(first) + i, start = file.starts[sample];
      const std::span target(reinterpret_cast<float*>(into) + i * each, each);
      write_boxes(std::span(file.boxes).subspan(start, file.starts[sample + 1] - start), target);
      if (!file.labelled[sample]) mark_unlabelled(target);
    }
  });
}

}  // namespace lockstep::data
