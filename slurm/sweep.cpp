#include "slurm/sweep.h"

#include <set>

#include "core/error.h"
#include "core/excerpt.h"

namespace lockstep::slurm {
namespace {

/// Most file systems take names of 255 bytes.
constexpr std::size_t kLongestFolder = 200;

std::vector<std::string> values_of(const std::string& list) {
  std::vector<std::string> values(1);
  int depth = 0;
  char quote = 0;
  for (const char c : list) {
    if (quote != 0) {
      if (c == quote) quote = 0;
    } else if (c == '\'' || c == '"') {
      quote = c;
    } else if (c == '[' || c == '{') {
      ++depth;
    } else if (c == ']' || c == '}') {
      --depth;
    }
    if (c == ',' && depth == 0 && quote == 0) {
      values.emplace_back();
    } else {
      values.back() += c;
    }
  }
  return values;
}

/// Names that differ only in what a folder cannot hold get a number.
void name_folders(std::vector<SweepTask>& tasks) {
  std::set<std::string> taken;
  for (std::size_t number = 0; number < tasks.size(); ++number) {
    std::string name;
    for (const std::string& setting : tasks[number].settings)
      name += (name.empty() ? "" : ",") + folder_name(setting);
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
                      std::string("._=+,@-").find(c) != std::string::npos;
    if (!kept) c = '_';
  }
  return name;
}

std::vector<SweepTask> sweep_tasks(const std::vector<std::string>& keys) {
  std::vector<SweepTask> tasks(keys.empty() ? 0 : 1);
  for (const std::string& key : keys) {
    const std::size_t equals = key.find('=');
    if (equals == std::string::npos || equals == 0 || equals + 1 == key.size())
      throw Error(Fault::config, "the sweep '" + excerpt(key) + "' has no values",
                  "write the sweep as KEY=VALUE,VALUE,...");
    std::vector<SweepTask> longer;
    for (const SweepTask& task : tasks) {
      for (const std::string& value : values_of(key.substr(equals + 1))) {
        longer.push_back(task);
        longer.back().settings.push_back(key.substr(0, equals + 1) + value);
      }
    }
    tasks = std::move(longer);
  }
  name_folders(tasks);
  return tasks;
}

}  // namespace lockstep::slurm
