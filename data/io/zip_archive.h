// Reads ZIP archives through libzip, including ZIP64: the container of NumPy's .npz and PyTorch's .pt files.
// Members are read into memory or streamed; nothing is extracted to disk.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/error.h"

struct zip;
struct zip_file;

namespace lockstep::data {

struct ZipMember {
  std::string name;         ///< the full path inside the archive
  std::uint64_t size = 0;   ///< uncompressed bytes according to the directory; verified while reading
  std::uint64_t index = 0;  ///< position in the directory
};

/// `optional` accepts an archive in which every checksum is 0, which is how PyTorch omits them.
enum class ZipChecksums : std::uint8_t { required, optional };

/// Reads one member sequentially. Keeps its archive open.
class ZipReader {
 public:
  /// Fills `into` and returns the number of bytes read, which is smaller only at the end of the member.
  /// Throws if the data is corrupt. The size and the checksum are verified when the last byte is read.
  [[nodiscard]] std::size_t read(std::span<std::byte> into);

 private:
  friend class ZipArchive;
  ZipReader() = default;
  [[nodiscard]] Error damaged(const std::string& reason) const;

  std::shared_ptr<zip_file> file_;
  std::string description_;
  std::uint64_t remaining_ = 0;
  Fault fault_ = Fault::data;
  bool verify_ = true;
};

/// An open archive. Use the archive and its readers from one thread at a time.
class ZipArchive {
 public:
  /// Reads the directory. All errors of the archive and its readers have the kind `fault` and name the file.
  explicit ZipArchive(const std::string& path, Fault fault = Fault::data,
                      ZipChecksums checksums = ZipChecksums::required);

  /// The files in directory order, without entries for folders.
  [[nodiscard]] const std::vector<ZipMember>& members() const noexcept { return members_; }
  /// A name that is not stored as UTF-8, and that libzip has decoded as code page 437; empty if there is
  /// none.
  [[nodiscard]] const std::string& guessed_name() const noexcept { return guessed_name_; }
  /// The member with this exact name, or null.
  [[nodiscard]] const ZipMember* find(std::string_view name) const;
  [[nodiscard]] ZipReader open(const ZipMember& member) const;
  /// A whole member. Memory grows with the data that is present, not with the declared size.
  [[nodiscard]] std::vector<std::byte> read(const ZipMember& member) const;

 private:
  std::string path_, guessed_name_;
  Fault fault_;
  bool verify_;
  std::shared_ptr<zip> archive_;
  std::vector<ZipMember> members_;
};

}  // namespace lockstep::data
