#include "data/table/json_rows.h"

#include <nlohmann/json.hpp>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

using JsonEvent = nlohmann::json::parse_event_t;

constexpr std::size_t kLongestJsonRow = std::size_t{16} << 20;  ///< the same limit as for a row of a CSV file
constexpr int kDeepestJsonRow = 32;

/// Returns `line` with NaN replaced, outside strings. Python writes NaN for a missing number, but JSON does
/// not allow it.
std::string without_nan(std::string line) {
  bool in_string = false;
  for (std::size_t at = 0; at < line.size(); ++at) {
    if (line[at] == '\\') {
      ++at;
    } else if (line[at] == '"') {
      in_string = !in_string;
    } else if (!in_string && line[at] == 'N' && line.compare(at, 3, "NaN") == 0) {
      line.replace(at, 3, "\"?\"");  // a missing value of the same length
    }
  }
  return line;
}

}  // namespace

JsonRows::JsonRows(const std::string& path, const std::string& encoding)
    : path_(path), text_({path}, {.encoding = encoding}) {}

bool JsonRows::read_line(std::string& line) {
  std::size_t end = buffer_.find('\n', at_);
  while (end == std::string::npos) {
    buffer_.erase(0, std::exchange(at_, 0));
    if (buffer_.size() > kLongestJsonRow)
      throw Error(Fault::data,
                  fmt::format("'{}', line {} is longer than {} MiB", path_, row_ + 1, kLongestJsonRow >> 20),
                  "write one JSON object per line");
    if (!text_.read(buffer_)) {
      if (buffer_.empty()) return false;
      buffer_ += '\n';
    }
    end = buffer_.find('\n');
  }
  line.assign(buffer_, at_, end - at_);
  at_ = end + 1;
  ++row_;
  return true;
}

bool JsonRows::next(Fields& fields) {
  for (std::string line; read_line(line);) {
    if (line.find_first_not_of(" \t") == std::string::npos) continue;
    fields.clear();
    std::vector<std::string> keys;  // with those of the enclosing objects, by depth
    int arrays = 0;                 // that are open
    const auto collect = [&](int depth, JsonEvent event, const nlohmann::json& value) {
      if (depth > kDeepestJsonRow)
        throw Error(Fault::data,
                    fmt::format("'{}', line {} nests more than {} levels", path_, row_, kDeepestJsonRow),
                    "flatten the objects");
      if (event == JsonEvent::array_start || event == JsonEvent::array_end)
        arrays += event == JsonEvent::array_start ? 1 : -1;
      if (arrays > 0 || depth == 0 || event == JsonEvent::object_start) return true;
      keys.resize(static_cast<std::size_t>(depth));
      if (event == JsonEvent::key)
        keys.back() = (depth > 1 ? keys[keys.size() - 2] + "." : "") + value.get<std::string>();
      else if (event != JsonEvent::object_end)
        fields.emplace_back(keys.back(), value.is_string() ? value.get<std::string>()
                                         : value.is_null() ? ""
                                                           : value.dump());
      return event == JsonEvent::key;  // the parser is slow with many members, so it keeps none
    };
    if (!nlohmann::json::parse(without_nan(line), collect, false).is_object())
      throw Error(
          Fault::data, fmt::format("'{}', line {} is not a JSON object", path_, row_),
          fmt::format("write one object per line; to convert other JSON, run: python3 -c \"import pandas; "
                      "pandas.read_json('{}').to_csv('table.csv', index=False)\"",
                      path_));
    return true;
  }
  return false;
}

bool begins_as_json(const std::string& path, const std::string& encoding) {
  constexpr std::size_t kEnough = 256;
  std::string start;
  TextReader text({path}, {.encoding = encoding});
  while (start.size() < kEnough && text.read(start)) continue;
  start.resize(std::min(start.size(), kEnough));
  std::erase_if(start, [](char c) { return c == ' ' || c == '\t' || c == '\n'; });
  return start.starts_with("{\"") || start.starts_with("[{\"");
}

}  // namespace lockstep::data
