// Finds the temporary files of data::PartialFile, whose names are random.
#pragma once

#include <algorithm>
#include <filesystem>
#include <string>
#include <system_error>

namespace lockstep {

inline bool has_partial_file(const std::filesystem::path& output) {
  std::error_code missing;
  return std::ranges::any_of(
      std::filesystem::directory_iterator(output.parent_path(), missing), [&](const auto& entry) {
        return entry.path().extension() == ".partial" &&
               entry.path().filename().string().starts_with(output.filename().string());
      });
}

}  // namespace lockstep
