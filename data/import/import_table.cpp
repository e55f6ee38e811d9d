// Imports a table with a column to predict. It is read in passes, first to learn what its columns hold, then
// once for each split, so that memory does not grow with its rows.
#include <algorithm>
#include <array>
#include <optional>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/random.h"
#include "core/system/path_text.h"
#include "data/import/accounting.h"
#include "data/import/tools.h"
#include "data/table/encoder.h"

namespace lockstep::data {
namespace {

constexpr Setting kTableOwnSettings[] = {
    {"input", SettingType::text, nullptr, "CSV, TSV or JSON Lines file, plain or compressed (gzip, xz, zstd)",
     kPath},
    {"target", SettingType::text, nullptr,
     "column to predict: its name, or its 1-based position if the table has no header"},
    {"test", SettingType::text, "", "table for the test split; empty: sample rows from the input", kPath},
    {"test_fraction", SettingType::real, "0.2", "fraction of the rows held out as the test split", "[0,1)"},
    {"seed", SettingType::integer, "1", "random seed of the test split", "[0,inf)"},
    {"task", SettingType::text, "auto",
     "task type; classes: classification; numbers: regression; auto: classification if the target is text or "
     "has few distinct integers",
     "auto|classes|numbers"},
    kKeepCaseSetting,
    {"columns", SettingType::texts, "[]", "feature columns; empty: all numeric and categorical columns"},
    {"leave_out", SettingType::texts, "[]", "columns to exclude from the features"},
    {"categories", SettingType::texts, "[]",
     "numeric columns to treat as categorical, such as codes or months"},
    {"most_categories", SettingType::integer, "100",
     "maximum number of categories per column; columns with more are dropped", "[1,1000]"},
    {"missing", SettingType::texts, "[]",
     "codes of missing values: -9999 for all columns, or COLUMN=0 for one"},
    {"header", SettingType::text, "auto", "whether the table has a header row", "auto|yes|no"},
    {"last_row", SettingType::text, "auto",
     "whether the last row is a sample, or holds totals and is left out; auto: from its sums and its label",
     "auto|sample|totals"},
    {"delimiter", SettingType::text, "auto", "column delimiter", "auto|comma|semicolon|tab|pipe|space"},
    {"decimal", SettingType::text, "auto", "decimal separator", "auto|point|comma"},
    {"encoding", SettingType::text, "auto",
     "text encoding: utf-8, windows-1252, utf-16, ...; auto: from the byte-order mark, otherwise utf-8"},
};
constexpr auto kTableSettings = with_output(kTableOwnSettings);
constexpr std::size_t kBlockNumbers = std::size_t{1} << 20;  ///< written at a time

TableFormat table_format_of(const Options& settings) {
  return {.encoding = settings.text("encoding"),
          .delimiter = settings.text("delimiter"),
          .header = settings.text("header"),
          .decimal = settings.text("decimal"),
          .last_row = settings.text("last_row"),
          .missing = settings.texts("missing")};
}

TableColumnOptions wishes_of(const Options& settings) {
  return {.target = settings.text("target"),
          .task = settings.text("task"),
          .columns = settings.texts("columns"),
          .leave_out = settings.texts("leave_out"),
          .categories = settings.texts("categories"),
          .most_categories = settings.integer("most_categories"),
          .keeps_case = settings.boolean("keep_case")};
}

/// Writes the rows of a table as samples.
class TableWriter {
 public:
  TableWriter(SetWriter& writer, const TableSchema& schema)
      : writer_(writer), schema_(schema), width_(static_cast<std::size_t>(schema.features())) {}

  /// The rows that `takes` accepts become split `name`.
  template <class Takes>
  void write(const std::string& name, const TableSurvey& survey, const Takes& takes) {
    writer_.begin_split(name, {{"input", Dtype::f32, Shape{schema_.features()}},
                               {schema_.classifies() ? "label" : "target",
                                schema_.classifies() ? Dtype::i32 : Dtype::f32, Shape{}}});
    TableEncoder encoder(schema_, survey);
    if (!encoder.has_target()) (void)survey.column_index(schema_.target.name);  // says that it is missing
    TableRows rows(survey.path, survey.form, survey.layout);
    std::int64_t untold = 0, first_untold = 0;
    for (std::vector<std::string> cells; rows.next(cells);) {
      if (std::ranges::count(survey.summary_rows, rows.row()) > 0 || !takes(rows.row())) continue;
      const auto target = encoder.target(cells, rows.row());
      if (!target && untold++ == 0) first_untold = rows.row();
      if (!target) continue;
      inputs_.resize(inputs_.size() + width_);
      encoder.encode(cells, rows.row(), std::span(inputs_).last(width_));
      labels_.push_back(static_cast<std::int32_t>(schema_.classifies() ? *target : 0));
      numbers_.push_back(static_cast<float>(*target));
      if (inputs_.size() + width_ > kBlockNumbers) flush();
    }
    flush();
    for (const std::string& note : encoder.notes()) writer_.note(note);
    if (untold > 0)
      writer_.note(fmt::format("split '{}': skipped {} rows with no value for '{}' (first: row {})", name,
                               untold, schema_.target.name, first_untold));
  }

 private:
  void flush() {
    const std::array blocks{bytes_of(inputs_), schema_.classifies() ? bytes_of(labels_) : bytes_of(numbers_)};
    if (!labels_.empty()) writer_.append(static_cast<std::int64_t>(labels_.size()), blocks);
    inputs_.clear();
    labels_.clear();
    numbers_.clear();
  }

  SetWriter& writer_;
  const TableSchema& schema_;
  std::size_t width_;
  std::vector<float> inputs_, numbers_;
  std::vector<std::int32_t> labels_;
};

void write_facts(SetWriter& writer, const TableSchema& schema) {
  writer.fact("table", schema.to_text());
  if (!schema.classifies()) {
    writer.fact("target_mean", std::array{schema.target.mean});
    writer.fact("target_deviation", std::array{schema.target.deviation});
    return;
  }
  std::string names;
  for (std::string name : schema.target.words) {
    std::ranges::replace(name, '\n', ' ');
    names += (names.empty() ? "" : "\n") + name;
  }
  writer.fact("classes", static_cast<std::int64_t>(schema.target.words.size()));
  writer.fact("class_names", names);
}

void note_skipped(SetWriter& writer, const TableSurvey& survey) {
  const TableLayout& layout = survey.layout;
  const bool is_header_marked = layout.header_row > 0 && (layout.header_row <= layout.comments ||
                                                          layout.later_comments.contains(layout.header_row));
  const std::int64_t comments =
      layout.comments + std::ssize(layout.later_comments) - (is_header_marked ? 1 : 0);
  if (comments > 0)
    writer.note(fmt::format("'{}': {} row(s) are read as comments; {}", survey.path, comments,
                            layout.header_row > 0 ? fmt::format("row {} is the header", layout.header_row)
                                                  : "there is no header"));
  const std::vector<std::int64_t>& rows = survey.summary_rows;
  if (rows.size() == 1)
    writer.note(fmt::format("'{}', row {} holds totals, and is left out; --last-row sample keeps it",
                            survey.path, rows.front()));
  else if (!rows.empty())
    writer.note(fmt::format("'{}', rows {} to {} hold totals, and are left out; --last-row sample keeps them",
                            survey.path, rows.front(), rows.back()));
}

Written import_table(const Options& settings) {
  const std::string test = settings.text("test");
  const auto seed = static_cast<std::uint64_t>(settings.integer("seed"));
  const auto part = test.empty() ? static_cast<float>(settings.real("test_fraction")) : 0.0F;
  const auto tests = [&](std::int64_t row) {
    return RandomSource(seed, "table", static_cast<std::uint64_t>(row)).uniform(0) < part;
  };
  std::int64_t drawn = 0;
  const auto trains = [&](std::int64_t row) {
    drawn += tests(row) ? 1 : 0;
    return !tests(row);
  };
  const TableColumnOptions wishes = wishes_of(settings);
  const TableSurvey survey =
      survey_table(settings.text("input"), table_format_of(settings), {wishes.target}, trains, wishes.target);
  std::vector<std::string> notes;
  const TableSchema schema = infer_table_schema(survey, wishes, notes);
  if (schema.classifies())
    require_plausible_classes(survey.columns[survey.column_index(wishes.target)].cells,
                              std::ssize(schema.target.words), schema.target.words, settings);
  SetWriter writer(settings);
  for (const std::string& note : notes) writer.note(note);
  note_skipped(writer, survey);
  TableWriter table(writer, schema);
  table.write("train", survey, trains);
  if (!test.empty()) {
    const TableSurvey test_survey = survey_table(test, table_format_of(settings), {wishes.target});
    note_skipped(writer, test_survey);
    table.write("test", test_survey, [](std::int64_t) { return true; });
  } else if (drawn > 0) {
    table.write("test", survey, tests);
  }
  write_facts(writer, schema);
  return writer.finish();
}

}  // namespace

const DataTool kTableImporter{"table", "a table (CSV, TSV, JSON Lines) with a column to predict",
                              kTableSettings, import_table};

}  // namespace lockstep::data
