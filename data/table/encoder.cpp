#include "data/table/encoder.h"

#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "core/config/boolean.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "data/numbers.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

constexpr float kFarValue = 100;  ///< standard deviations

/// The number that a cell spells; none where it depends on the sign that parts off decimals.
std::optional<double> plain_number(const std::string& cell) {
  const auto point = number_in(cell, '.'), comma = number_in(cell, ',');
  if (point && comma && *point != *comma) return {};
  return point ? point : comma;
}

/// The place of a cell among words; "1.0" is also found as "1", and "1" as the only word that is the same
/// number; a boolean matches in any spelling. Their number when it is none of them.
std::size_t word_of(const TableColumn& column, const std::string& cell) {
  const auto& words = column.words;
  auto found = std::ranges::find(words, cell);
  if (found != words.end()) return static_cast<std::size_t>(found - words.begin());
  const std::string text = is_missing_cell(unpadded_cell(cell)) ? "" : visible_form(cell);
  found = words.begin() + static_cast<std::ptrdiff_t>(find_label(words, text));
  if (found == words.end() && all_booleans(words)) {
    found = std::ranges::find(words, to_lower_ascii(text), to_lower_ascii);
    const auto value = text == "0" || text == "1" ? std::optional(text == "1") : parse_boolean(text);
    if (found == words.end() && value.has_value()) found = std::ranges::find(words, value, parse_boolean);
  }
  for (const char sign : {'.', ','}) {
    const auto number = found == words.end() ? number_in(unpadded_cell(cell), sign) : std::nullopt;
    if (number) found = std::ranges::find(words, number_text(*number));
  }
  const auto number = found == words.end() ? plain_number(std::string(unpadded_cell(cell))) : std::nullopt;
  const auto is_it = [&](const std::string& word) { return plain_number(word) == number; };
  if (number && std::ranges::count_if(words, is_it) == 1) found = std::ranges::find_if(words, is_it);
  return static_cast<std::size_t>(found - words.begin());
}

}  // namespace

TableEncoder::TableEncoder(const TableSchema& schema, const TableSurvey& survey)
    : schema_(schema),
      survey_(survey),
      target_(find(schema.target)),
      unseen_(schema.inputs.size()),
      far_(unseen_) {
  for (const TableColumn& column : schema.inputs) {
    const auto place = find(column);
    if (!place) {
      throw Error(Fault::data, fmt::format("'{}' has no column '{}'", survey.path, excerpt(column.name)),
                  "the training table has this input, so add or rename the column; " +
                      did_you_mean(column.name, survey.layout.names));
    }
    places_.push_back(*place);
  }
}

/// Without names, a table that has one column less lacks the target.
std::optional<TableEncoder::Place> TableEncoder::find(const TableColumn& column) const {
  const auto& names = survey_.layout.names;
  const bool unnamed = !schema_.named && survey_.layout.header_row == 0;
  const bool lacks_target = unnamed && static_cast<std::int64_t>(names.size()) == schema_.columns - 1;
  if (lacks_target && &column == &schema_.target) return {};
  std::size_t place = survey_.index.find(column.name);
  if (lacks_target)
    place = std::stoul(column.name) - 1 - (std::stoul(column.name) > std::stoul(schema_.target.name));
  if (place >= names.size()) return {};
  if (!column.numbers()) return Place{.cell = place};
  const char decimal = survey_.decimal_of(place, column.decimal);
  return Place{.cell = place, .decimal = decimal == '\0' ? column.decimal : decimal};
}

double TableEncoder::number(const TableColumn& column, const Place& place, const std::string& cell,
                            std::int64_t row) const {
  if (const auto number = number_in(unpadded_cell(cell), place.decimal))
    return (*number - column.mean) / column.deviation;
  throw Error(
      Fault::data,
      fmt::format("'{}', row {}, column '{}': '{}' is not a number, but the column was numeric in training",
                  survey_.path, row, column.name, excerpt(cell)),
      "correct or clear the cell");
}

void TableEncoder::UnseenValues::add(const std::string& cell, std::int64_t row) {
  if (cells++ > 0) return;
  first_row = row;
  first = excerpt(cell);
}

void TableEncoder::encode(const std::vector<std::string>& cells, std::int64_t row, std::span<float> into) {
  std::ranges::fill(into, 0.0F);
  std::size_t at = 0;
  for (std::size_t i = 0; i < places_.size(); ++i) {
    const TableColumn& column = schema_.inputs[i];
    const std::string& cell = cells[places_[i].cell];
    if (!column.numbers()) {
      const std::size_t word = word_of(column, cell);
      if (word == column.words.size()) unseen_[i].add(cell, row);
      if (word < column.words.size()) into[at + word] = 1;
    } else if (!is_missing_cell(unpadded_cell(cell))) {
      into[at] = static_cast<float>(number(column, places_[i], cell, row));
      if (std::abs(into[at]) > kFarValue) far_[i].add(cell, row);
    } else if (column.gaps) {
      into[at + 1] = 1;
    } else {
      unseen_[i].add(cell, row);
    }
    at += static_cast<std::size_t>(column.features());
  }
}

std::optional<double> TableEncoder::target(const std::vector<std::string>& cells, std::int64_t row) const {
  const std::string& cell = cells[target_.value().cell];
  if (is_missing_cell(unpadded_cell(cell))) return {};
  if (schema_.target.numbers()) return number(schema_.target, *target_, cell, row);
  std::size_t word = word_of(schema_.target, cell);
  if (word == schema_.target.words.size()) word = find_class(schema_.target.words, cell);
  if (word < schema_.target.words.size()) return static_cast<double>(word);
  throw Error(Fault::data,
              fmt::format("'{}', row {}, column '{}': '{}' is not one of the {} classes", survey_.path, row,
                          schema_.target.name, excerpt(cell), schema_.target.words.size()),
              cell.size() > kLongestSurveyedText
                  ? fmt::format("a class name has at most {} bytes", kLongestSurveyedText)
                  : "use only classes that occur in the training table");
}

std::vector<std::string> TableEncoder::notes() const {
  std::vector<std::string> notes;
  for (std::size_t i = 0; i < unseen_.size(); ++i) {
    if (const UnseenValues& far = far_[i]; far.cells > 0)
      notes.push_back(fmt::format(
          "'{}', column '{}': {} cell(s) more than {} standard deviations from the training mean "
          "(first: '{}' in row {}); if that marks missing values, clear the cells or import with --missing",
          survey_.path, schema_.inputs[i].name, far.cells, kFarValue, far.first, far.first_row));
    const UnseenValues& each = unseen_[i];
    if (each.cells == 0) continue;
    const std::string where =
        fmt::format("'{}', column '{}': {} cell(s)", survey_.path, schema_.inputs[i].name, each.cells);
    notes.push_back(schema_.inputs[i].numbers()
                        ? fmt::format("{} with missing values were imputed with the mean (first: row {})",
                                      where, each.first_row)
                        : fmt::format("{} with categories not seen in training (first: '{}' in row {})",
                                      where, each.first, each.first_row));
  }
  return notes;
}

}  // namespace lockstep::data
