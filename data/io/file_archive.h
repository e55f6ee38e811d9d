// The files of a ZIP or tar archive, for reading in any order. Names are only labels: nothing is extracted,
// so no name can lead outside the archive.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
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
  std::string note;        ///< says if names may be wrong
};

/// Returns whether the name is that of a ZIP archive, or of a tar archive that may be compressed.
[[nodiscard]] bool has_archive_name(const std::string& path);

/// Opens a ZIP or tar archive, and returns null for any other file. A compressed tar archive can only be read
/// from its start, so its content is kept in an unlinked file in TMPDIR. Throws Fault::data if it is damaged.
/// The members of tar archives within a tar archive appear in directories, as "cat/1.jpg" for "cat.tar".
[[nodiscard]] std::shared_ptr<const FileArchive> open_archive(const std::string& path);

/// Returns the content of a path such as "photos.zip/labels.csv", or nothing if it does not lead into an
/// archive that has this member. It reuses the last open_archive() of that archive while that is in use.
[[nodiscard]] std::optional<std::vector<std::byte>> read_archived_file(const std::string& path);

}  // namespace lockstep::data
