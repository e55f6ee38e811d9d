#include "job/report/json_fields.h"

#include <cmath>

#include "job/files/line_reader.h"

namespace lockstep::trainer {

nlohmann::ordered_json json_number(double value) {
  if (std::isfinite(value)) return value;
  return std::isnan(value) ? "nan" : value > 0 ? "inf" : "-inf";
}

nlohmann::ordered_json read_json_file(const std::string& path) {
  return parse_json<nlohmann::ordered_json>(read_small_file(path, kMaxJsonBytes));
}

void JsonFields::format(const std::string& name, int version) {
  std::pair found{name, version};
  required("format", found.first);
  required("version", found.second);
  check(found == std::pair(name, version));
}

JsonFields::Json JsonFields::encode(NamedValues& values) {
  Json json = Json::object();
  for (const auto& [name, value] : values) json[name] = json_number(value);
  return json;
}

bool JsonFields::decode(const Json& json, std::optional<double>& value) {
  if (json.is_number()) value = json.get<double>();
  if (json == "nan" || json == "inf" || json == "-inf") value = std::stod(json.get<std::string>());
  return value.has_value();
}

bool JsonFields::decode(const Json& json, NamedValues& values) {
  if (!json.is_object()) return false;
  for (const auto& item : json.items())
    if (std::optional<double> value; decode(item.value(), value)) values.emplace_back(item.key(), *value);
  return true;
}

}  // namespace lockstep::trainer
