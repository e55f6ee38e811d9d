// Decides what the columns of a table are to a model.
#include <algorithm>
#include <array>
#include <cmath>
#include <limits>
#include <map>
#include <set>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/name_words.h"
#include "data/numbers.h"
#include "data/table/schema.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

/// Whole numbers with more different values are a quantity, not classes.
constexpr std::size_t kMostCountedClasses = 20;
/// How programs call the column that only counts rows.
constexpr std::array<std::string_view, 6> kRowNames{"column 1", "Unnamed: 0", "id", "ID", "Id", "index"};

/// With fewer rows, ordinary features are often unique or sorted by chance.
constexpr std::int64_t kFewestIdentifierRows = 20;
/// The same for unique integers that have neither the name nor the order of an identifier.
constexpr std::int64_t kFewestUnnamedIdentifierRows = 100;

constexpr std::size_t kMostDropNotes = 10;
/// A value in fewer cells may be the tail of its column, so it must be kRareFactor times as far away.
constexpr std::int64_t kFewestCodedCells = 3;
constexpr double kRareFactor = 3;
constexpr std::int64_t kFewestRangeCells = 10;  ///< fewer do not show what is far for such a value

enum class Identifier { no, possible, certain };

/// The distinct values of a column. Booleans that differ only in letter case are one value.
std::vector<std::string> categories_of(const ColumnSurvey& column) {
  std::vector<std::string> values(column.texts.begin(), column.texts.end());
  if (!all_booleans(values)) return values;
  std::set<std::string> seen;
  std::erase_if(values, [&](const std::string& value) { return !seen.insert(to_lower_ascii(value)).second; });
  return values;
}

/// Words of one look are easily taken for one: "Paris" and "paris", "Other" and "other.".
std::string look_of(const std::string& word) {
  std::string look = to_lower_ascii(visible_form(word));
  if (look.ends_with('.')) look.pop_back();
  return look;
}

class TablePlan {
 public:
  TablePlan(const TableSurvey& survey, const TableColumnOptions& wishes, std::vector<std::string>& notes)
      : survey_(survey), wishes_(wishes), notes_(notes) {}

  [[nodiscard]] TableSchema schema() {
    const std::size_t target = survey_.column_index(wishes_.target);
    TableSchema schema{.target = target_column(target),
                       .named = survey_.layout.header_row > 0,
                       .columns = static_cast<std::int64_t>(survey_.columns.size()),
                       .missing = survey_.form.missing};
    find_far_values(target);
    std::vector<std::string> dropped;
    for (std::size_t i = 0; i < survey_.columns.size(); ++i) {
      if (i == target || !wanted(survey_.columns[i].name)) continue;
      const std::string why = left_out(i);
      if (why.empty()) {
        schema.inputs.push_back(input_column(i));
        note_alike(schema.inputs.back(), survey_.columns[i]);
        note_dates(survey_.columns[i]);
        note_units(survey_.columns[i]);
        note_identifier(i);
        find_far_values(i);
        continue;
      }
      if (columns_.contains(survey_.columns[i].name)) throw refused(survey_.columns[i], why);
      dropped.push_back(survey_.columns[i].name);
      if (dropped.size() <= kMostDropNotes)
        notes_.push_back(fmt::format("column '{}' is dropped: {}", dropped.back(), why));
    }
    note_far_values();
    for (const std::string& code : survey_.unused_codes)
      notes_.push_back(fmt::format("--missing {} has no effect: no cell matches it", code));
    if (dropped.size() > kMostDropNotes)
      notes_.push_back(fmt::format("{} of the {} columns are dropped; the last is '{}'", dropped.size(),
                                   survey_.columns.size(), dropped.back()));
    if (!schema.inputs.empty()) return schema;
    throw Error(
        Fault::data,
        fmt::format("'{}' has no usable feature column, only the target '{}'", survey_.path, wishes_.target),
        "check --delimiter and --leave-out");
  }

 private:
  /// The names as the table spells them.
  [[nodiscard]] std::set<std::string> spelled(const std::vector<std::string>& names) const {
    std::set<std::string> all;
    for (const std::string& name : names) all.insert(survey_.layout.names[survey_.column_index(name)]);
    return all;
  }
  [[nodiscard]] bool wanted(const std::string& name) const {
    return !leave_out_.contains(name) && (columns_.empty() || columns_.contains(name));
  }
  [[nodiscard]] Error refused(const ColumnSurvey& column, const std::string& why) const {
    return {Fault::data, fmt::format("'{}', column '{}': {}", survey_.path, column.name, why),
            column.texts.size() > 1 ? "remove it from --columns, or raise --most-categories"
                                    : "remove it from --columns"};
  }
  /// The decimal sign; 0: words.
  [[nodiscard]] char decimal(std::size_t place) const {
    return categories_.contains(survey_.columns[place].name) ? '\0' : survey_.decimal_of(place);
  }
  [[nodiscard]] const NumberSurvey& numbers(std::size_t place, char sign) const {
    return sign == ',' ? survey_.columns[place].comma : survey_.columns[place].point;
  }

  /// "Pipe ID (mm)" and "index" can be measurements, and so can the first column of a table without a header.
  [[nodiscard]] bool has_identifier_name(std::size_t place) const {
    const std::string& name = survey_.columns[place].name;
    if (name == "column 1") return survey_.columns.size() > 1 && survey_.columns[1].name != "column 2";
    const bool has_unit = name.ends_with(')') || name.ends_with(']');
    return name == "Unnamed: 0" || (!has_unit && has_word(name, {"id", "uid", "uuid", "guid", "identifier"}));
  }

  /// Identifiers leak the target when they were assigned class by class. Only name and values together are
  /// conclusive: a sorted "year" and a repeating "store_id" can be features.
  [[nodiscard]] Identifier identifier(std::size_t place) const {
    const ColumnSurvey& column = survey_.columns[place];
    if (columns_.contains(column.name) || categories_.contains(column.name)) return Identifier::no;
    const char sign = decimal(place);
    const bool numeric = sign != '\0';
    const NumberSurvey& values = numbers(place, sign);
    if (numeric && !values.whole) return Identifier::no;
    const bool enough_rows = column.cells >= kFewestIdentifierRows;
    // Real tables contain a few duplicate records.
    const bool unique = enough_rows && 10 * column.repeats <= std::ssize(column.texts);
    const bool sorted = enough_rows && numeric && (values.increasing || values.decreasing);
    const bool id_name = has_identifier_name(place);
    const bool counter_name = has_word(column.name, {"id", "no", "nr", "num", "number", "index", "idx", "row",
                                                     "key", "code", "serial"}) ||
                              to_lower_ascii(column.name).ends_with("id");
    if (id_name && unique) return Identifier::certain;
    const bool never_repeats = column.repeats == 0 && column.cells >= kFewestUnnamedIdentifierRows;
    const bool possible = numeric ? id_name || sorted || never_repeats || (counter_name && unique) : unique;
    return possible ? Identifier::possible : Identifier::no;
  }

  void note_identifier(std::size_t place) {
    if (identifier(place) != Identifier::possible) return;
    notes_.push_back(
        fmt::format("column '{0}' is used as a feature but looks like an identifier, which can leak the "
                    "target: --leave-out '{0}' excludes it",
                    survey_.columns[place].name));
  }

  /// Why a column teaches nothing; empty when it may.
  [[nodiscard]] std::string left_out(std::size_t place) const {
    const ColumnSurvey& column = survey_.columns[place];
    if (column.cells == 0) return "all its cells are empty";
    const std::size_t different = column.texts.size();
    if (different == 1 && column.missing == 0)
      return fmt::format("all its cells are '{}'", excerpt(*column.texts.begin()));
    const char sign = decimal(place);
    if (sign == '\0' && static_cast<std::int64_t>(different) > wishes_.most_categories) {
      return fmt::format("it has more than {} categories, such as '{}'", wishes_.most_categories,
                         excerpt(*column.texts.begin()));
    }
    const bool counts = sign != '\0' && numbers(place, sign).counts_rows && column.missing == 0 &&
                        !columns_.contains(column.name);
    if (counts && std::ranges::find(kRowNames, column.name) != kRowNames.end()) return "it is a row index";
    return identifier(place) == Identifier::certain ? "it is an identifier (list it in --columns to use it)"
                                                    : "";
  }

  /// Reports spellings that were merged, and those that were not: "Paris" and "paris".
  void note_alike(const TableColumn& column, const ColumnSurvey& cells) {
    if (const std::string merged = cells.spellings.difference(); !merged.empty() && !column.numbers())
      notes_.push_back(fmt::format("column '{}': {}, and are treated as one category", column.name, merged));
    std::map<std::string, std::string> seen;
    for (const std::string& word : column.words) {
      const auto [other, fresh] = seen.emplace(look_of(word), word);
      if (fresh) continue;
      notes_.push_back(
          fmt::format("column '{}': '{}' and '{}' look similar but are treated as different categories",
                      column.name, excerpt(other->second), excerpt(word)));
      return;
    }
  }

  /// Such a value is often a code for "not measured". It is outside a range of ordinary values, and farther
  /// from it than half its width, or than three times its width if the column has few values.
  void find_far_values(std::size_t place) {
    if (decimal(place) == '\0') return;
    const auto& extremes = numbers(place, decimal(place)).extremes;
    const std::vector<std::pair<double, std::int64_t>> all(extremes.begin(), extremes.end());
    const bool has_many_values = survey_.columns[place].texts.size() > kMostCountedClasses;
    const double factor = has_many_values ? 0.5 : 3;  // few distinct values have wide gaps by nature
    for (std::size_t low = 0; 2 * low < all.size(); ++low)
      for (std::size_t high = std::max(low + 1, all.size() / 2); high < all.size(); ++high) {
        const double gap = factor * (all[high].first - all[low].first);
        const auto is_gap = [&](std::size_t at) {
          return at == 0 || at == all.size() || all[at].first - all[at - 1].first > gap;
        };
        for (std::size_t i = 0; i < all.size() && is_gap(low) && is_gap(high + 1); ++i) {
          const auto [value, cells] = all[i];
          const double distance = std::max(all[low].first - value, value - all[high].first);
          const bool is_far =
              cells >= kFewestCodedCells
                  ? distance > 0
                  : distance > kRareFactor * gap && survey_.columns[place].cells >= kFewestRangeCells;
          if (is_far) far_values_[value][place] = cells;
        }
      }
  }

  void note_far_values() {
    std::size_t count = 0;
    for (const auto& [value, columns] : far_values_) {
      if (++count > kMostDropNotes) return;
      const auto [place, cells] = *columns.begin();
      notes_.push_back(fmt::format(
          "column '{0}' has {1} in {2}, far from its other values{3}: if that marks missing values, "
          "add --missing {1}",
          survey_.columns[place].name, number_text(value),
          cells == 1 ? "1 cell" : fmt::format("{} cells", cells),
          columns.size() > 1 ? fmt::format(" (also in {} more column(s))", columns.size() - 1) : ""));
    }
  }

  void note_dates(const ColumnSurvey& column) {
    if (!std::ranges::all_of(column.texts, looks_like_date)) return;
    notes_.push_back(
        fmt::format("column '{}' contains dates such as '{}' and is treated as categorical: convert them to "
                    "numeric years or days to preserve their order",
                    column.name, *column.texts.begin()));
  }

  void note_units(const ColumnSurvey& column) {
    const std::string_view unit = column.texts.empty() ? "" : unit_in(*column.texts.begin());
    const auto has_it = [&](const std::string& text) { return unit_in(text) == unit; };
    if (unit.empty() || !std::ranges::all_of(column.texts, has_it)) return;
    notes_.push_back(
        fmt::format("column '{}' contains numbers with '{}', such as '{}', and is treated as categorical: "
                    "remove '{}' from the cells to make it numeric",
                    column.name, unit, *column.texts.begin(), unit));
  }

  [[nodiscard]] TableColumn number_column(std::size_t place, char sign) const {
    const NumberSurvey& all = numbers(place, sign);
    return {.name = survey_.columns[place].name,
            .decimal = sign,
            .mean = all.mean,
            .deviation = all.deviation() > std::numeric_limits<double>::epsilon() * std::abs(all.mean)
                             ? all.deviation()
                             : 1,
            .gaps = survey_.columns[place].missing > 0};
  }

  [[nodiscard]] TableColumn input_column(std::size_t place) const {
    const ColumnSurvey& column = survey_.columns[place];
    if (const char sign = decimal(place); sign != '\0') return number_column(place, sign);
    TableColumn words{.name = column.name, .words = categories_of(column)};
    if (column.missing > 0) words.words.insert(words.words.begin(), "");
    return words;
  }

  /// The classes of a column of whole numbers, in their order; "1" and "1.0" are one.
  [[nodiscard]] std::vector<std::string> counted_classes(const ColumnSurvey& column, char sign) const {
    std::map<double, std::string> classes;
    for (const std::string& text : column.texts) {
      const double number = number_in(text, sign).value();
      classes[number] = number_text(number);
    }
    std::vector<std::string> names;
    for (const auto& [number, name] : classes) names.push_back(name);
    return names;
  }

  [[nodiscard]] TableColumn target_column(std::size_t place) {
    const ColumnSurvey& column = survey_.columns[place];
    if (column.cells == 0)
      throw Error(Fault::data,
                  fmt::format("'{}' has no data row with a value for '{}'", survey_.path, column.name),
                  "check that the table is complete and that --target is the right column");
    const char sign = decimal(place);
    TableColumn target{.name = column.name, .words = categories_of(column), .decimal = sign};
    if (sign != '\0') {
      const bool few = column.texts.size() <= kMostCountedClasses && numbers(place, sign).whole;
      if (wishes_.task == "numbers" || (wishes_.task == "auto" && !few)) {
        target = number_column(place, sign);
        target.gaps = false;
        return target;
      }
      if (column.texts.size() <= kMostTexts) target.words = counted_classes(column, sign);
      if (wishes_.task == "auto")
        notes_.push_back(fmt::format(
            "the {} distinct integers in '{}' are treated as classes; use --task numbers for regression",
            target.words.size(), column.name));
    }
    target.words = merged_classes(target.words, wishes_.keeps_case, notes_);
    check_classes(column, target);
    note_alike(target, column);
    note_units(column);
    return target;
  }

  void check_classes(const ColumnSurvey& column, const TableColumn& target) const {
    const auto refuse = [&](const std::string& why, const char* hint) {
      throw Error(Fault::data, fmt::format("'{}': the target '{}' {}", survey_.path, column.name, why), hint);
    };
    if (wishes_.task == "numbers" && target.decimal == '\0')
      refuse(fmt::format("contains text such as '{}', not numbers",
                         column.point.odd_row > 0 ? column.point.odd : excerpt(target.words.front())),
             "omit --task numbers, declare a mark of missing values with --missing, or select another column "
             "with --target");
    if (column.texts.size() > kMostTexts)
      refuse(fmt::format("has more than {} distinct values, too many for classification", kMostTexts),
             "select another column with --target");
    if (target.words.size() < 2)
      refuse(fmt::format("is '{}' in all rows: there is nothing to learn", excerpt(target.words.front())),
             "select another column with --target");
  }

  const TableSurvey& survey_;
  const TableColumnOptions& wishes_;
  std::vector<std::string>& notes_;
  std::set<std::string> columns_ = spelled(wishes_.columns), leave_out_ = spelled(wishes_.leave_out),
                        categories_ = spelled(wishes_.categories);
  std::map<double, std::map<std::size_t, std::int64_t>> far_values_;  ///< cells by value and column
};

}  // namespace

TableSchema infer_table_schema(const TableSurvey& survey, const TableColumnOptions& wishes,
                               std::vector<std::string>& notes) {
  return TablePlan(survey, wishes, notes).schema();
}

}  // namespace lockstep::data
