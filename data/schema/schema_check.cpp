#include "data/schema/schema_check.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <set>
#include <sstream>
#include <string_view>
#include <utility>
#include <vector>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/text.h"
#include "data/table/schema.h"
#include "data/tensor_names.h"
#include "data/text/tokenizer.h"

namespace lockstep::data {
namespace {

/// Spellings in use, each before the symbol that it means.
constexpr std::pair<std::string_view, std::string_view> kSymbols[] = {
    {"kelvin", "K"},      {"Kelvin", "K"},       {"degK", "K"},     {"celsius", "degC"}, {"Celsius", "degC"},
    {"degree_C", "degC"}, {"degrees_C", "degC"}, {"deg_C", "degC"}, {"°C", "degC"},      {"meter", "m"},
    {"meters", "m"},      {"metre", "m"},        {"metres", "m"},   {"second", "s"},     {"seconds", "s"},
    {"sec", "s"},         {"pascal", "Pa"},      {"Pascal", "Pa"},  {"percent", "%"}};

/// "m/s**2" as "m s-2": its factors in sorted order.
std::string plain_units(std::string text) {
  for (const std::string_view power : {"**", "^"})
    for (auto at = text.find(power); at != std::string::npos; at = text.find(power))
      text.erase(at, power.size());
  for (auto at = text.find('/'); at != std::string::npos; at = text.find('/', at + 2)) text.insert(at, " ");
  std::istringstream words(text);
  std::multiset<std::string> factors;
  for (std::string word; words >> word;) {
    const bool divides = word.starts_with('/') && word.size() > 1;
    if (divides) word.erase(0, 1);
    const auto end = word.find_last_not_of("+-0123456789") + 1;
    std::string name = word.substr(0, end), power = word.substr(end);
    for (const auto& [spelling, symbol] : kSymbols)
      if (name == spelling) name = symbol;
    if (power.empty()) power = "1";
    if (divides) power = power.starts_with('-') ? power.substr(1) : "-" + power;
    if (!name.empty() || power != "1") factors.insert(name + power);
  }
  return fmt::format("{}", fmt::join(factors, " "));
}

bool say_the_same(const FileMetadata& file, const FileMetadata& learned) {
  return file.text.empty() || learned.text.empty() || file.text == learned.text;
}

/// What each number of a row means: those that are fed, and a target of numbers. Classes have names.
std::vector<std::string> meanings_of(const FileMetadata& stated) {
  TableSchema schema = TableSchema::from_text(stated.text, stated.path);
  if (!schema.classifies()) schema.inputs.push_back(schema.target);
  std::vector<std::string> all;
  for (const TableColumn& column : schema.inputs) {
    for (const std::string& word : column.words)
      all.push_back(fmt::format("whether '{}' is '{}'", excerpt(column.name), excerpt(word)));
    if (!column.numbers()) continue;
    all.push_back(
        fmt::format("('{}' - {:.6g}) / {:.6g}", excerpt(column.name), column.mean, column.deviation));
    if (column.gaps) all.push_back(fmt::format("whether '{}' is missing", excerpt(column.name)));
  }
  return all;
}

/// The last names of the datasets in "input=/a/t+/a/p".
std::vector<std::string> joined_names(const std::string& mapping) {
  std::vector<std::string> names;
  for (std::string path : list_items(mapping.substr(mapping.find('=') + 1), '+')) {
    if (path.ends_with("/*")) path.resize(path.size() - 2);
    names.push_back(path.substr(path.rfind('/') + 1));
  }
  return names;
}

std::string role_in(const std::string& mapping) {
  const std::string name = mapping.substr(0, mapping.find('='));
  if (!is_sample_name(name)) return name;
  return is_target_name(name) ? "target" : "input";
}

}  // namespace

bool are_same_units(const std::string& one, const std::string& other) {
  return one == other || plain_units(one) == plain_units(other);
}

std::string vocabulary_mismatch(const FileMetadata& file, const FileMetadata& learned) {
  if (say_the_same(file, learned)) return {};
  const auto here = tokenizer_from_text(file.text), there = tokenizer_from_text(learned.text);
  const std::int64_t common = std::min(here->vocabulary_size(), there->vocabulary_size());
  for (std::int32_t token = 0; token < common; ++token) {
    const std::string own = here->decode({&token, 1}), known = there->decode({&token, 1});
    if (own != known)
      return fmt::format("'{}' uses a different vocabulary from '{}': token {} is '{}', not '{}'", file.path,
                         learned.path, token, excerpt(own), excerpt(known));
  }
  return {};
}

std::string columns_mismatch(const FileMetadata& file, const FileMetadata& learned) {
  if (say_the_same(file, learned)) return {};
  std::vector<std::string> here = meanings_of(file), there = meanings_of(learned);
  here.resize(std::max(here.size(), there.size()), "nothing");
  there.resize(here.size(), "nothing");
  const auto [own, known] = std::ranges::mismatch(here, there);
  if (own == here.end()) return {};
  return fmt::format("'{}' encodes its columns differently from '{}': feature {} is {}, not {}", file.path,
                     learned.path, own - here.begin() + 1, *own, *known);
}

std::string classes_mismatch(const FileMetadata& file, const FileMetadata& learned) {
  if (say_the_same(file, learned)) return {};
  const std::vector<std::string> here = list_items(file.text, '\n'), there = list_items(learned.text, '\n');
  const auto [own, known] = std::ranges::mismatch(here, there);
  if (here.size() != there.size() || own == here.end()) return {};
  return fmt::format("'{}' has different classes from '{}': class {} is '{}', not '{}'", file.path,
                     learned.path, own - here.begin(), excerpt(*own), excerpt(*known));
}

std::string sources_mismatch(const FileMetadata& file, const FileMetadata& learned) {
  for (const std::string& own : list_items(file.text, '\n')) {
    for (const std::string& known : list_items(learned.text, '\n')) {
      const std::vector<std::string> here = joined_names(own), there = joined_names(known);
      if (role_in(own) == role_in(known) && here != there && here.size() > 1 && there.size() > 1)
        return fmt::format("'{}' has other columns than '{}': it was imported with {}, not {}", file.path,
                           learned.path, own, known);
    }
  }
  return {};
}

void require_same_sources(const FileMetadata& file, const FileMetadata& learned) {
  if (const std::string difference = sources_mismatch(file, learned); !difference.empty())
    throw Error(Fault::data, difference,
                "import it with the same sources in the same order; `lockstep predict` also reads the "
                "original file. If "
                "the columns only have other names, delete the file's attribute 'sources'");
}

void require_same_tokens(const FileMetadata& file, const FileMetadata& learned) {
  const std::string difference = vocabulary_mismatch(file, learned);
  if (difference.empty()) return;
  const std::string kind(tokenizer_from_text(learned.text)->kind());
  throw Error(Fault::data, difference,
              kind == "characters" ? "import both texts in one command, this one as --validation, because "
                                     "the character vocabulary is built from the imported text"
                                   : fmt::format("import the text with the same tokenizer, '{}'", kind));
}

void require_same_columns(const FileMetadata& file, const FileMetadata& learned) {
  const std::string difference = columns_mismatch(file, learned);
  if (difference.empty()) return;
  throw Error(Fault::data, difference,
              "for inference, pass the CSV file to `lockstep predict`, which reuses the training encoding; "
              "otherwise import the tables together");
}

std::string units_mismatch(const std::string& where, const std::string& units, const std::string& learned) {
  if (units.empty() || learned.empty() || are_same_units(units, learned)) return {};
  return fmt::format(
      "{} has units '{}', but the model was trained on '{}': convert the values unless the units are "
      "equivalent",
      where, units, learned);
}

}  // namespace lockstep::data
