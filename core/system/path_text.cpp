#include "core/system/path_text.h"

#include <glob.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <string_view>
#include <system_error>

#include "core/error.h"

namespace lockstep {
namespace {

bool in_name(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
}

/// The variable at the start of "$NAME..." or "${NAME}..."; empty when a dollar is only a dollar.
struct Variable {
  explicit Variable(std::string_view text) {
    const bool braces = text.starts_with("${");
    const std::size_t first = braces ? 2 : 1;
    std::size_t end = first;
    while (end < text.size() && in_name(text[end])) ++end;
    const bool digit = first < end && text[first] >= '0' && text[first] <= '9';
    if (end == first || digit || (braces && !text.substr(end).starts_with('}'))) return;
    name = text.substr(first, end - first);
    length = end + (braces ? 1 : 0);
  }
  std::string name;
  std::size_t length = 0;  ///< of the text that stands for it
};

std::string variable_value(const std::string& name, const std::string& path) {
  const char* value = std::getenv(name.c_str());
  if (value != nullptr && *value != '\0') return value;
  throw Error(Fault::config, "'" + path + "' needs the environment variable " + name + ", which is not set",
              "set " + name + " for every rank (mpirun -x " + name + "), or write the path in full");
}

/// One part of a path, between slashes.
std::string expand_part(std::string_view part, const std::string& path) {
  std::string expanded;
  while (!part.empty()) {
    const Variable variable(part.front() == '$' ? part : std::string_view());
    expanded += variable.length > 0 ? variable_value(variable.name, path) : std::string(1, part.front());
    part.remove_prefix(variable.length > 0 ? variable.length : 1);
  }
  return expanded;
}

bool exists_as_written(const std::string& path) {
  std::error_code unknown;
  if (std::filesystem::exists(path, unknown)) return true;
  glob_t found{};
  const bool any = ::glob(path.c_str(), GLOB_NOSORT, nullptr, &found) == 0;
  ::globfree(&found);
  return any;
}

}  // namespace

std::string expand_path(const std::string& path) {
  if (path.find_first_of("~$") == std::string::npos) return path;
  std::string expanded;
  for (std::size_t at = 0; at < path.size();) {
    const std::size_t end = std::min(path.find('/', at), path.size());
    const std::string part = path.substr(at, end - at);
    const bool home = at == 0 && part == "~";
    if ((home || part.find('$') != std::string::npos) && !exists_as_written(expanded + part)) {
      expanded += home ? variable_value("HOME", path) : expand_part(part, path);
    } else {
      expanded += part;
    }
    if (end < path.size()) expanded += '/';
    at = end + 1;
  }
  return expanded;
}

}  // namespace lockstep
