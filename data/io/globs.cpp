// The files that a user names, one by one or by patterns.
#include <filesystem>

#include <glob.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/globs.h"

namespace lockstep::data {
namespace {

std::vector<std::string> expand(const std::string& pattern) {
  std::error_code unknown;  // opening it tells
  if (std::filesystem::exists(pattern, unknown)) return {pattern};
  glob_t matches{};
  const int status = ::glob(pattern.c_str(), GLOB_TILDE, nullptr, &matches);
  std::vector<std::string> paths(matches.gl_pathv, matches.gl_pathv + (status == 0 ? matches.gl_pathc : 0));
  ::globfree(&matches);
  if (paths.empty()) {
    throw Error(
        Fault::data, fmt::format("there is no file '{}'", pattern),
        pattern.find(',') != std::string::npos
            ? "pass several files as a list, quoted for the shell: '[" + pattern + "]'"
            : "check the path; `lockstep data import` and `lockstep data generate` create data files");
  }
  return paths;
}

}  // namespace

std::vector<std::string> expand_globs(const std::vector<std::string>& patterns) {
  std::vector<std::string> paths;
  for (const auto& pattern : patterns) {
    for (auto& path : expand(pattern)) paths.push_back(std::move(path));
  }
  return paths;
}

}  // namespace lockstep::data
