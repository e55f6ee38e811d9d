#include "data/table/survey.h"

#include <algorithm>
#include <cmath>
#include <deque>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/numbers.h"
#include "data/table/summary_rows.h"

namespace lockstep::data {
namespace {

constexpr std::ptrdiff_t kExtremes = 4;  ///< at each end, as a column can have several missing-value codes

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

char proven_decimal(const std::vector<ColumnSurvey>& columns) {
  bool point = false, comma = false;
  for (const ColumnSurvey& column : columns) {
    const bool with_point = all_numbers(column, column.point), with_comma = all_numbers(column, column.comma);
    point = point || (with_point && !with_comma);
    comma = comma || (with_comma && !with_point);
  }
  return point == comma ? '\0' : point ? '.' : ',';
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
  ++extremes[number];
  if (std::ssize(extremes) > 2 * kExtremes) extremes.erase(std::next(extremes.begin(), kExtremes));
  if (!measure) return;
  const double beyond = number - mean;
  mean += beyond / static_cast<double>(++measured);
  squares += beyond * (number - mean);
}

double NumberSurvey::deviation() const {
  return measured > 0 ? std::sqrt(squares / static_cast<double>(measured)) : 0;
}

std::size_t TableSurvey::column_index(const std::string& column) const {
  const std::size_t place = index.find(column);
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
    for (const char sign : {told, proven_decimal, expected})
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
  // However many cells have a mark such as "M", the values of such a column are mostly numbers.
  constexpr std::ptrdiff_t kMostMarks = 3, kFewestNumbers = 10;
  const auto marks = std::ranges::count_if(
      cells.texts, [](const std::string& text) { return !number_in(text, '.') && !number_in(text, ','); });
  const bool has_marks = marks <= kMostMarks && std::ssize(cells.texts) - marks >= kFewestNumbers;
  const bool is_mostly_text = nearer.count * 2 < cells.cells && !has_marks;
  if (is_mostly_text || cells.cells == 0) return '\0';
  throw Error(
      Fault::data,
      fmt::format(
          "'{}', row {}, column '{}': '{}' is not a number, but {} of the column's {} cells are numeric",
          path, numbers.odd_row, cells.name, numbers.odd, numbers.count, cells.cells),
      fmt::format("if it marks missing values, import with --missing '{}={}'; otherwise correct the cell, or "
                  "import with --categories COLUMN to treat the column as categorical or "
                  "--leave-out COLUMN to drop it",
                  cells.name, numbers.odd));
}

TableSurvey survey_table(const std::string& path, const TableFormat& form,
                         const std::vector<std::string>& wanted,
                         const std::function<bool(std::int64_t row)>& measured, const std::string& target) {
  TableSurvey survey{.path = path, .form = form, .layout = find_layout(path, form, wanted)};
  for (const std::string& name : survey.layout.names) survey.columns.push_back({.name = name});
  const std::size_t needed = target.empty() ? survey.columns.size() : survey.column_index(target);
  if (survey.layout.is_json && form.decimal == "auto") survey.form.decimal = "point";
  std::deque<NumberedRow> last;  // the last rows are held back, because they may be the summary
  const auto add_first = [&] {
    const auto& [row, cells] = last.front();
    ++survey.rows;
    const bool measure = !measured || measured(row);
    for (std::size_t i = 0; i < cells.size(); ++i) add_cell(survey.columns[i], cells[i], row, measure);
    last.pop_front();
  };
  TableRows rows(path, form, survey.layout);
  for (std::vector<std::string> cells; rows.next(cells);) {
    if (needed < cells.size() && is_missing_cell(unpadded_cell(cells[needed]))) continue;
    if (last.size() == kMostSummaryRows) add_first();
    last.push_back({.number = rows.row(), .cells = std::exchange(cells, {})});
  }
  while (!last.empty() && !is_summary(survey, last)) add_first();
  for (const NumberedRow& row : last) survey.summary_rows.push_back(row.number);
  survey.unused_codes = rows.unused_codes();
  survey.proven_decimal = proven_decimal(survey.columns);
  if (form.missing.empty() || survey.form.decimal != "auto" || survey.proven_decimal != ',') return survey;
  survey.form.decimal = "comma";  // which decides whether "999,000" is the code 999
  return survey_table(path, survey.form, wanted, measured, target);
}

}  // namespace lockstep::data
