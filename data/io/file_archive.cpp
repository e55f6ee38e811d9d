// The tar format is that of POSIX.1-2001 (pax), with GNU's long names and large sizes.
#include "data/io/file_archive.h"

#include <algorithm>
#include <array>
#include <charconv>
#include <filesystem>
#include <map>
#include <mutex>
#include <numeric>
#include <optional>
#include <shared_mutex>
#include <utility>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/io/bytes_file.h"
#include "data/io/offset_file.h"
#include "data/io/spool.h"
#include "data/io/zip_archive.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kTarBlock = 512;
constexpr std::uint64_t kLongestTarExtension = 1 << 20;  ///< a long name, or pax records
constexpr std::size_t kTarReadAhead = 64 << 10;

class ZipFiles final : public FileArchive {
 public:
  explicit ZipFiles(const std::string& path) : archive_(path) {
    members.reserve(archive_.members().size());
    for (const ZipMember& member : archive_.members()) {
      std::string name = member.name;
      // Windows PowerShell 5 separates directories with backslashes.
      if (name.find('/') == std::string::npos) std::ranges::replace(name, '\\', '/');
      if (!name.ends_with('/')) members.push_back({std::move(name), member.size, member.index});
    }
    if (!members.empty()) static_cast<void>(archive_.open(largest()));  // fails if its compression is unknown
    if (archive_.guessed_name().empty()) return;
    note = "'" + path +
           "' does not state the encoding of its names, so they are read as code page 437, such as '" +
           excerpt(archive_.guessed_name()) +
           "'; if that is wrong, extract it with its encoding, for example: " +
           "python3 -m zipfile --metadata-encoding gbk -e '" + path + "' extracted";
  }
  [[nodiscard]] std::vector<std::byte> read(const ArchiveMember& member) const override {
    const std::scoped_lock hold(mutex_);
    return archive_.read({member.name, member.size, member.place});
  }

 private:
  [[nodiscard]] const ZipMember& largest() const {
    return *std::ranges::max_element(archive_.members(), {}, &ZipMember::size);
  }

  ZipArchive archive_;
  mutable std::mutex mutex_;
};

std::string_view tar_text(std::string_view field) { return field.substr(0, field.find('\0')); }

/// Parses a numeric field of a tar header. It is octal, or big-endian binary if its first byte is 0x80.
std::optional<std::uint64_t> tar_number(std::string_view field) {
  std::uint64_t number = 0;
  if (field.front() == '\x80') {
    for (const char byte : field.substr(field.size() - sizeof number))
      number = number << 8 | static_cast<unsigned char>(byte);
    return number;
  }
  field.remove_prefix(std::min(field.find_first_not_of(' '), field.size()));
  if (std::from_chars(field.data(), field.data() + field.size(), number, 8).ec != std::errc()) return {};
  return number;
}

/// Returns whether `block` has the checksum of a tar header. The checksum counts its own field as spaces.
bool is_tar_header(std::string_view block) {
  constexpr std::size_t kAt = 148, kSize = 8;
  if (block.size() < kTarBlock) return false;
  const auto sum = [](std::string_view bytes) {
    return std::accumulate(bytes.begin(), bytes.end(), std::uint64_t{0},
                           [](std::uint64_t total, unsigned char byte) { return total + byte; });
  };
  const std::string_view field = block.substr(kAt, kSize);
  return tar_number(field) == sum(block.substr(0, kTarBlock)) - sum(field) + kSize * ' ';
}

/// Returns the value of `key` among records such as "30 path=a/very/long/name.png\n".
std::optional<std::string> pax_value(std::string_view records, std::string_view key) {
  for (std::size_t length = 0;
       std::from_chars(records.data(), records.data() + records.size(), length).ec == std::errc();
       records.remove_prefix(length)) {
    const std::size_t blank = records.find(' ');
    if (length > records.size() || blank >= length - 1 || length == 0) break;
    const std::string_view record = records.substr(blank + 1, length - blank - 2);
    if (record.starts_with(key) && record.substr(key.size()).starts_with('='))
      return std::string(record.substr(key.size() + 1));
  }
  return {};
}

/// The content of all compressed tar archives. They share one file, because there may be thousands.
struct SharedSpool {
  std::shared_mutex mutex;
  Spool spool{"", 0};
};

/// What is open now, so that it can be shared.
struct OpenArchives {
  std::mutex mutex;
  std::weak_ptr<SharedSpool> spool;
  std::map<std::string, std::weak_ptr<const FileArchive>> by_path;
};
OpenArchives& open_archives() {
  static OpenArchives archives;
  return archives;
}

std::shared_ptr<SharedSpool> shared_spool() {
  const std::scoped_lock hold(open_archives().mutex);
  std::shared_ptr<SharedSpool> spool = open_archives().spool.lock();
  if (!spool) open_archives().spool = spool = std::make_shared<SharedSpool>();
  return spool;
}

class TarFiles final : public FileArchive {
 public:
  explicit TarFiles(const std::string& path) : path_(path) {
    ByteStream stream(path);
    if (stream.size()) {
      file_.emplace(path);
      size_ = stream.size().value_or(0);
    } else {
      unpacked_ = shared_spool();
      const std::unique_lock hold(unpacked_->mutex);
      start_ = unpacked_->spool.size();
      std::vector<std::byte> block(kStreamBlock);
      while (const std::size_t count = stream.read(block))
        unpacked_->spool.append(std::span(block).first(count));
      size_ = unpacked_->spool.size() - start_;
    }
    list(0, "");
    ahead_ = std::vector<std::byte>();
  }

  [[nodiscard]] std::vector<std::byte> read(const ArchiveMember& member) const override {
    if (member.place > size_ || member.size > size_ - member.place) throw damaged("it is truncated");
    std::vector<std::byte> bytes(member.size);
    if (!file_) {
      const std::shared_lock hold(unpacked_->mutex);
      unpacked_->spool.read(start_ + member.place, bytes);
    } else if (const std::string failure = file_->read(static_cast<std::int64_t>(member.place), bytes);
               !failure.empty()) {
      throw damaged(failure);
    }
    return bytes;
  }

 private:
  [[nodiscard]] Error damaged(const std::string& reason) const {
    return {Fault::data, "cannot read '" + path_ + "' as a tar archive: " + reason,
            "copy or download the file again"};
  }

  /// Returns the header block at offset `at`. It reads ahead, so that one read covers the headers of many
  /// small members.
  std::string_view header_at(std::uint64_t at) {
    if (at < ahead_at_ || at + kTarBlock > ahead_at_ + ahead_.size()) {
      ahead_ =
          read({"", std::clamp<std::uint64_t>(size_ - std::min(at, size_), kTarBlock, kTarReadAhead), at});
      ahead_at_ = at;
    }
    return as_characters(ahead_).substr(at - ahead_at_, kTarBlock);
  }

  /// Adds a file, or the files in it if it is a tar archive within the outermost one.
  void add(ArchiveMember member, const std::string& directory) {
    const bool is_archive = directory.empty() && member.name.ends_with(".tar") && member.size >= kTarBlock &&
                            is_tar_header(header_at(member.place));
    if (is_archive) return list(member.place, member.name.substr(0, member.name.size() - 4) + "/");
    member.name.insert(0, directory);
    members.push_back(std::move(member));
  }

  void list(std::uint64_t start, const std::string& directory) {
    std::optional<std::string> long_name, long_size;
    for (std::uint64_t at = start;
         ;) {  // a complete archive ends with zeros, so truncation between two members is detected too
      const std::string_view header = header_at(at);
      if (header.find_first_not_of('\0') == std::string_view::npos) break;
      const auto size = tar_number(header.substr(124, 12));
      if (!is_tar_header(header) || !size)
        throw damaged("the header at byte " + std::to_string(at) + " is corrupt");
      ArchiveMember member{name_in(header), *size, at + kTarBlock};
      const char type = header[156];
      if (type == 'L' || type == 'x') {
        if (member.size > kLongestTarExtension) throw damaged("a name is too long");
        const std::string text(as_characters(read(member)));
        long_name = type == 'L' ? std::string(tar_text(text)) : pax_value(text, "path");
        long_size = pax_value(text, "size");
      } else if (type != 'g' && type != 'K') {
        member.name = std::exchange(long_name, {}).value_or(member.name);
        if (const auto text = std::exchange(long_size, {}))
          std::from_chars(text->data(), text->data() + text->size(), member.size);
        const bool is_file = type == '0' || type == '7' || (type == '\0' && !member.name.ends_with('/'));
        if (is_file) add(member, directory);
        links += is_file || type == '5' || type == '\0' ? 0 : 1;
      }
      if (member.size > size_ - member.place) throw damaged("it is truncated");
      at = member.place + (member.size + kTarBlock - 1) / kTarBlock * kTarBlock;
    }
  }

  static std::string name_in(std::string_view header) {
    const std::string name(tar_text(header.substr(0, 100))), prefix(tar_text(header.substr(345, 155)));
    const bool has_prefix = header.substr(257, 6) == std::string_view("ustar\0", 6) && !prefix.empty();
    return has_prefix ? prefix + "/" + name : name;
  }

  std::string path_;
  std::optional<OffsetFile> file_;  ///< if it is not compressed
  std::shared_ptr<SharedSpool> unpacked_;
  std::uint64_t start_ = 0, size_ = 0, ahead_at_ = 0;
  std::vector<std::byte> ahead_;
};

}  // namespace

bool has_archive_name(const std::string& path) {
  return path.ends_with(".zip") || path.ends_with(".tgz") || path.ends_with(".tbz2") ||
         without_compression_suffix(path).ends_with(".tar");
}

std::shared_ptr<const FileArchive> open_archive(const std::string& path) {
  std::array<std::byte, kTarBlock> block{};
  ByteStream stream(path);
  const std::string_view start = as_characters(std::span(block).first(stream.read(block)));
  std::shared_ptr<const FileArchive> archive;
  if (start.starts_with("PK\3\4") && stream.size())
    archive = std::make_shared<ZipFiles>(path);
  else if (is_tar_header(start))
    archive = std::make_shared<TarFiles>(path);
  const std::scoped_lock hold(open_archives().mutex);
  open_archives().by_path[path] = archive;
  return archive;
}

std::optional<std::vector<std::byte>> read_archived_file(const std::string& path) {
  std::error_code unknown;
  std::filesystem::path outer = std::filesystem::path(path).parent_path();
  while (outer.has_relative_path() && !std::filesystem::exists(outer, unknown)) outer = outer.parent_path();
  if (!std::filesystem::is_regular_file(outer, unknown)) return {};
  std::shared_ptr<const FileArchive> archive;
  {
    const std::scoped_lock hold(open_archives().mutex);
    archive = open_archives().by_path[outer].lock();
  }
  if (!archive) archive = open_archive(outer);
  if (!archive) return {};
  const std::filesystem::path name = std::filesystem::path(path).lexically_relative(outer).lexically_normal();
  for (const ArchiveMember& member : archive->members)
    if (std::filesystem::path(member.name).lexically_normal() == name) return archive->read(member);
  return {};
}

}  // namespace lockstep::data
