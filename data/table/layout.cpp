#include "data/table/layout.h"

#include <algorithm>
#include <array>
#include <charconv>
#include <map>
#include <optional>
#include <set>
#include <span>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/numbers.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

using Row = std::vector<std::string>;

constexpr std::size_t kRowsSeen = 100;       ///< tell the delimiter
constexpr std::size_t kBytesSeen = 1 << 26;  ///< in memory, if the rows are huge
constexpr std::size_t kMostAbove = 20;       ///< titles, dates and blank rows stand above the names
constexpr std::size_t kMostColumns = 100'000;

/// Commas and spaces last: they also part decimals and words.
constexpr std::array<std::pair<std::string_view, char>, 5> kDelimiters{
    {{"tab", '\t'}, {"semicolon", ';'}, {"pipe", '|'}, {"comma", ','}, {"space", ' '}}};

bool is_blank(const Row& row) {
  return std::ranges::all_of(row, [](const std::string& cell) { return cell.empty(); });
}

/// Reads a number with this decimal separator if possible, and otherwise with the other one.
std::optional<double> preferred_number(std::string_view cell, char decimal) {
  const auto number = number_in(cell, decimal);
  return number ? number : number_in(cell, decimal == '.' ? ',' : '.');
}

bool is_value(const std::string& cell) { return is_missing_cell(cell) || preferred_number(cell, '.'); }

bool holds_all(const Row& row, const std::vector<std::string>& wanted) {
  if (wanted.empty() || wanted.size() > row.size()) return false;
  const ColumnIndex index(row);
  return std::ranges::all_of(wanted, [&](const std::string& name) { return index.find(name) < row.size(); });
}

/// A name as it is, without invisible characters, and also in lower case without a leading '#'.
std::array<std::string, 3> name_forms(const std::string& name) {
  const std::string visible = visible_form(name);
  return {name, visible, to_lower_ascii(visible).erase(0, visible.find_first_not_of("# "))};
}

/// "3" of a table with at least three columns.
bool counts_column(const std::string& name, std::size_t columns) {
  std::size_t number = 0;
  const auto [end, failure] = std::from_chars(name.data(), name.data() + name.size(), number);
  return failure == std::errc() && end == name.data() + name.size() && number >= 1 && number <= columns;
}

bool count_columns(const std::vector<std::string>& wanted, std::size_t columns) {
  return !wanted.empty() &&
         std::ranges::all_of(wanted, [&](const std::string& name) { return counts_column(name, columns); });
}

/// The first rows as one delimiter parts them.
struct Sight {
  char delimiter = ',';
  std::vector<Row> rows;
  std::size_t width = 0;     ///< cells of most rows
  double share = 0;          ///< rows that have as many
  std::size_t named = 0;     ///< the row that holds all wanted names, from 1; 0: none
  std::size_t comments = 0;  ///< see TableLayout
  std::set<std::int64_t> later_comments = {};

  [[nodiscard]] bool has_full_header() const { return named > 0 && rows[named - 1].size() == width; }
  /// Whether all commas of the first row are within numbers, as in "1,5  2,5  a".
  [[nodiscard]] bool has_decimal_commas() const {
    return width > 1 &&
           std::ranges::all_of(rows[std::min(comments, rows.size() - 1)], [](const std::string& cell) {
             return cell.find(',') == std::string::npos || (!cell.ends_with(',') && number_in(cell, ','));
           });
  }
  /// Returns whether this delimiter explains the file better. With `by_name`, a header with all wanted names
  /// counts.
  [[nodiscard]] bool beats(const Sight& other, bool by_name) const {
    // Spaces also separate words. Without a header as proof, they only replace commas that are decimal.
    const bool is_proven = by_name && has_full_header();
    if (delimiter == ' ' && other.width > 1 && !is_proven)
      return !by_name && other.delimiter == ',' && share >= other.share && has_decimal_commas();
    if (by_name && (named > 0) != (other.named > 0)) return named > 0;
    if ((width > 1) != (other.width > 1)) return width > 1;
    return share > other.share;
  }
};

/// Sets `sight.named` to the header row that holds all `wanted` names. A comment, or a title in a table with
/// spaces, can also hold them, so the search continues after such a match.
void find_named_row(Sight& sight, const std::vector<std::string>& wanted) {
  const std::size_t marked = sight.later_comments.empty()
                                 ? sight.comments
                                 : static_cast<std::size_t>(*sight.later_comments.rbegin());
  for (std::size_t i = 0; i < std::min(sight.rows.size(), marked + kMostAbove); ++i) {
    const Row& row = sight.rows[i];
    const bool is_comment =
        i < sight.comments || sight.later_comments.contains(static_cast<std::int64_t>(i) + 1);
    if (is_blank(row) || (is_comment && row.size() != sight.width)) continue;
    // "# 3 kind integer" describes a column, and does not name three.
    const bool is_description = is_comment && sight.delimiter == ' ' && is_value(row.front());
    const bool may_be_header = !is_description && (sight.named == 0 || std::ranges::none_of(row, is_value));
    if (may_be_header && holds_all(row, wanted)) sight.named = i + 1;
    const bool may_be_title = sight.delimiter == ' ' && !sight.has_full_header();
    if (!is_comment && sight.named > 0 && !may_be_title) return;
  }
}

/// Separates the comments from the samples among the first `marked` rows, which begin with '#' or '%'.
void find_comments(Sight& sight, std::size_t marked) {
  const auto has_value = [](const Row& row) { return !is_blank(row) && std::ranges::any_of(row, is_value); };
  const bool has_values = std::ranges::any_of(std::span(sight.rows).subspan(marked), has_value);
  bool has_samples_above = false;
  for (std::size_t i = 0; i < marked; ++i) {
    Row& row = sight.rows[i];
    // A full row that begins like "#id" or "#ff8000" is an ordinary one.
    const bool is_ordinary =
        row.size() == sight.width && row.front().size() > 1 && row.front()[1] != '#' && row.front()[1] != ' ';
    if (is_ordinary)
      has_samples_above = has_samples_above || has_value(row) || !has_values;
    else if (!is_blank(row) && has_samples_above)
      sight.later_comments.insert(static_cast<std::int64_t>(i) + 1);
    else if (!is_blank(row))
      sight.comments = i + 1;
    const bool has_extra_cell = sight.delimiter == ' ' && row.size() > sight.width;  // the mark in "# x y"
    if (has_extra_cell && (row.front().ends_with('#') || row.front() == "%")) row.erase(row.begin());
  }
}

Sight look(const std::string& path, const std::string& encoding, char delimiter,
           const std::vector<std::string>& wanted) {
  Sight sight{.delimiter = delimiter};
  CellReader reader(path, encoding, delimiter);
  std::map<std::size_t, std::size_t> widths;
  std::size_t filled = 0, bytes = 0, marked = 0;
  for (Row row; sight.rows.size() < marked + kRowsSeen && bytes < kBytesSeen && reader.next(row);) {
    for (const std::string& cell : row) bytes += sizeof(std::string) + cell.size();
    if (reader.row() == 1 && row.front() == "sep=") row.assign(1, "");
    sight.rows.push_back(row);
    if (reader.in_comments()) marked = sight.rows.size();
    if (is_blank(row)) continue;
    sight.width = row.size();  // in case that all rows begin with '#'
    if (reader.in_comments()) continue;
    ++filled;
    ++widths[row.size()];
  }
  for (const auto& [width, rows] : widths) {
    const double share = static_cast<double>(rows) / static_cast<double>(filled);
    if (share >= sight.share) std::tie(sight.width, sight.share) = std::pair(width, share);
  }
  find_comments(sight, marked);
  find_named_row(sight, wanted);
  return sight;
}

/// A first line "sep=;" is Excel's.
char told_delimiter(const std::string& path, const TableFormat& form) {
  for (const auto& [name, delimiter] : kDelimiters) {
    if (form.delimiter == name) return delimiter;
  }
  std::string start;
  TextReader text({path}, {.encoding = form.encoding});
  while (start.size() < 6 && text.read(start)) continue;
  return start.size() > 5 && start.starts_with("sep=") && start[5] == '\n' ? start[4] : '\0';
}

Sight find_sight(const std::string& path, const TableFormat& form, const std::vector<std::string>& wanted) {
  if (const char told = told_delimiter(path, form); told != '\0')
    return look(path, form.encoding, told, wanted);
  const bool by_name = !count_columns(wanted, kMostColumns);  // "5" is also a cell of "5,1;3,5"
  std::optional<Sight> best;
  std::optional<Error> failure;
  for (const auto& [name, delimiter] : kDelimiters) {
    const bool has_header = best && by_name && best->has_full_header();
    if (delimiter == ' ' && (form.may_have_one_column || has_header)) continue;
    try {
      Sight sight = look(path, form.encoding, delimiter, wanted);
      // Spaces that fit poorly must not hide the error of another delimiter.
      const bool fits_poorly = sight.share < 1 && !sight.has_full_header();
      if (delimiter == ' ' && failure && fits_poorly) continue;
      if (!best || sight.beats(*best, by_name)) best = std::move(sight);
    } catch (const Error& error) {  // quotes that only another delimiter explains
      if (delimiter != ' ' || !failure) failure = error;
    }
  }
  if (failure && (!best || (best->width < 2 && best->named == 0))) throw Error(*failure);
  return *best;
}

/// Whether the first full row names the columns: names are no numbers, and some cell below them is one.
bool first_row_names(const std::string& path, const Sight& sight, std::size_t first) {
  const Row& top = sight.rows[first];
  if (std::ranges::any_of(top, is_value)) return false;
  for (std::size_t i = first + 1; i < sight.rows.size(); ++i) {
    if (!is_blank(sight.rows[i]) && std::ranges::any_of(sight.rows[i], is_value)) return true;
  }
  throw Error(Fault::data,
              fmt::format("'{}', row {}: cannot determine whether the row starting with '{}' is a header",
                          path, first + 1, excerpt(top.front())),
              "use --header yes if it is a header, or --header no if it is data");
}

std::vector<std::string> unique_names(const Row& row) {
  std::vector<std::string> names;
  std::map<std::string, int> copies;
  for (std::size_t i = 0; i < row.size(); ++i) {
    const std::string name = row[i].empty() ? fmt::format("column {}", i + 1) : row[i];
    std::string own = name;
    while (!copies.emplace(own, 1).second) own = fmt::format("{} ({})", name, ++copies[name]);
    names.push_back(own);
  }
  return names;
}

/// The row of names, from 1; 0: there is none.
std::size_t find_header(const std::string& path, const TableFormat& form, const Sight& sight,
                        const std::vector<std::string>& wanted) {
  std::size_t first = std::min(sight.comments, sight.rows.size() - 1);
  while (first + 1 < sight.rows.size() && sight.rows[first].size() != sight.width) ++first;
  const bool counted = count_columns(wanted, sight.width);
  if (form.header == "no") return 0;
  if (sight.named > 0 && (!counted || form.header == "yes")) return sight.named;
  const bool last_comment_fits = sight.comments > 0 && sight.rows[sight.comments - 1].size() == sight.width;
  const bool starts_with_data = std::ranges::any_of(sight.rows[first], is_value);
  if (!counted && last_comment_fits && starts_with_data) return sight.comments;
  if (form.header == "yes" || !counted) return first + 1;
  return first_row_names(path, sight, first) ? first + 1 : 0;
}

/// Returns the columns of a JSON Lines file. It reads all records, because any record may omit a key.
TableLayout json_layout(const std::string& path, const TableFormat& form) {
  TableLayout layout{.header_row = 1, .is_json = true};
  std::set<std::string> seen;
  JsonRows rows(path, form.encoding);
  for (JsonRows::Fields fields; rows.next(fields);) {
    for (const auto& field : fields)
      if (seen.insert(field.first).second) layout.names.push_back(field.first);
    if (seen.size() > kMostColumns)
      throw Error(Fault::data, fmt::format("'{}' has more than {} keys", path, kMostColumns),
                  "give all objects the same keys");
  }
  return layout;
}

}  // namespace

ColumnIndex::ColumnIndex(const std::vector<std::string>& names) : columns_(names.size()) {
  for (std::size_t column = 0; column < columns_; ++column) {
    const auto [exact, visible, caseless] = name_forms(names[column]);
    places_[0].emplace(exact, column);
    places_[1].emplace(visible, column);
    if (!places_[2].emplace(caseless, column).second) places_[2][caseless] = columns_;
  }
}

std::size_t ColumnIndex::find(const std::string& name) const {
  const auto forms = name_forms(name);
  for (std::size_t form = 0; form < forms.size(); ++form)
    if (places_.at(form).contains(forms.at(form))) return places_.at(form).at(forms.at(form));
  return columns_;
}

std::size_t selected_column(const std::string& path, const std::vector<std::string>& names,
                            const std::string& name) {
  if (const std::size_t column = ColumnIndex(names).find(name); column < names.size()) return column;
  if (counts_column(name, names.size())) return std::stoul(name) - 1;
  throw Error(Fault::data, fmt::format("'{}' has no column '{}'", path, excerpt(name)),
              did_you_mean(name, names));
}

TableLayout find_layout(const std::string& path, const TableFormat& form,
                        const std::vector<std::string>& wanted) {
  if (form.delimiter == "auto" && form.header != "no" && begins_as_json(path, form.encoding))
    return json_layout(path, form);
  const Sight sight = find_sight(path, form, wanted);
  if (sight.width == 0)
    throw Error(Fault::data, fmt::format("'{}' has no rows", path), "check that it is the right file");
  if (sight.width > kMostColumns)
    throw Error(Fault::data, fmt::format("'{}' has {} columns", path, sight.width),
                fmt::format("check --delimiter; at most {} columns are supported", kMostColumns));
  TableLayout layout{.delimiter = sight.delimiter,
                     .comments = static_cast<std::int64_t>(sight.comments),
                     .later_comments = sight.later_comments};
  const std::size_t header = find_header(path, form, sight, wanted);
  layout.header_row = static_cast<std::int64_t>(header);
  if (header > 0) {
    layout.names = unique_names(sight.rows[header - 1]);
  } else {
    for (std::size_t i = 1; i <= sight.width; ++i) layout.names.push_back(std::to_string(i));
  }
  return layout;
}

TableRows::TableRows(const std::string& path, const TableFormat& form, const TableLayout& layout)
    : path_(path),
      reader_(path, form.encoding, layout.delimiter),
      skipped_(std::max(layout.header_row, layout.comments)),
      later_comments_(layout.later_comments),
      names_(layout.names),
      form_(form),
      is_aligned_(layout.delimiter == ' ') {
  if (!layout.is_json) return;
  json_.emplace(path, form.encoding);
  for (const std::string& name : names_) column_of_key_.emplace(name, column_of_key_.size());
}

bool TableRows::next_record(std::vector<std::string>& cells) {
  JsonRows::Fields fields;
  if (!json_ || !json_->next(fields)) return false;
  cells.assign(names_.size(), "");
  for (auto& [key, text] : fields)
    if (const auto column = column_of_key_.find(key); column != column_of_key_.end())
      cells[column->second] = std::move(text);
  return true;
}

bool TableRows::next(std::vector<std::string>& cells) {
  if (!(json_ ? next_record(cells) : next_line(cells))) return false;
  const char decimal = form_.decimal == "comma" ? ',' : '.';
  for (const std::string& given : form_.missing) {
    const std::size_t equals = given.rfind('=');
    const std::size_t column =
        equals == std::string::npos ? cells.size() : index_.find(given.substr(0, equals));
    const std::string code = column < cells.size() ? given.substr(equals + 1) : given;
    for (const auto number = preferred_number(code, '.');
         std::string & cell : column < cells.size() ? std::span(cells).subspan(column, 1) : std::span(cells))
      if (cell == code || (number && preferred_number(unpadded_cell(cell), decimal) == number)) {
        cell.clear();
        unused_codes_.erase(given);
      }
  }
  return true;
}

bool TableRows::next_line(std::vector<std::string>& cells) {
  while (reader_.next(cells)) {
    const bool is_skipped = row() <= skipped_ || later_comments_.contains(row());
    if (is_skipped || is_blank(cells) || (row() == 1 && cells.front() == "sep=")) continue;
    while (cells.size() > names_.size() && cells.back().empty()) cells.pop_back();
    if (cells.size() == names_.size()) return true;
    const bool shorter = cells.size() < names_.size();
    if (shorter && is_aligned_)
      throw Error(Fault::data,
                  fmt::format("'{}', row {}: {} cells, but the table has {} columns; with spaces as the "
                              "delimiter, a blank cell cannot be located",
                              path_, row(), cells.size(), names_.size()),
                  "write NA in blank cells, and remove totals or comments below the table");
    throw Error(
        Fault::data,
        fmt::format("'{}', row {}: {} cells, but the table has {} columns{}", path_, row(), cells.size(),
                    names_.size(),
                    shorter ? fmt::format(": '{}' is missing", names_[cells.size()])
                            : fmt::format(": '{}' follows the last column", excerpt(cells[names_.size()]))),
        "quote cells that contain the delimiter or a line break, and remove totals or comments below the "
        "table");
  }
  return false;
}

}  // namespace lockstep::data
