#include "data/table/schema.h"

#include "core/error.h"
#include "core/json_text.h"

namespace lockstep::data {
namespace {

using Json = nlohmann::json;

Json column_json(const TableColumn& column) {
  if (!column.numbers()) return {{"name", column.name}, {"words", column.words}};
  return {{"name", column.name},
          {"decimal", std::string(1, column.decimal)},
          {"mean", column.mean},
          {"deviation", column.deviation},
          {"gaps", column.gaps}};
}

TableColumn column_of(const Json& stored) {
  TableColumn column{.name = stored.at("name").get<std::string>()};
  if (stored.contains("words")) {
    column.words = stored.at("words").get<std::vector<std::string>>();
    return column;
  }
  column.decimal = stored.at("decimal").get<std::string>() == "," ? ',' : '.';
  column.mean = stored.at("mean").get<double>();
  column.deviation = stored.at("deviation").get<double>();
  column.gaps = stored.at("gaps").get<bool>();
  return column;
}

}  // namespace

std::int64_t TableColumn::features() const noexcept {
  return numbers() ? 1 + (gaps ? 1 : 0) : static_cast<std::int64_t>(words.size());
}

std::int64_t TableSchema::features() const noexcept {
  std::int64_t all = 0;
  for (const TableColumn& column : inputs) all += column.features();
  return all;
}

std::string TableSchema::to_text() const {
  Json columns_fed = Json::array();
  for (const TableColumn& column : inputs) columns_fed.push_back(column_json(column));
  Json json{{"inputs", columns_fed}, {"target", column_json(target)}, {"named", named}, {"columns", columns}};
  if (!missing.empty()) json["missing"] = missing;
  return json.dump();
}

TableSchema TableSchema::from_text(const std::string& text, const std::string& origin) {
  const Json stored = parse_json(text);
  try {
    TableSchema schema{.target = column_of(stored.at("target")),
                       .named = stored.at("named").get<bool>(),
                       .columns = stored.at("columns").get<std::int64_t>(),
                       .missing = stored.value("missing", std::vector<std::string>())};
    for (const Json& column : stored.at("inputs")) schema.inputs.push_back(column_of(column));
    return schema;
  } catch (const Json::exception&) {
    throw Error(Fault::data, "'" + origin + "' has no valid table schema", "import the table again");
  }
}

}  // namespace lockstep::data
