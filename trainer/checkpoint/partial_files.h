// Temporary entries of a checkpoint directory. Processes on several hosts may save at once, and file locks do
// not span hosts everywhere, so each entry is named after its owner: .writing-step-N@HOST@PID@RANDOM.
#pragma once

#include <chrono>
#include <filesystem>
#include <string>

namespace lockstep::trainer {

inline constexpr const char* kPartialPrefix = ".writing-";
/// An entry that has not changed for this long is abandoned, whoever owns it.
inline constexpr std::chrono::minutes kAbandonedAfter{15};

/// A name for a temporary version of `name` that no other call returns, on any host.
[[nodiscard]] std::string partial_name(const std::string& name);

/// Removes a directory so that nobody sees a part of it under its name. Best effort.
void remove_atomically(const std::filesystem::path& path);

/// Removes the temporary entries next to `own` that have no owner, whose owner was a process of this host
/// that has ended, or that are abandoned. If `own` exists, it must be new: it provides the file server's
/// time.
void remove_partial_checkpoints(const std::filesystem::path& own);

}  // namespace lockstep::trainer
