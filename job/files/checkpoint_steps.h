// Finds the checkpoints of a run directory, which are called step-N, without loading them.
#pragma once

#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>
#include <vector>

namespace lockstep::trainer {

[[nodiscard]] std::filesystem::path checkpoints_of(const std::string& run_directory);
[[nodiscard]] std::string step_name(std::int64_t step);
/// Where a run keeps the checkpoint of `step`, relative to its directory; empty for -1, none.
[[nodiscard]] std::string checkpoint_name(std::int64_t step);
/// The step of a directory called step-N, or -1.
[[nodiscard]] std::int64_t step_of(const std::filesystem::path& path);
/// The step of the existing checkpoint that a symlink points to.
[[nodiscard]] std::optional<std::int64_t> linked_step(const std::filesystem::path& link);
/// Steps that have a directory, newest first.
[[nodiscard]] std::vector<std::int64_t> steps_in(const std::filesystem::path& directory);

/// True if every file of the checkpoint in `place` matches its manifest. Reads all of them.
[[nodiscard]] bool is_intact(const std::filesystem::path& place);
/// The step of the newest checkpoint, if there is one.
[[nodiscard]] std::optional<std::int64_t> newest_step(const std::filesystem::path& directory);

}  // namespace lockstep::trainer
