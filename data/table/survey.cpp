#include "data/table/survey.h"

#include <algorithm>
#include <array>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kLongestSurveyedText = 256;  ///< bytes of a cell that may be one of few texts

void add_number(NumberSurvey& numbers, const std::optional<double>& number, const std::string& cell,
                std::int64_t row, bool measure) {
  if (number) return numbers.add(*number, measure);
  if (numbers.odd_row > 0) return;
  numbers.odd_row = row;
  numbers.odd = excerpt(cell);
}

void add_cell(ColumnSurvey& column, const std::string& cell, std::int64_t row, bool measure) {
  const std::string_view value = unpadded_cell(cell);
  if (is_missing_cell(value)) {
    ++column.missing;
    return;
  }
  ++column.cells;
  const auto point = number_in(value, '.'), comma = number_in(value, ',');
  add_number(column.point, point, cell, row, measure);
  add_number(column.comma, comma, cell, row, measure);
  if (column.differing_row == 0 && point && comma && *point != *comma) {
    column.differing_row = row;
    column.differing = value;
  }
  if (column.texts.size() > kMostTexts) return;
  const std::string text((point || comma ? value : std::string_view(cell)).substr(0, kLongestSurveyedText));
  const bool known = column.texts.contains(text);
  if (known || !column.spellings.add(text)) ++column.repeats;
  if (known || !column.texts.insert(column.spellings.preferred(text)).second) return;
  if (column.texts.size() > column.spellings.size())  // a plainer spelling has replaced another
    std::erase_if(column.texts,
                  [&](const std::string& each) { return column.spellings.preferred(each) != each; });
}

bool all_numbers(const ColumnSurvey& column, const NumberSurvey& numbers) {
  return column.cells > 0 && numbers.count == column.cells;
}

/// The sign that columns prove which can be read in one way only; 0: none does, or they disagree.
char proven_decimal(const std::vector<ColumnSurvey>& columns) {
  bool point = false, comma = false;
  for (const ColumnSurvey& column : columns) {
    const bool with_point = all_numbers(column, column.point), with_comma = all_numbers(column, column.comma);
    point = point || (with_point && !with_comma);
    comma = comma || (with_comma && !with_point);
  }
  return point == comma ? '\0' : point ? '.' : ',';
}

/// Whether the cell is the sum of those above it. That is no coincidence only if several contribute. A
/// spreadsheet adds values that it shows rounded.
bool is_column_sum(const ColumnSurvey& column, std::string_view cell) {
  constexpr std::int64_t kFewestTerms = 4;
  const auto adds_up = [&](const NumberSurvey& above, char decimal) {
    const auto number = number_in(cell, decimal);
    return number && above.count == column.cells && above.nonzero >= kFewestTerms && above.sum != 0 &&
           std::abs(*number - above.sum) <= (above.whole ? 0 : 1e-3 * std::abs(above.sum));
  };
  return adds_up(column.point, '.') || adds_up(column.comma, ',');
}

bool is_totals_label(const ColumnSurvey& column, std::string_view cell) {
  constexpr std::array kLabels{"total", "totals", "grand total", "sum",
                               "summe", "gesamt", "totale",      "totaal"};
  std::string word = to_lower_ascii(cell);
  if (word.ends_with(':')) word.pop_back();
  return std::ranges::count(kLabels, word) > 0 && !column.texts.contains(std::string(cell));
}

/// `survey` has the rows above this one. It holds totals if it has a label and a sum, or only sums.
bool holds_totals(const TableSurvey& survey, const std::vector<std::string>& cells, std::int64_t row) {
  constexpr std::int64_t kRowsAgainstChance = 20;  // above a sum without a label
  if (survey.form.last_row != "auto") return survey.form.last_row == "totals";
  std::vector<std::string> sums;
  std::string label;
  std::size_t numbers = 0;
  for (std::size_t i = 0; i < cells.size(); ++i) {
    const std::string_view cell = unpadded_cell(cells[i]);
    const ColumnSurvey& column = survey.columns[i];
    // With both signs, a sum can be as small as its terms.
    const double sum = std::max(std::abs(column.point.sum), std::abs(column.comma.sum));
    if (is_column_sum(column, cell) && sum > 2 * std::max(column.point.largest, column.comma.largest))
      sums.push_back(column.name);
    numbers += number_in(cell, '.') || number_in(cell, ',') ? 1 : 0;
    if (is_totals_label(column, cell)) label = cell;
  }
  if (label.empty() ? sums.size() >= 2 && sums.size() == numbers : !sums.empty()) return true;
  if (label.empty() && (sums.empty() || survey.rows < kRowsAgainstChance)) return false;
  const std::string sign = label.empty()
                               ? fmt::format("its '{}' is the sum of that column", sums.front())
                               : fmt::format("it is labelled '{}', but holds no sums", excerpt(label));
  throw Error(Fault::data,
              fmt::format("'{}', row {}: the last row may hold totals: {}", survey.path, row, sign),
              "add --last-row totals to leave it out, or --last-row sample to keep it");
}

}  // namespace

void NumberSurvey::add(double number, bool measure) {
  whole = whole && std::nearbyint(number) == number;
  const auto place = static_cast<double>(count++);
  if (count == 1) counts_rows = number == 0 || number == 1;
  if (count == 1) first = number;
  counts_rows = counts_rows && number == first + place;
  increasing = increasing && (count == 1 || number > last);
  decreasing = decreasing && (count == 1 || number < last);
  last = number;
  sum += number;
  largest = std::max(largest, std::abs(number));
  nonzero += number != 0 ? 1 : 0;
  if (!measure) return;
  const double beyond = number - mean;
  mean += beyond / static_cast<double>(++measured);
  squares += beyond * (number - mean);
}

double NumberSurvey::deviation() const {
  return measured > 0 ? std::sqrt(squares / static_cast<double>(measured)) : 0;
}

std::size_t TableSurvey::column_index(const std::string& column) const {
  const std::size_t place = find_column(layout.names, column);
  if (place < layout.names.size()) return place;
  throw Error(Fault::data, fmt::format("'{}' has no column '{}'", path, excerpt(column)),
              did_you_mean(column, layout.names));
}

char TableSurvey::decimal_of(std::size_t column, char expected) const {
  const ColumnSurvey& cells = columns[column];
  const bool point = all_numbers(cells, cells.point), comma = all_numbers(cells, cells.comma);
  const char told = form.decimal == "point" ? '.' : form.decimal == "comma" ? ',' : '\0';
  if (point && comma) {
    if (cells.differing_row == 0) return '.';
    for (const char sign : {told, proven_decimal(columns), expected})
      if (sign != '\0') return sign;
    throw Error(
        Fault::data,
        fmt::format("'{}', row {}, column '{}': '{}' is {} with a decimal point and {} with a decimal comma",
                    path, cells.differing_row, cells.name, cells.differing,
                    number_text(*number_in(cells.differing, '.')),
                    number_text(*number_in(cells.differing, ','))),
        "specify --decimal point or --decimal comma");
  }
  if (point && told != ',') return '.';
  if (comma && told != '.') return ',';
  const NumberSurvey& nearer = cells.point.count >= cells.comma.count ? cells.point : cells.comma;
  const NumberSurvey& numbers = told == '.' ? cells.point : told == ',' ? cells.comma : nearer;
  if (nearer.count * 2 < cells.cells || cells.cells == 0) return '\0';
  throw Error(
      Fault::data,
      fmt::format(
          "'{}', row {}, column '{}': '{}' is not a number, but {} of the column's {} cells are numeric",
          path, numbers.odd_row, cells.name, numbers.odd, numbers.count, cells.cells),
      "correct or clear the cell, or import with --categories COLUMN to treat the column as categorical or "
      "--leave-out COLUMN to drop it");
}

TableSurvey survey_table(const std::string& path, const TableFormat& form,
                         const std::vector<std::string>& wanted,
                         const std::function<bool(std::int64_t row)>& measured, const std::string& target) {
  TableSurvey survey{.path = path, .form = form, .layout = find_layout(path, form, wanted)};
  for (const std::string& name : survey.layout.names) survey.columns.push_back({.name = name});
  const std::size_t needed = target.empty() ? survey.columns.size() : survey.column_index(target);
  if (survey.layout.is_json && form.decimal == "auto") survey.form.decimal = "point";
  std::vector<std::string> last;  // is added once it is known not to be the last
  std::int64_t last_row = 0;
  const auto add_last = [&] {
    ++survey.rows;
    const bool measure = !measured || measured(last_row);
    for (std::size_t i = 0; i < last.size(); ++i) add_cell(survey.columns[i], last[i], last_row, measure);
  };
  TableRows rows(path, form, survey.layout);
  for (std::vector<std::string> cells; rows.next(cells);) {
    if (needed < cells.size() && is_missing_cell(unpadded_cell(cells[needed]))) continue;
    if (last_row > 0) add_last();
    last.swap(cells);
    last_row = rows.row();
  }
  if (last_row > 0 && holds_totals(survey, last, last_row))
    survey.totals_row = last_row;
  else if (last_row > 0)
    add_last();
  return survey;
}

}  // namespace lockstep::data
