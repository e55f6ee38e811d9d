// The files of a ZIP or tar archive, for reading in any order. Names are only labels: nothing is extracted,
// so no name can lead outside the archive.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

namespace lockstep::data {

struct ArchiveMember {
  std::string name;  ///< the full path inside the archive
  std::uint64_t size = 0;
  std::uint64_t place = 0;  ///< the member's position, in a form that depends on the archive's format
};

class FileArchive {
 public:
  FileArchive() = default;
  FileArchive(const FileArchive&) = delete;
  FileArchive& operator=(const FileArchive&) = delete;
  virtual ~FileArchive() = default;

  /// Returns the content of `member`. Thread-safe. Throws Fault::data if the archive is damaged.
  [[nodiscard]] virtual std::vector<std::byte> read(const ArchiveMember& member) const = 0;

  std::vector<ArchiveMember> members;  ///< the regular files, in the order of the archive
  std::int64_t links = 0;  ///< the number of links and other entries without content, which are omitted
};

/// Returns whether the name is that of a ZIP archive, or of a tar archive that may be compressed.
[[nodiscard]] bool has_archive_name(const std::string& path);

/// Opens a ZIP or tar archive, and returns null for any other file. A compressed tar archive can only be read
/// from its start, so its content is kept in an unlinked file in TMPDIR. Throws Fault::data if it is damaged.
[[nodiscard]] std::unique_ptr<FileArchive> open_archive(const std::string& path);

}  // namespace lockstep::data
