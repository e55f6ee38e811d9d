// The files that a user names, one by one or by patterns.
#include <algorithm>
#include <array>
#include <cerrno>
#include <filesystem>
#include <utility>

#include <glob.h>
#include <sys/stat.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/globs.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

thread_local std::string unreadable_directory;  // glob() passes no context to its callback

int stop_if_unreadable(const char* directory, int reason) {
  unreadable_directory = directory;
  return static_cast<int>(reason == EACCES && !is_system_name(std::filesystem::path(directory).filename()));
}

std::vector<std::string> expand(const std::string& pattern) {
  std::error_code unknown;  // opening it tells
  if (std::filesystem::exists(pattern, unknown)) return {pattern};
  glob_t matches{};
  const int status = ::glob(pattern.c_str(), GLOB_TILDE, stop_if_unreadable, &matches);
  std::vector<std::string> paths(matches.gl_pathv, matches.gl_pathv + (status == 0 ? matches.gl_pathc : 0));
  ::globfree(&matches);
  if (status == GLOB_ABORTED)
    throw Error(Fault::data,
                fmt::format("cannot list '{}' for the pattern '{}'", unreadable_directory, pattern),
                "get permission to read it, or use a pattern that leaves it out");
  if (paths.empty()) {
    throw Error(
        Fault::data, fmt::format("there is no file '{}'", pattern),
        pattern.find(',') != std::string::npos
            ? "pass several files as a list, quoted for the shell: '[" + pattern + "]'"
            : "check the path; `lockstep data import` and `lockstep data generate` create data files");
  }
  return paths;
}

/// `path` with every run of digits padded to one width, so that alphabetical order is numeric order.
std::string with_padded_numbers(const std::string& path) {
  constexpr std::size_t kWidth = 20;  // digits of a 64-bit integer
  constexpr const char* kDigits = "0123456789";
  std::string padded;
  for (std::size_t at = 0; at < path.size();) {
    const std::size_t first = std::min(path.find_first_of(kDigits, at), path.size());
    const std::size_t end = std::min(path.find_first_not_of(kDigits, first), path.size());
    padded.append(path, at, first - at);
    if (end > first)
      padded.append(kWidth - std::min(kWidth, end - first), '0').append(path, first, end - first);
    at = end;
  }
  return padded;
}

}  // namespace

bool is_system_name(const std::string& name) {
  constexpr std::array<std::string_view, 11> kNames{
      "__macosx",   "__pycache__", "thumbs.db", "desktop.ini", "$recycle.bin", "system volume information",
      "lost+found", "@eadir",      "@recycle",  "#recycle",    "#snapshot"};
  return (name.starts_with('.') && name != "." && name != "..") ||
         std::ranges::count(kNames, to_lower_ascii(name)) > 0;
}

std::string file_identity(const std::string& path) {
  struct stat found {};
  return ::stat(path.c_str(), &found) != 0
             ? path
             : fmt::format("{} {} {}", found.st_dev, found.st_ino, found.st_size);
}

void sort_naturally(std::vector<std::string>& paths) {
  std::vector<std::pair<std::string, std::string>> keyed;
  for (const std::string& path : paths) keyed.emplace_back(with_padded_numbers(path), path);
  std::ranges::sort(keyed);
  for (std::size_t i = 0; i < paths.size(); ++i) paths[i] = std::move(keyed[i].second);
}

std::vector<std::string> expand_globs(const std::vector<std::string>& patterns, GlobOrder order) {
  std::vector<std::string> paths;
  for (const auto& pattern : patterns) {
    auto matches = expand(pattern);
    if (order == GlobOrder::natural) sort_naturally(matches);
    for (auto& path : matches) paths.push_back(std::move(path));
  }
  return paths;
}

}  // namespace lockstep::data
