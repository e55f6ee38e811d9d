// A run's checkpoint directory: naming, publication and retention. The step-N directories are authoritative.
// The symlinks `latest` and `best` are a convenience: copy tools drop them or turn them into directories, and
// some file systems have none.
#pragma once

#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>
#include <vector>

#include "trainer/checkpoint/checkpoint.h"

namespace lockstep::trainer {

/// An empty file that marks a periodic checkpoint.
inline constexpr const char* kPeriodicMarker = "guard";
/// Run state of the same step that was recorded after the checkpoint was written.
inline constexpr const char* kLater = "later.h5";

struct ResolvedCheckpoint {
  std::filesystem::path directory;
  std::string alias;  ///< "latest" or "best" if the path selected it that way, otherwise empty
};
/// The checkpoint that a user's path refers to: a run directory, `checkpoints/latest`, `checkpoints/best`, a
/// checkpoint or its manifest. Works without symlinks. Any other path is returned unchanged.
[[nodiscard]] ResolvedCheckpoint resolve_checkpoint(const std::filesystem::path& path);
/// Turns `latest` and `best` back into symlinks if a copy made directories of them. A directory that holds
/// the only valid copy of its step becomes step-N, as does a checkpoint whose replacement was
/// interrupted. Throws std::filesystem_error.
void restore_links(const std::filesystem::path& directory);

/// Removes the checkpoints that `keep` does not retain, but never the one just saved. Later steps are not
/// counted: they must be corrupt, or the run would have resumed from them. Periodic checkpoints use only the
/// quota that others leave: one is kept if the newer checkpoint is periodic, none if it was requested. Points
/// `best` at the step that `keep` specifies.
void prune(const std::filesystem::path& directory, const KeepRule& keep, std::int64_t saved);

/// What happens to an intact checkpoint of the same step.
enum class ExistingCheckpoint { keep, replace };
/// Renames the finished temporary directory `aside` to step-N, or removes it in favour of an existing one.
/// Safe against concurrent calls without a lock. Throws Fault::checkpoint or std::filesystem_error.
void publish(const std::filesystem::path& directory, const std::filesystem::path& aside, std::int64_t step,
             ExistingCheckpoint existing);
/// Points `latest` at the published `step`. Returns false instead if there is a newer intact checkpoint.
/// Concurrent calls never move the link backwards.
[[nodiscard]] bool advance_latest(const std::filesystem::path& directory, std::int64_t step);

}  // namespace lockstep::trainer
