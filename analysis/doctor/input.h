// Checks that the dataset is available on every node and loads as fast as training consumes it.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

struct Files {
  std::int64_t count = 0, bytes = 0;
  friend bool operator==(const Files&, const Files&) = default;
};
/// Opens each file that the paths and globs name and reads its first bytes. Throws Fault::data naming one
/// that fails.
[[nodiscard]] Files read_files(const std::vector<std::string>& files);

/// `files` is indexed by rank; only each node's first rank counts.
[[nodiscard]] Finding assess_files(const std::vector<Answer<Files>>& files, const Places& places);

/// One rank's throughput in microbatches per second.
struct Feed {
  double loaded = 0;    ///< by the loader alone, with all ranks reading
  double computed = 0;  ///< forward and backward, without an exchange
};
[[nodiscard]] Finding assess_feed(const std::vector<Answer<Feed>>& feeds, const Places& places);

[[nodiscard]] Finding check_recipe(Job& job);
[[nodiscard]] Finding check_data(Job& job);
[[nodiscard]] Finding check_loader(Job& job);

}  // namespace lockstep::doctor
