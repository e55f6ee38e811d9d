// A checkpoint's manifest: its step, the number of ranks that wrote it, and its files with sizes and
// checksums, so that corruption is detected before loading. Every field is validated before use.
#pragma once

#include <cstdint>
#include <filesystem>
#include <map>
#include <string>
#include <vector>

namespace lockstep::trainer {

inline constexpr const char* kSharedFile = "shared.h5";
[[nodiscard]] std::string rank_file(int rank);

/// What a manifest remembers of a file.
struct FileSum {
  std::int64_t bytes = 0;
  std::uint32_t crc = 0;
  friend bool operator==(const FileSum&, const FileSum&) = default;
};
/// Size and CRC-32 of the file's bytes. Throws Fault::checkpoint when it cannot be read.
[[nodiscard]] FileSum sum_file(const std::string& path);

struct Manifest {
  std::int64_t step = 0;
  int ranks = 0;
  std::string fingerprint;
  std::map<std::string, FileSum> files;  ///< keyed by base name
  int default_rank = -1;  ///< its file also holds the state of the ranks that have none; -1: all have one
  /// The rank whose file holds the state of `rank`.
  [[nodiscard]] int writer_of(int rank) const;
};

/// Throws Fault::checkpoint if the manifest is missing, corrupt or of another format.
[[nodiscard]] Manifest read_manifest(const std::filesystem::path& path);
/// The same for the checkpoint in `directory`; throws also when the file of a rank is not listed.
[[nodiscard]] Manifest complete_manifest(const std::filesystem::path& directory);
/// Throws Fault::checkpoint unless the file exists and matches the manifest. Call before reading it.
void verify_file(const std::filesystem::path& directory, const Manifest& manifest, const std::string& name);
void verify_file(const std::filesystem::path& file, const FileSum& expected);

/// Writes and flushes the manifest. It lists `manifest.files`, and the files of the ranks whose entry in
/// `rank_sums` has any bytes. Throws Fault::checkpoint.
void write_manifest(const std::filesystem::path& directory, const Manifest& manifest,
                    const std::vector<FileSum>& rank_sums);

}  // namespace lockstep::trainer
