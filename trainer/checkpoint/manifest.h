// The manifest of a checkpoint: its step, how many ranks wrote it, and its files with sizes and checksums, so
// that damage is found before anything is loaded. Nothing in it is believed before it is checked.
#pragma once

#include <cstdint>
#include <filesystem>
#include <map>
#include <string>
#include <vector>

#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

inline constexpr const char* kSharedFile = "shared.h5";
[[nodiscard]] std::string rank_file(int rank);

struct Manifest {
  std::int64_t step = 0;
  int ranks = 0;
  std::string fingerprint;
  std::map<std::string, FileSum> files;  ///< by names without a folder
};

/// Throws Fault::checkpoint naming what is missing, foreign or damaged.
[[nodiscard]] Manifest read_manifest(const std::filesystem::path& path);
/// The same for the checkpoint in `directory`; throws also when the file of a rank is not listed.
[[nodiscard]] Manifest complete_manifest(const std::filesystem::path& directory);
/// Throws Fault::checkpoint unless the file is there as the manifest says. For whoever is about to read it.
void verify_file(const std::filesystem::path& directory, const Manifest& manifest, const std::string& name);

/// What the manifest will say of these files, as text that a rank can send.
[[nodiscard]] std::string sums_text(const std::vector<std::filesystem::path>& files);
/// Writes and flushes the manifest. `sums`: a text of every rank, in rank order. Throws Fault::checkpoint.
void write_manifest(const std::filesystem::path& directory, std::int64_t step, const std::string& fingerprint,
                    const std::vector<std::string>& sums);

}  // namespace lockstep::trainer
