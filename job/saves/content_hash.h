// The hash by which a saved file is known: its size and the CRC-64 of liblzma. Two different files have the
// same one with a probability of 2^-64. It does not resist forgery, as the hosts of a job trust each other.
#pragma once

#include <atomic>
#include <filesystem>
#include <string>

namespace lockstep::trainer::saves {

/// Returns the hash of a file, or "" if it cannot be read or `is_cancelled` is set meanwhile.
[[nodiscard]] std::string content_hash(const std::filesystem::path& file,
                                       const std::atomic<bool>& is_cancelled);

}  // namespace lockstep::trainer::saves
