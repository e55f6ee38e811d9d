// Recognises the columns of a table with a row per box, by their headers or, without a header, by their
// values.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "data/annotations/readers.h"

namespace lockstep::data {

enum class BoxForm : std::uint8_t {
  corners,  ///< xmin, ymin, xmax, ymax
  corner,   ///< xmin, ymin, width, height
  centre,   ///< xcentre, ycentre, width, height
  sized,    ///< x, y, width, height: the values decide between corner and centre
};

struct BoxColumns {
  using Column = std::optional<std::size_t>;
  std::vector<std::string> names;  ///< "1", "2", ... without a header
  std::size_t header_rows = 0;     ///< including titles
  std::size_t file = 0;
  BoxForm form = BoxForm::corners;
  std::array<std::size_t, 4> values{};  ///< in the order of `form`: columns, or positions within `packed`
  Column packed = {};                   ///< one cell with all four: "[10, 20, 30, 40]"
  Column label = {}, image_width = {}, image_height = {}, split = {}, crowd = {}, difficult = {}, score = {};
};

/// `rows` are the first rows of the table `path`. Nothing if it has no boxes or names none of the images.
/// Throws Fault::data for a column that the user selected and the table lacks.
[[nodiscard]] std::optional<BoxColumns> find_box_columns(const std::string& path,
                                                         const std::vector<std::vector<std::string>>& rows,
                                                         const AnnotationSearch& search);

}  // namespace lockstep::data
