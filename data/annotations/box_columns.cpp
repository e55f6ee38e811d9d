#include "data/annotations/box_columns.h"

#include <algorithm>
#include <cctype>
#include <cmath>
#include <span>
#include <tuple>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/numbers.h"
#include "data/table/layout.h"

namespace lockstep::data {
namespace {

using BoxRow = std::vector<std::string>;
using BoxColumn = BoxColumns::Column;

constexpr std::size_t kMostBoxTitleRows = 20;

/// Spellings of the four coordinates, the preferred first. The "box" stands for any prefix that means one.
constexpr std::string_view kBoxLeft = "xmin minx x0 x1 left xleft xtl tlx startx xstart topleftx upperleftx";
constexpr std::string_view kBoxTop = "ymin miny y0 y1 top ytop ytl tly starty ystart toplefty upperlefty";
constexpr std::string_view kBoxRight =
    "xmax maxx x2 x1 right xright xbr brx endx xend bottomrightx lowerrightx";
constexpr std::string_view kBoxBottom =
    "ymax maxy y2 y1 bottom ybottom ybr bry endy yend bottomrighty lowerrighty";
constexpr std::string_view kBoxWidth = "boxwidth boxw bw w width", kBoxHeight = "boxheight boxh bh h height";
constexpr std::array<std::pair<BoxForm, std::array<std::string_view, 4>>, 4> kBoxSpellings{
    {{BoxForm::corners, {kBoxLeft, kBoxTop, kBoxRight, kBoxBottom}},
     {BoxForm::centre,
      {"xcenter xcentre centerx centrex cx xc xmid", "ycenter ycentre centery centrey cy yc ymid", kBoxWidth,
       kBoxHeight}},
     {BoxForm::corner, {kBoxLeft, kBoxTop, kBoxWidth, kBoxHeight}},
     {BoxForm::sized, {"x", "y", kBoxWidth, kBoxHeight}}}};

/// "boxxmin" for "BBox X-min (normalised)".
std::string box_header_key(const std::string& header) {
  std::string key;
  for (const char c : to_lower_ascii(header))
    if (std::isalnum(static_cast<unsigned char>(c)) != 0) key += c;
  for (const std::string_view unit : {"normalized", "normalised", "norm", "relative", "rel", "pixels", "px"})
    if (key.ends_with(unit)) key.erase(key.size() - unit.size());
  for (const std::string_view prefix : {"boundingbox", "bndbox", "bbox", "bb", "roi", "rect"})
    if (key.starts_with(prefix)) return "box" + key.substr(prefix.size());
  return key;
}

/// Hands out each column once.
class BoxHeader {
 public:
  explicit BoxHeader(const BoxRow& names) : taken_(names.size()) {
    for (const std::string& name : names) keys_.push_back(box_header_key(name));
  }

  BoxColumn take(std::string_view spellings) {
    for (const std::string_view spelling : split_at(spellings, " ")) {
      for (std::size_t column = 0; column < keys_.size(); ++column) {
        if (taken_[column] || (keys_[column] != spelling && keys_[column] != "box" + std::string(spelling)))
          continue;
        taken_[column] = true;
        return column;
      }
    }
    return {};
  }

  bool take_coordinates(BoxColumns& columns) {
    for (const auto& [form, spellings] : kBoxSpellings) {
      BoxHeader trial = *this;
      std::array<BoxColumn, 4> found{};
      for (std::size_t i = 0; i < found.size(); ++i) found.at(i) = trial.take(spellings.at(i));
      if (!std::ranges::all_of(found, [](BoxColumn each) { return each.has_value(); })) continue;
      std::ranges::transform(found, columns.values.begin(), [](BoxColumn each) { return *each; });
      columns.form = form;
      *this = std::move(trial);
      return true;
    }
    return false;
  }

  void mark(std::size_t column) { taken_[column] = true; }
  [[nodiscard]] bool is_free(std::size_t column) const { return !taken_[column]; }

 private:
  std::vector<std::string> keys_;
  std::vector<bool> taken_;
};

class BoxColumnFinder {
 public:
  BoxColumnFinder(const std::string& path, std::span<const BoxRow> rows, const AnnotationSearch& search)
      : path_(path), rows_(rows), search_(search) {}

  std::optional<BoxColumns> by_header(std::size_t row) {
    columns_ = {.names = rows_[row], .header_rows = row + 1};
    BoxHeader header(columns_.names);
    if (!header.take_coordinates(columns_) && !take_packed(header)) return {};
    if (!take_file(header)) return {};
    columns_.image_width = header.take("imagewidth imgwidth imagew imgw width w");
    columns_.image_height = header.take("imageheight imgheight imageh imgh height h");
    columns_.split = header.take("split subset set");
    columns_.crowd = header.take("iscrowd isgroupof");
    columns_.difficult = header.take("difficult");
    columns_.score = header.take("score");
    columns_.label = header.take(
        "classname labelname categoryname class label category classes labels name objectname object tag "
        "type "
        "species breed diagnosis cls classid categoryid labelid target");
    for (std::size_t column = 0; !columns_.label && column < columns_.names.size(); ++column) {
      const auto is_name = [](const std::string& cell) { return !cell.empty() && !annotation_number(cell); };
      if (header.is_free(column) && box_header_key(columns_.names[column]) != "source" &&
          count_cells(column, is_name) > 0 && count_images(column) == 0)
        columns_.label = column;
    }
    return with_selected_columns();
  }

  /// keras-retinanet's "file, xmin, ymin, xmax, ymax, class", the same with the class second, and
  /// TensorFlow's "file, width, height, class, xmin, ymin, xmax, ymax".
  std::optional<BoxColumns> by_values() {
    constexpr std::size_t kPlain = 6, kWithSize = 8;
    const std::size_t width = std::ranges::max(rows_, {}, &BoxRow::size).size();
    columns_ = {};
    for (std::size_t column = 1; column <= width; ++column) columns_.names.push_back(std::to_string(column));
    if ((width != kPlain && width != kWithSize) || count_images(0) == 0) return {};
    if (width == kWithSize) std::tie(columns_.image_width, columns_.image_height) = std::pair(1, 2);
    for (const BoxForm form : {BoxForm::corners, BoxForm::sized}) {
      for (const std::size_t first : {std::size_t{1}, width - 4}) {
        if ((first == 1 && width == kWithSize) || !holds_boxes(first, form)) continue;
        columns_.form = form;
        columns_.values = {first, first + 1, first + 2, first + 3};
        columns_.label = first == 1 ? width - 1 : first - 1;
        return with_selected_columns();
      }
    }
    return {};
  }

 private:
  template <class Predicate>
  [[nodiscard]] std::ptrdiff_t count_cells(std::size_t column, const Predicate& predicate) const {
    return std::ranges::count_if(rows_.subspan(columns_.header_rows), [&](const BoxRow& row) {
      return column < row.size() && predicate(row[column]);
    });
  }

  [[nodiscard]] std::ptrdiff_t count_images(std::size_t column) const {
    return count_cells(column, [&](const std::string& cell) { return search_.images.has_name(cell); });
  }

  /// Whether nine of ten filled rows are boxes, which one-hot labels never are.
  [[nodiscard]] bool holds_boxes(std::size_t first, BoxForm form) const {
    // A header that by_header() has not recognised belongs to another kind of table.
    const BoxRow& top = rows_.front();
    if (top.size() > first && !top[first].empty() && !annotation_number(top[first])) return false;
    std::size_t filled = 0, valid = 0;
    for (const BoxRow& row : rows_) {
      if (row.size() < first + 4 || row[first].empty()) continue;
      const auto at = [&](std::size_t i) { return annotation_number(row[first + i]).value_or(-1e9); };
      const bool corners = form == BoxForm::corners;
      ++filled;
      const bool binary = std::ranges::all_of(std::array{at(0), at(1), at(2), at(3)},
                                              [](double each) { return std::abs(each) == 1 || each == 0; });
      if (!binary && std::min(at(0), at(1)) > -1e9 && at(2) > (corners ? at(0) : 0) &&
          at(3) > (corners ? at(1) : 0))
        ++valid;
    }
    return valid > 0 && 10 * valid >= 9 * filled;
  }

  bool take_packed(BoxHeader& header) {
    columns_.packed = header.take("box");
    columns_.form = BoxForm::sized;
    columns_.values = {0, 1, 2, 3};
    return columns_.packed.has_value();
  }

  bool take_file(BoxHeader& header) {
    const BoxColumn named = BoxHeader(header).take(
        "filename file filepath imagepath imgpath path imagename imgname image img imagefile imageid frame");
    const auto score = [&](std::size_t column) {
      const std::ptrdiff_t images = header.is_free(column) ? count_images(column) : 0;
      // Row numbers and classes also match images that are named by numbers.
      const auto is_text = [](const std::string& cell) { return !annotation_number(cell); };
      return std::tuple(column == named && images > 0, images > 0 && count_cells(column, is_text) > 0,
                        column == named, images);
    };
    for (std::size_t column = 0; column < columns_.names.size(); ++column)
      if (score(column) > score(columns_.file)) columns_.file = column;
    if (!search_.columns.file.empty())
      columns_.file = selected_column(path_, columns_.names, search_.columns.file);
    header.mark(columns_.file);
    return columns_.file == named || count_images(columns_.file) > 0;
  }

  BoxColumns with_selected_columns() {
    if (!search_.columns.labels.empty())
      columns_.label = selected_column(path_, columns_.names, search_.columns.labels.front());
    if (search_.box_columns.empty()) return columns_;
    BoxColumns meant;
    if (search_.box_columns.size() != 4 || !BoxHeader(search_.box_columns).take_coordinates(meant))
      throw Error(
          Fault::config,
          fmt::format("--box-columns is [{}], which does not describe a box",
                      fmt::join(search_.box_columns, ", ")),
          "list four of xmin, ymin, xmax, ymax, xcentre, ycentre, width and height, in the table's order");
    auto in_file_order = columns_.values;
    std::ranges::sort(in_file_order);
    for (std::size_t i = 0; i < in_file_order.size(); ++i)
      columns_.values.at(i) = in_file_order.at(meant.values.at(i));
    columns_.form = meant.form;
    return columns_;
  }

  const std::string& path_;
  std::span<const BoxRow> rows_;
  const AnnotationSearch& search_;
  BoxColumns columns_;
};

}  // namespace

std::optional<BoxColumns> find_box_columns(const std::string& path, const std::vector<BoxRow>& rows,
                                           const AnnotationSearch& search) {
  if (rows.empty()) return {};
  BoxColumnFinder finder(path, rows, search);
  for (std::size_t row = 0; row < std::min(rows.size(), kMostBoxTitleRows); ++row)
    if (auto columns = finder.by_header(row)) return columns;
  return finder.by_values();
}

}  // namespace lockstep::data
