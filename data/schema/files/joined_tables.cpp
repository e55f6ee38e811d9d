#include "data/schema/files/joined_tables.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <map>

#include <spdlog/fmt/fmt.h>
#include <nlohmann/json.hpp>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/schema/converted_rows.h"
#include "data/schema/schema_check.h"
#include "data/schema/tensor_roles.h"
#include "data/table/schema.h"

namespace lockstep::data {
namespace {

/// One import. `cells` counts the values of each input column, and then those of the target.
struct ImportedTable {
  std::string path, schema;
  std::vector<double> cells = {};
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(ImportedTable, path, schema, cells)

/// Whether the part has the tensors that the importer of tables writes.
bool is_imported_table(SplitPart& part) {
  if (part.fact("table").empty()) return false;
  const TableSchema schema = TableSchema::from_text(part.fact("table"), part.file.path());
  const StoredTensor *input = find_tensor(part, "input"), *target = find_tensor(part, "target");
  return input != nullptr && input->spec.dtype == Dtype::f32 &&
         input->spec.shape == Shape{schema.features()} &&
         (schema.classifies() || (target != nullptr && target->spec.dtype == Dtype::f32));
}

/// Adds the values of each column of the part to `table.cells`. Reads the rows only if some are missing.
void count_cells(SplitPart& part, ImportedTable& table) {
  constexpr std::int64_t kBlockValues = 1 << 20;
  const TableSchema schema = TableSchema::from_text(table.schema, table.path);
  const StoredTensor& input = *find_tensor(part, "input");
  table.cells.resize(schema.inputs.size() + 1);
  for (double& cells : table.cells) cells += static_cast<double>(input.rows);
  if (std::ranges::none_of(schema.inputs, &TableColumn::gaps)) return;
  const std::int64_t block = 1 + kBlockValues / schema.features();
  for (std::int64_t first = 0; first < input.rows; first += block) {
    const std::vector<double> values = read_numbers(input, first, std::min(block, input.rows - first));
    for (std::size_t at = 0; at < values.size();)
      for (std::size_t column = 0; column < schema.inputs.size(); ++column) {
        if (schema.inputs[column].gaps) table.cells[column] -= values[at + 1];
        at += static_cast<std::size_t>(schema.inputs[column].features());
      }
  }
}

/// Collective with `hosts`. The distinct encodings of the parts; their cells are counted if `counts`.
std::vector<ImportedTable> imported_tables(std::vector<SplitPart>& parts, const Hosts* hosts, bool counts) {
  std::vector<ImportedTable> own, all;
  for (SplitPart& part : parts) {
    auto table = std::ranges::find(own, part.fact("table"), &ImportedTable::schema);
    if (table == own.end())
      table = own.insert(table, {part.file.path(), is_imported_table(part) ? part.fact("table") : ""});
    if (counts) count_cells(part, *table);
  }
  if (hosts == nullptr) return own;
  const std::vector<std::uint8_t> bytes = nlohmann::json::to_cbor(own);  // a path need not be UTF-8
  for (const std::string& text : hosts->gather({bytes.begin(), bytes.end()}))
    for (const nlohmann::json& table : nlohmann::json::from_cbor(text))
      all.push_back(table.get<ImportedTable>());
  return all;
}

/// The inputs of the table, and then its target.
std::vector<TableColumn> all_columns(const ImportedTable& table) {
  TableSchema schema = TableSchema::from_text(table.schema, table.path);
  schema.inputs.push_back(schema.target);
  return std::move(schema.inputs);
}

/// For each of the all_columns() of `table`, its place among those of `wanted`.
std::vector<std::size_t> match_columns(const ImportedTable& table, const ImportedTable& wanted) {
  const std::vector<TableColumn> own = all_columns(table), theirs = all_columns(wanted);
  const auto refusal = [&](const std::string& name, const std::string& why, const char* hint) {
    return Error(Fault::data,
                 fmt::format("'{}' encodes its columns differently from '{}': '{}' {}", table.path,
                             wanted.path, excerpt(name), why),
                 hint);
  };
  constexpr const char* kSameColumns =
      "import each table with the same --target and --columns, without those that are constant in one table";
  std::map<std::string, std::size_t> unmatched;
  for (std::size_t i = 0; i < theirs.size(); ++i) unmatched[theirs[i].name] = i;
  if (own.back().name != theirs.back().name)
    throw refusal(own.back().name, "is the target of only the first", kSameColumns);
  std::vector<std::size_t> places;
  for (const TableColumn& column : own) {
    const auto match = unmatched.extract(column.name);
    if (!match) throw refusal(column.name, "is a column of only the first", kSameColumns);
    if (theirs[match.mapped()].numbers() != column.numbers())
      throw refusal(column.name, "is numeric in only one of them",
                    "import each table with the same --categories, --missing and --task");
    places.push_back(match.mapped());
  }
  if (!unmatched.empty())
    throw refusal(unmatched.begin()->first, "is a column of only the second", kSameColumns);
  return places;
}

/// Adds a column of `cells` values to one of `joined_cells`. Moments are combined as by Chan et al. (1979).
void add_column(const TableColumn& column, double cells, TableColumn& joined, double& joined_cells) {
  const bool are_sorted = std::ranges::is_sorted(column.words) && std::ranges::is_sorted(joined.words);
  for (const std::string& word : column.words)
    if (std::ranges::count(joined.words, word) == 0) joined.words.push_back(word);
  if (are_sorted) std::ranges::sort(joined.words);
  joined.gaps = joined.gaps || column.gaps;
  joined_cells += cells;
  if (!column.numbers() || cells == 0) return;
  const double share = cells / joined_cells, distance = column.mean - joined.mean;
  joined.mean += share * distance;
  joined.deviation =
      std::sqrt((1 - share) * (joined.deviation * joined.deviation + share * distance * distance) +
                share * column.deviation * column.deviation);
}

std::string joined_schema(const std::vector<ImportedTable>& tables) {
  const ImportedTable& first = tables.front();
  TableSchema joined = TableSchema::from_text(first.schema, first.path);
  std::vector<TableColumn> columns = all_columns(first);
  std::vector<double> cells = first.cells;
  for (const ImportedTable& table : std::span(tables).subspan(1)) {
    const std::vector<TableColumn> own = all_columns(table);
    const std::vector<std::size_t> places = match_columns(table, first);
    for (std::size_t i = 0; i < own.size(); ++i)
      add_column(own[i], table.cells[i], columns[places[i]], cells[places[i]]);
    for (const std::string& code : TableSchema::from_text(table.schema, table.path).missing)
      if (std::ranges::count(joined.missing, code) == 0) joined.missing.push_back(code);
  }
  joined.target = columns.back();
  joined.inputs.assign(columns.begin(), columns.end() - 1);
  return joined.to_text();
}

/// new[to] = scale * old[from] + offset, summed over all terms. Other new features are 0.
struct FeatureTerm {
  std::size_t from = 0, to = 0;
  double scale = 1, offset = 0;
};

/// Adds the terms for a column whose features start at `from` and at `to`.
void add_terms(const TableColumn& own, std::size_t from, const TableColumn& wanted, std::size_t to,
               std::vector<FeatureTerm>& terms) {
  for (std::size_t word = 0; word < own.words.size(); ++word)
    if (const auto found = std::ranges::find(wanted.words, own.words[word]); found != wanted.words.end())
      terms.push_back({from + word, to + static_cast<std::size_t>(found - wanted.words.begin())});
  if (!own.numbers()) return;
  const double offset = (own.mean - wanted.mean) / wanted.deviation;
  terms.push_back({from, to, own.deviation / wanted.deviation, offset});
  if (own.gaps) terms.push_back({from + 1, to, -offset});  // a missing value stays 0
  if (own.gaps && wanted.gaps) terms.push_back({from + 1, to + 1});
}

void apply_terms(const std::vector<FeatureTerm>& terms, const Shape& shape, StoredTensor& tensor) {
  const auto before = static_cast<std::size_t>(tensor.spec.shape.count()),
             after = static_cast<std::size_t>(shape.count());
  convert_samples(tensor, [=](const std::byte* stored, std::int64_t, std::size_t samples, std::byte* into) {
    std::vector<double> row(after);
    for (std::size_t sample = 0; sample < samples; ++sample) {
      std::ranges::fill(row, 0);
      for (const FeatureTerm& term : terms)
        row[term.to] +=
            term.scale * element_as<double>(stored, Dtype::f32, sample * before + term.from) + term.offset;
      for (std::size_t i = 0; i < after; ++i) {
        const auto value = static_cast<float>(row[i]);
        std::memcpy(into + (sample * after + i) * sizeof(float), &value, sizeof(float));
      }
    }
  });
  tensor.spec.shape = shape;
}

/// Class labels stay as they are, because they are matched by their names.
void convert_table(SplitPart& part, const ImportedTable& wanted) {
  const ImportedTable table{part.file.path(), part.fact("table")};
  const std::vector<TableColumn> own = all_columns(table), theirs = all_columns(wanted);
  const std::vector<std::size_t> places = match_columns(table, wanted);
  std::vector<std::size_t> starts{0};
  for (const TableColumn& column : theirs)
    starts.push_back(starts.back() + static_cast<std::size_t>(column.features()));
  std::vector<FeatureTerm> terms, of_target;
  for (std::size_t i = 0, from = 0; i + 1 < own.size(); from += static_cast<std::size_t>(own[i++].features()))
    add_terms(own[i], from, theirs[places[i]], starts[places[i]], terms);
  apply_terms(terms, Shape{static_cast<std::int64_t>(starts[theirs.size() - 1])},
              *find_tensor(part, "input"));
  part.known["table"] = wanted.schema;
  if (!own.back().numbers()) return;
  add_terms(own.back(), 0, theirs.back(), 0, of_target);
  StoredTensor& target = *find_tensor(part, "target");
  apply_terms(of_target, target.spec.shape, target);
  part.known["target_mean"] = fmt::format("{}", theirs.back().mean);
  part.known["target_deviation"] = fmt::format("{}", theirs.back().deviation);
}

/// Returns a note on the first category of an input column that the training data lacks, or "".
std::string unknown_category_note(const std::vector<ImportedTable>& tables, const ImportedTable& trained) {
  const std::vector<TableColumn> known = all_columns(trained);
  for (const ImportedTable& table : tables) {
    const std::vector<TableColumn> own = all_columns(table);
    const std::vector<std::size_t> places = match_columns(table, trained);
    for (std::size_t i = 0; i + 1 < own.size(); ++i)
      for (const std::string& word : own[i].words)
        if (std::ranges::count(known[places[i]].words, word) == 0)
          return fmt::format(
              "the training data lacks the category '{}' of the column '{}', so it has no feature",
              excerpt(word), excerpt(own[i].name));
  }
  return {};
}

}  // namespace

std::string join_tables(std::vector<SplitPart>& parts, const Dataset* trained, const Hosts* hosts) {
  std::vector<ImportedTable> tables = imported_tables(parts, hosts, false);
  const bool follows = trained != nullptr && !trained->files().empty() && !trained->fact("table").empty();
  ImportedTable wanted =
      follows ? ImportedTable{trained->files().front().path, trained->fact("table")} : tables.front();
  const auto differs = [&](const ImportedTable& table) {
    return !columns_mismatch({table.path, table.schema}, {wanted.path, wanted.schema}).empty();
  };
  if (std::ranges::count(tables, "", &ImportedTable::schema) > 0 || std::ranges::none_of(tables, differs))
    return {};
  if (!follows) wanted.schema = joined_schema(imported_tables(parts, hosts, true));
  for (SplitPart& part : parts) convert_table(part, wanted);
  if (follows) return unknown_category_note(tables, wanted);
  return fmt::format(
      "the {} tables were imported separately, and are converted to the statistics and categories of their "
      "union",
      tables.size());
}

}  // namespace lockstep::data
