#include "data/image/label_list.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <map>
#include <optional>
#include <string_view>
#include <tuple>
#include <unordered_set>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/config/boolean.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "data/image/image_tree.h"
#include "data/name_words.h"
#include "data/numbers.h"
#include "data/table/layout.h"

namespace lockstep::data {
namespace {

/// Headers of label columns without case and punctuation, in order of preference.
constexpr auto kLabelHeaders = std::to_array<std::string_view>(
    {"label", "labels", "class", "classes", "classname", "labelname", "target", "category", "categoryname",
     "classid", "labelid", "categoryid", "groundtruth", "diagnosis", "dx", "species", "breed"});
constexpr std::size_t kMostTitleRows = 20;
constexpr std::size_t kMostListedColumns = 20;  ///< in messages
/// In a shorter list, every class may occur only once.
constexpr std::size_t kFewestRowsToCompare = 8;
constexpr const char* kLabelColumnHint =
    "select it with --label-column NAME, or one-hot columns with --label-column '[A, B, C]'";

struct LabelRow {
  std::vector<std::string> cells;
  std::int64_t line = 0;

  [[nodiscard]] const std::string& operator[](std::size_t column) const {
    static const std::string kAbsent;
    return column < cells.size() ? cells[column] : kAbsent;
  }
};

/// The rows with at least two values under one delimiter, up to the first syntax error.
struct LabelRows {
  std::vector<LabelRow> rows;
  std::size_t matches = 0;  ///< rows that name an image
  std::optional<Error> failure;
};

LabelRows split_label_rows(const std::string& path, const std::string& encoding, char delimiter,
                           const ImageLookup& exists) {
  LabelRows result;
  try {
    CellReader reader(path, encoding, delimiter);
    for (std::vector<std::string> cells; reader.next(cells);) {
      if (std::ssize(cells) - std::ranges::count(cells, std::string()) < 2) continue;
      // A lone "#" is the header of a column of row numbers.
      if (cells[0].starts_with('#') && (cells[0] != "#" || delimiter == ' ')) continue;
      if (std::ranges::any_of(cells, std::cref(exists))) ++result.matches;
      result.rows.push_back({cells, reader.row()});
    }
  } catch (const Error& error) {
    result.failure = error;
  }
  return result;
}

LabelRows read_label_rows(const std::string& path, const ImageLookup& exists) {
  TextFile file(path, "auto");
  // File names are bytes and need not be UTF-8.
  const std::string encoding = file.marked() || file.guessed() ? "auto" : "binary";
  std::string start;
  (void)file.read(start);
  LabelRows best;
  for (const char delimiter : {'\t', ';', ',', '|', ' '}) {
    if (start.find(delimiter) == std::string::npos) continue;
    LabelRows candidate = split_label_rows(path, encoding, delimiter, exists);
    if (best.rows.empty() || candidate.matches > best.matches) best = std::move(candidate);
  }
  if (best.failure) throw Error(*best.failure);
  if (!best.rows.empty()) return best;
  throw Error(Fault::data,
              fmt::format("'{}' has no line with a file name and a class; its first line is '{}'", path,
                          excerpt(start.substr(0, start.find('\n')))),
              "write lines such as 'a.jpg,cat'");
}

std::size_t label_header_rank(const std::string& name) {
  const std::string letters = fmt::format("{}", fmt::join(name_words(name), ""));
  return static_cast<std::size_t>(std::ranges::find(kLabelHeaders, letters) - kLabelHeaders.begin());
}

bool is_label_header(const std::string& name) { return label_header_rank(name) < kLabelHeaders.size(); }

bool is_index_header(const std::string& name) {
  return name.empty() || name == "#" || name == "Unnamed: 0" || to_lower_ascii(name) == "index";
}

bool is_metadata_header(const std::string& name) {
  return has_word(name, {"id",   "patient", "subject", "age",   "width", "height", "size", "split",
                         "set",  "subset",  "fold",    "valid", "usage", "source", "url",  "path",
                         "date", "license", "licence", "xmin",  "xmax",  "ymin",   "ymax"});
}

std::optional<double> label_number(const std::string& cell) {
  const auto number = number_in(cell, '.');
  return number ? number : number_in(cell, ',');
}

/// The value of a cell in a one-hot column, or nothing if it cannot be one.
std::optional<bool> indicator_value(const std::string& cell) {
  const auto number = label_number(cell);
  if (cell.empty() || number == 0.0 || number == -1.0) return false;
  return number == 1.0 ? std::optional(true) : parse_boolean(cell);
}

class LabelTable {
 public:
  /// At least one of `rows` names an image.
  LabelTable(std::string path, std::vector<LabelRow> rows, const LabelColumns& selected,
             const ImageLookup& exists)
      : path_(std::move(path)), rows_(std::move(rows)) {
    // The values locate the header, which then decides between columns of integers that all match.
    file_ = detect_file_column(exists);
    take_header(exists);
    if (has_header_) file_ = detect_file_column(exists);
    if (!selected.file.empty()) file_ = selected_column(path_, names_, selected.file);
    // Totals, units and repeated headers must not influence the choice of the label column.
    std::erase_if(rows_, [&](const LabelRow& row) { return !exists(row[file_]); });
    if (rows_.empty())
      throw Error(Fault::data,
                  fmt::format("'{}': column {} matches none of the images", path_, quoted({file_})),
                  "select another with --file-column");
    for (const std::string& name : selected.labels) labels_.push_back(selected_column(path_, names_, name));
    if (labels_.empty()) labels_ = detect_label_columns();
  }

  [[nodiscard]] LabelList list() const {
    LabelList result;
    const bool booleans = all_cells(labels_[0], [](const std::string& cell) { return all_booleans({cell}); });
    std::map<std::string, std::string> spellings;
    for (const LabelRow& row : rows_) {
      std::string label = labels_.size() == 1 ? row[labels_[0]] : one_hot_label(row);
      if (label.empty()) continue;
      if (booleans && labels_.size() == 1)
        label = spellings.try_emplace(to_lower_ascii(label), label).first->second;
      result.entries.push_back({row[file_], label, row.line});
    }
    if (names_.size() > 2) {
      result.note = fmt::format(
          "'{}': file names are read from column '{}' and classes from {} {}; --file-column and "
          "--label-column select others",
          path_, excerpt(names_[file_]), labels_.size() == 1 ? "column" : "the one-hot columns",
          quoted(labels_));
    }
    return result;
  }

 private:
  using Columns = std::vector<std::size_t>;

  template <class Predicate>
  [[nodiscard]] bool all_cells(std::size_t column, const Predicate& predicate) const {
    return std::ranges::all_of(rows_, [&](const LabelRow& row) { return predicate(row[column]); });
  }

  [[nodiscard]] std::string quoted(const Columns& columns) const {
    std::vector<std::string> names;
    for (const std::size_t column : columns) names.push_back("'" + excerpt(names_[column]) + "'");
    return abbreviated_list(names, kMostListedColumns);
  }

  [[nodiscard]] std::size_t detect_file_column(const ImageLookup& exists) const {
    std::map<std::size_t, std::unordered_set<std::string_view>> images;
    for (const LabelRow& row : rows_)
      for (std::size_t column = 0; column < (has_header_ ? names_ : row.cells).size(); ++column)
        if (exists(row[column])) images[column].insert(row[column]);
    std::size_t most = 0;
    for (const auto& [column, found] : images) most = std::max(most, found.size());
    const auto score = [&](const auto& entry) {
      const std::string name = has_header_ ? names_[entry.first] : "";
      const std::string example(*entry.second.begin());
      return std::tuple(!is_index_header(name) && !is_label_header(name), 2 * entry.second.size() >= most,
                        without_image_extension(example) != example,
                        has_word(name, {"file", "filename", "image", "img", "path"}), entry.second.size());
    };
    return std::ranges::max_element(images, {}, score)->first;
  }

  /// Rows above the first existing image are titles, the header, or images that are not in the folder.
  void take_header(const ImageLookup& exists) {
    const auto first = std::ranges::find_if(rows_, [&](const LabelRow& row) { return exists(row[file_]); });
    const std::size_t width = first->cells.size();
    const auto end = rows_.begin() + std::min<std::ptrdiff_t>(first - rows_.begin(), kMostTitleRows);
    const auto score = [&](const LabelRow& row) {
      const std::string& cell = row[file_];
      const bool named = std::ranges::any_of(row.cells, is_label_header);
      const bool possible = without_image_extension(cell) == cell && row.cells.size() + 1 >= width &&
                            (named || cell.find_first_of("0123456789") == std::string::npos);
      return std::tuple(possible, named,
                        std::ssize(row.cells) - std::ranges::count(row.cells, std::string()));
    };
    const auto header = std::ranges::max_element(rows_.begin(), end, {}, score);
    has_header_ = header != end && std::get<0>(score(*header));
    if (!has_header_) {
      for (std::size_t column = 0; column < width; ++column) names_.push_back(std::to_string(column + 1));
      return;
    }
    names_ = header->cells;
    // R's write.table omits the header of the row names. Otherwise the unnamed column is the last one.
    const bool shifted = names_.size() < width && (file_ > 0 ? !first->cells.back().empty() &&
                                                                   label_number(first->cells[0]).has_value()
                                                             : is_label_header(names_[0]));
    if (shifted) names_.insert(names_.begin(), "");
    names_.resize(std::max(names_.size(), width));
    rows_.erase(rows_.begin(), header + 1);
  }

  [[nodiscard]] static Columns active_columns(const LabelRow& row, Columns columns) {
    std::erase_if(columns, [&](std::size_t column) { return indicator_value(row[column]) == false; });
    return columns;
  }

  /// The one-hot columns among `columns`, or none.
  [[nodiscard]] Columns one_hot_columns(Columns columns) const {
    std::erase_if(columns, [&](std::size_t column) {
      return !all_cells(column, [](const std::string& cell) { return indicator_value(cell).has_value(); });
    });
    const auto one_active = [&](const LabelRow& row) { return active_columns(row, columns).size() == 1; };
    if (!std::ranges::all_of(rows_, one_active))
      std::erase_if(columns, [&](std::size_t column) { return is_metadata_header(names_[column]); });
    return columns.size() > 1 && std::ranges::all_of(rows_, one_active) ? columns : Columns{};
  }

  /// False for metadata, and for values that are constant, unique or fractional.
  [[nodiscard]] bool can_be_labels(std::size_t column) const {
    std::unordered_set<std::string_view> values;
    for (const LabelRow& row : rows_) values.insert(row[column]);
    if (rows_.size() >= kFewestRowsToCompare && (values.size() == 1 || values.size() == rows_.size()))
      return false;
    return !is_metadata_header(names_[column]) && all_cells(column, [](const std::string& cell) {
      return std::fmod(label_number(cell).value_or(0), 1) == 0;
    });
  }

  [[nodiscard]] Columns detect_label_columns() const {
    Columns others;
    for (std::size_t column = 0; column < names_.size(); ++column) {
      const bool empty = all_cells(column, [](const std::string& cell) { return cell.empty(); });
      if (column != file_ && !empty && !is_index_header(names_[column])) others.push_back(column);
    }
    if (others.size() == 1) return others;
    if (names_.size() == 2 && file_ == 0) return {1};
    const auto rank = [&](std::size_t column) { return label_header_rank(names_[column]); };
    const auto best = std::ranges::min_element(others, {}, rank);
    // "class_0, class_1" are not two label columns.
    if (best != others.end() && is_label_header(names_[*best]) &&
        std::ranges::count(others, rank(*best), rank) == 1)
      return {*best};
    Columns one_hot = one_hot_columns(others);
    if (!has_header_ && file_ == 0 && (one_hot.empty() || one_hot[0] != 1)) return {1};
    if (!one_hot.empty()) return one_hot;
    if (Columns plausible = plausible_columns(others); !plausible.empty()) return plausible;
    // With nothing but metadata, the task is to recognise the subject or the source.
    const auto is_metadata = [&](std::size_t column) { return is_metadata_header(names_[column]); };
    if (file_ == 0 && std::ranges::all_of(others, is_metadata)) return {1};
    throw Error(Fault::data,
                fmt::format("'{}': cannot determine the label column among {}", path_, quoted(others)),
                kLabelColumnHint);
  }

  /// The label columns of a list whose headers are not the usual ones, or none if it is ambiguous.
  [[nodiscard]] Columns plausible_columns(Columns columns) const {
    std::erase_if(columns, [&](std::size_t column) { return !can_be_labels(column); });
    Columns named, indicators;
    for (const std::size_t column : columns) {
      if (has_word(names_[column], {"label", "labels", "class", "category", "target", "grade"}))
        named.push_back(column);
      if (all_cells(column, [](const std::string& cell) { return indicator_value(cell).has_value(); }))
        indicators.push_back(column);
    }
    if (named.size() == 1) return named;
    // Indicators with unlabelled or multi-label rows: both are reported when the rows are read.
    if (columns.size() <= 1 || indicators == columns) return columns;
    // The conventional order is the file name, then the class.
    return file_ == 0 && columns[0] == 1 && indicators.size() < 2 ? Columns{1} : Columns{};
  }

  [[nodiscard]] std::string one_hot_label(const LabelRow& row) const {
    const Columns active = active_columns(row, labels_);
    if (active.empty()) return {};
    if (active.size() == 1 && indicator_value(row[active[0]]).has_value())
      return has_header_ ? names_[active[0]]
                         : std::to_string(std::ranges::find(labels_, active[0]) - labels_.begin());
    throw Error(Fault::data,
                fmt::format("'{}', line {}: the labels of '{}' are not one-hot: see {}", path_, row.line,
                            excerpt(row[file_]), quoted(active)),
                std::string("an image has exactly one class; ") + kLabelColumnHint);
  }

  std::string path_;
  std::vector<LabelRow> rows_;
  std::vector<std::string> names_;  ///< "1", "2", ... without a header
  bool has_header_ = false;
  std::size_t file_ = 0;
  Columns labels_;
};

}  // namespace

LabelList read_label_list(const std::string& path, const LabelColumns& columns, const ImageLookup& exists) {
  LabelRows table = read_label_rows(path, exists);
  if (table.matches == 0)
    return {.note = fmt::format("'{}' matches none of the images and is ignored", path)};
  return LabelTable(path, std::move(table.rows), columns, exists).list();
}

}  // namespace lockstep::data
