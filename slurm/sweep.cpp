#include "slurm/sweep.h"

#include <algorithm>
#include <set>
#include <utility>

#include "core/config/yaml_text.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "core/hash.h"
#include "core/system/input_file.h"
#include "core/text.h"
#include "job/files/run_file_names.h"

namespace lockstep::slurm {
namespace {

/// Most file systems take names of 255 bytes.
constexpr std::size_t kLongestFolder = 200;

std::vector<std::string> values_of(const std::string& list, SweepValues kind) {
  std::vector<std::string> values(1);
  int depth = 0;
  char quote = 0;
  for (const char c : list) {
    if (quote != 0) {
      if (c == quote) quote = 0;
    } else if ((c == '\'' || c == '"') &&
               (kind == SweepValues::settings || values.back().empty() || depth > 0)) {
      quote = c;
    } else if (c == '[' || c == '{' || (c == '(' && kind == SweepValues::arguments)) {
      ++depth;
    } else if ((c == ']' || c == '}' || (c == ')' && kind == SweepValues::arguments)) && depth > 0) {
      --depth;
    }
    if (c == ',' && depth == 0 && quote == 0) {
      values.emplace_back();
    } else {
      values.back() += c;
    }
  }
  if (kind == SweepValues::settings) return values;
  if (quote != 0 || depth > 0)
    throw Error(Fault::config, "the values '" + excerpt(list) + "' have an unclosed quote or bracket",
                "put quotes around a value that holds a comma or a single bracket");
  if (std::ranges::count(values, "") > 0)
    throw Error(Fault::config, "one of the values '" + excerpt(list) + "' is empty",
                "remove the comma, or write \"\"");
  for (std::string& value : values)
    if (value.size() > 1 && value.find_first_of("'\"") == 0 && value.back() == value.front())
      value = value.substr(1, value.size() - 2);
  return values;
}

/// Appends a hash of `settings` to the directory name if the name does not show their values exactly.
/// Different values must never share a directory, not even in a later sweep.
std::string with_hash_if_lossy(const std::string& name, const std::vector<std::string>& settings) {
  constexpr std::size_t kDigits = 8;
  const std::string exact = join_texts(settings, ",");
  const auto separators = std::ranges::count(name, ',') + std::ranges::count(name, '=');
  if (name == exact && name.size() <= kLongestFolder && std::cmp_equal(separators + 1, 2 * settings.size()))
    return name;
  std::uint64_t hash = 0;
  for (std::size_t i = 0; i < exact.size(); ++i) hash += mix(i, static_cast<unsigned char>(exact[i]));
  return name.substr(0, kLongestFolder - kDigits - 1) + "-" + hash_text(hash).substr(0, kDigits);
}

/// Sets the directory name of each task. Names that would collide get a number. A script receives the name in
/// an argument, where Hydra would not accept `=` and `,`.
void name_folders(std::vector<SweepTask>& tasks, SweepValues kind) {
  std::set<std::string> taken;
  for (std::size_t number = 0; number < tasks.size(); ++number) {
    std::string name = join_texts(tasks[number].settings, ",", folder_name);
    if (kind == SweepValues::arguments) {
      name = with_hash_if_lossy(name, tasks[number].settings);
      std::ranges::replace(name, '=', '-');
      std::ranges::replace(name, ',', '_');
    }
    name.resize(std::min(name.size(), kLongestFolder));
    if (!taken.insert(name).second) name += "-" + std::to_string(number);
    taken.insert(name);
    tasks[number].folder = name;
  }
}

}  // namespace

std::string folder_name(const std::string& text) {
  std::string name = text;
  for (char& c : name) {
    const bool kept = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') ||
                      std::string("._=+,@-").contains(c);
    if (!kept) c = '_';
  }
  return name;
}

std::vector<SweepTask> sweep_tasks(const std::vector<std::string>& keys, SweepValues values) {
  std::vector<SweepTask> tasks(keys.empty() ? 0 : 1);
  for (const std::string& key : keys) {
    const std::size_t equals = key.find('=');
    if (equals == std::string::npos || equals == 0 || equals + 1 == key.size())
      throw Error(Fault::config, "the sweep '" + excerpt(key) + "' has no values",
                  "write the sweep as KEY=VALUE,VALUE,...");
    std::vector<SweepTask> longer;
    for (const SweepTask& task : tasks) {
      for (const std::string& value : values_of(key.substr(equals + 1), values)) {
        longer.push_back(task);
        longer.back().settings.push_back(key.substr(0, equals + 1) + value);
      }
    }
    tasks = std::move(longer);
  }
  name_folders(tasks, values);
  return tasks;
}

std::vector<std::string> sweep_members(const std::string& directory) {
  constexpr std::size_t kSubmissionBytes = 4 << 20;
  std::vector<std::string> keys, members;
  auto values = SweepValues::settings;
  try {
    const std::string text = file_start(directory + "/" + trainer::kSubmissionFile, kSubmissionBytes);
    for (const YamlLeaf& leaf : yaml_leaves(text, trainer::kSubmissionFile)) {
      if (leaf.path == "script.command") values = SweepValues::arguments;
      if (leaf.path != "slurm.array") continue;
      for (const YamlScalar& key : leaf.value.items) keys.push_back(key.text);
    }
    for (const SweepTask& task : sweep_tasks(keys, values)) members.push_back(task.folder);
  } catch (const Error&) {
    return {};  // a damaged file: the directory is shown as one run
  }
  return members;
}

}  // namespace lockstep::slurm
