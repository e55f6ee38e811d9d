// A table with a row per box. A row without coordinates stands for an image without objects.
#include <algorithm>
#include <array>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/config/boolean.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/box_columns.h"
#include "data/annotations/readers.h"
#include "data/annotations/table_numbers.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kProbedBoxRows = 200;

struct BoxTable {
  std::string path, encoding;
  char delimiter = ',';
  BoxColumns columns;
};

std::optional<BoxTable> recognise_box_table(const std::string& path, const AnnotationSearch& search) {
  for (const char delimiter : {'\t', ';', '|', ',', ' '}) {
    BoxTable table{path, "", delimiter, {}};
    std::vector<std::vector<std::string>> rows;
    try {
      table.encoding = box_table_encoding(path);
      CellReader reader(path, table.encoding, delimiter);
      for (std::vector<std::string> cells; rows.size() < kProbedBoxRows && reader.next(cells);)
        rows.push_back(cells);
    } catch (const Error&) {
      // Not a table with this delimiter; or a damaged one, which reading it reports.
    }
    auto columns = find_box_columns(path, rows, search);
    // Scores mark the output of a detector that was saved among the images.
    if (!columns || (columns->score && !search.selected)) continue;
    table.columns = *std::move(columns);
    return table;
  }
  return {};
}

class BoxTableReader {
 public:
  BoxTableReader(const BoxTable& table, const ImageIndex& index)
      : table_(table), columns_(table.columns), index_(index), number_(table.path, table.delimiter) {
    set_.path = table.path;
  }

  Annotations read() {
    CellReader reader(table_.path, table_.encoding, table_.delimiter);
    while (reader.next(cells_)) {
      row_ = reader.row();
      // Concatenated tables repeat the header.
      if (row_ <= static_cast<std::int64_t>(columns_.header_rows) || cells_ == columns_.names) continue;
      if (!cell(columns_.file).empty() && !cells_[0].starts_with('#')) add_row();
    }
    const BoxForm form = columns_.form == BoxForm::sized ? likely_form() : columns_.form;
    for (AnnotatedImage& image : set_.images)
      for (AnnotatedBox& box : image.boxes) to_corners(box, form);
    describe(form);
    return std::move(set_);
  }

 private:
  [[nodiscard]] std::string cell(BoxColumns::Column column) const {
    return column && *column < cells_.size() ? cells_[*column] : "";
  }

  [[nodiscard]] Error invalid(const std::string& what) const {
    return {Fault::data, fmt::format("'{}', row {}: {}", table_.path, row_, what),
            "correct or remove the row"};
  }

  AnnotatedImage& image_of_row() {
    const std::string name = cell(columns_.file);
    if (const auto known = entry_of_name_.find(name); known != entry_of_name_.end())
      return set_.images[known->second];
    const auto image = index_.find(name, table_.path);
    const std::size_t next = set_.images.size();
    const std::size_t entry = image ? entry_of_image_.try_emplace(*image, next).first->second : next;
    if (entry == next)
      set_.images.push_back(
          {.name = name,
           .image = image,
           .split = std::string(split_name(split_in_name(cell(columns_.split)))),
           .stated = stated_size(number_(cell(columns_.image_height)), number_(cell(columns_.image_width)))});
    entry_of_name_[name] = entry;
    return set_.images[entry];
  }

  [[nodiscard]] std::array<std::string, 4> coordinate_cells() const {
    std::vector<std::string> parts;
    const std::string packed = cell(columns_.packed);
    for (const std::string_view part : split_at(packed, "[](), ;"))
      if (!part.empty()) parts.emplace_back(part);
    std::array<std::string, 4> texts;
    if (is_missing_cell(packed) || parts.empty()) parts.assign(texts.size(), "");
    if (parts.size() != texts.size()) throw invalid(fmt::format("'{}' is not four numbers", excerpt(packed)));
    for (std::size_t i = 0; i < texts.size(); ++i)
      texts.at(i) = columns_.packed ? parts[columns_.values.at(i)] : cell(columns_.values.at(i));
    return texts;
  }

  void add_row() {
    while (cells_.size() > columns_.names.size() && cells_.back().empty()) cells_.pop_back();
    if (cells_.size() > columns_.names.size())
      throw invalid(
          fmt::format("{} cells, but the table has {} columns", cells_.size(), columns_.names.size()));
    AnnotatedImage& image = image_of_row();
    const auto texts = coordinate_cells();
    if (std::ranges::all_of(texts, is_missing_cell)) return;
    const auto at = [&](std::size_t i) {
      if (const auto number = columns_.packed ? annotation_number(texts.at(i)) : number_(texts.at(i)))
        return *number;
      throw invalid(fmt::format("the coordinate '{}' is not a finite number", excerpt(texts.at(i))));
    };
    const auto flag = [&](BoxColumns::Column column) {
      return number_(cell(column)) == 1.0 || parse_boolean(cell(column)).value_or(false);
    };
    std::string label = columns_.label ? single_spaced(cell(columns_.label)) : kUnnamedClass;
    if (label.empty()) throw invalid("the box has no class");
    if (label.ends_with(".0") && annotation_number(label)) label.erase(label.size() - 2);  // from pandas
    set_.add_box(
        image,
        {at(0), at(1), at(2), at(3), set_.category(label), flag(columns_.crowd), flag(columns_.difficult)},
        table_.path);
  }

  /// The boxes still hold the four values of their rows.
  static void to_corners(AnnotatedBox& box, BoxForm form) {
    if (form == BoxForm::corners) return;
    const double share = form == BoxForm::centre ? 0.5 : 0;
    box.xmin -= share * box.xmax;
    box.ymin -= share * box.ymax;
    box.xmax += box.xmin;
    box.ymax += box.ymin;
  }

  /// The form that leaves fewer boxes outside their images. In a tie, fractions follow YOLO and pixels COCO.
  [[nodiscard]] BoxForm likely_form() const {
    bool relative = true, ordered = columns_.packed.has_value();
    for (const AnnotatedImage& image : set_.images) {
      for (const AnnotatedBox& box : image.boxes) {
        relative = relative && std::max({box.xmin, box.ymin, box.xmax, box.ymax}) <= kLargestFraction;
        ordered = ordered && box.xmin < box.xmax && box.ymin < box.ymax;
      }
    }
    const auto misfits = [&](BoxForm form) {
      std::int64_t count = 0;
      for (const AnnotatedImage& image : set_.images) {
        const PlaneSize size = relative ? PlaneSize{1, 1} : image.stated;
        for (AnnotatedBox box : image.boxes) {
          to_corners(box, form);
          count += size.height > 0 && !fits_in(box, size, relative ? 0.01 : 1) ? 1 : 0;
        }
      }
      return count;
    };
    const std::int64_t as_corner = misfits(BoxForm::corner), as_centre = misfits(BoxForm::centre);
    if (ordered && as_corner > 0 && misfits(BoxForm::corners) == 0) return BoxForm::corners;
    return as_centre < as_corner || (as_centre == as_corner && relative) ? BoxForm::centre : BoxForm::corner;
  }

  void describe(BoxForm form) {
    const auto name = [&](std::size_t column) { return "'" + excerpt(columns_.names[column]) + "'"; };
    std::vector<std::string> coordinates;
    for (const std::size_t column : columns_.values)
      if (!columns_.packed) coordinates.push_back(name(column));
    if (columns_.packed) coordinates.push_back(name(*columns_.packed));
    set_.notes.push_back(
        fmt::format("file names are read from column {}, {}, and {} from {}; --file-column, --label-column "
                    "and --box-columns "
                    "change this",
                    name(columns_.file),
                    columns_.label ? "classes from " + name(*columns_.label) : "all boxes are of one class",
                    form == BoxForm::corners  ? "xmin, ymin, xmax, ymax"
                    : form == BoxForm::corner ? "xmin, ymin, width, height"
                                              : "xcentre, ycentre, width, height",
                    fmt::join(coordinates, ", ")));
  }

  const BoxTable& table_;
  const BoxColumns& columns_;
  const ImageIndex& index_;
  TableNumbers number_;
  Annotations set_;
  std::unordered_map<std::string, std::size_t> entry_of_name_;
  std::unordered_map<std::size_t, std::size_t> entry_of_image_;
  std::vector<std::string> cells_;
  std::int64_t row_ = 0;
};

}  // namespace

std::vector<Annotations> read_box_tables(const AnnotationSearch& search) {
  std::vector<Annotations> sets;
  for (const std::string& path : search.files) {
    const std::string extension = annotation_extension(path);
    if (!search.selected && extension != ".csv" && extension != ".tsv") continue;
    if (const auto table = recognise_box_table(path, search))
      sets.push_back(BoxTableReader(*table, search.images).read());
  }
  return sets;
}

}  // namespace lockstep::data
