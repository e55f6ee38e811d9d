#include "data/io/zip_archive.h"

#include <algorithm>

#include <zip.h>

#include "core/system/input_file.h"

namespace lockstep::data {
namespace {

constexpr const char* kDamagedZipHint = "copy or download the file again";
constexpr std::uint64_t kFirstZipBlock = 1 << 20;

Error unreadable_zip(const std::string& path, Fault fault, int code) {
  zip_error_t error;
  zip_error_init_with_code(&error, code);
  const std::string reason = code == ZIP_ER_NOZIP ? "it is truncated or corrupt" : zip_error_strerror(&error);
  zip_error_fini(&error);
  return {fault, "cannot read '" + path + "' as a ZIP archive: " + reason,
          code == ZIP_ER_NOENT || code == ZIP_ER_OPEN ? "check the path" : kDamagedZipHint};
}

}  // namespace

Error ZipReader::damaged(const std::string& reason) const {
  return {fault_, "cannot read " + description_ + ": " + reason, kDamagedZipHint};
}

std::size_t ZipReader::read(std::span<std::byte> into) {
  const auto read_some = [&](std::span<std::byte> buffer) {
    const zip_int64_t count = zip_fread(file_.get(), buffer.data(), buffer.size());
    if (count < 0) throw damaged(zip_file_strerror(file_.get()));
    return static_cast<std::size_t>(count);
  };
  into = into.first(std::min<std::uint64_t>(into.size(), remaining_));
  for (auto rest = into; !rest.empty();) {
    const std::size_t count = read_some(rest);
    if (count == 0) throw damaged("it is shorter than its declared size");
    rest = rest.subspan(count);
  }
  remaining_ -= into.size();
  // libzip verifies the checksum only when a read reaches past the end.
  std::byte extra{};
  if (verify_ && remaining_ == 0 && read_some({&extra, 1}) != 0)
    throw damaged("it is longer than its declared size");
  return into.size();
}

ZipArchive::ZipArchive(const std::string& path, Fault fault, ZipChecksums checksums)
    : path_(path), fault_(fault), verify_(checksums == ZipChecksums::required) {
  expect_file(path, {.fault = fault, .what = "the ZIP archive"});
  int code = ZIP_ER_OK;
  zip_t* const opened = zip_open(path.c_str(), ZIP_RDONLY, &code);
  if (opened == nullptr) throw unreadable_zip(path, fault, code);
  archive_.reset(opened, zip_discard);
  const auto count = static_cast<std::uint64_t>(zip_get_num_entries(opened, 0));
  for (std::uint64_t i = 0; i < count; ++i) {
    zip_stat_t entry;
    if (zip_stat_index(opened, i, 0, &entry) != 0) throw unreadable_zip(path, fault, ZIP_ER_INCONS);
    if (std::string_view(entry.name).ends_with('/')) continue;
    verify_ = verify_ || entry.crc != 0;
    const char* const stored = zip_get_name(opened, i, ZIP_FL_ENC_RAW);
    if (stored != nullptr && guessed_name_.empty() && std::string_view(stored) != entry.name)
      guessed_name_ = entry.name;
    members_.push_back({.name = entry.name, .size = entry.size, .index = i});
  }
}

const ZipMember* ZipArchive::find(std::string_view name) const {
  const zip_int64_t index = zip_name_locate(archive_.get(), std::string(name).c_str(), 0);
  if (index < 0) return nullptr;
  const auto found =
      std::ranges::lower_bound(members_, static_cast<std::uint64_t>(index), {}, &ZipMember::index);
  return found != members_.end() && found->name == name ? &*found : nullptr;
}

ZipReader ZipArchive::open(const ZipMember& member) const {
  ZipReader reader;
  reader.description_ = "'" + member.name + "' in '" + path_ + "'";
  reader.remaining_ = member.size;
  reader.fault_ = fault_;
  reader.verify_ = verify_;
  zip_file_t* const file = zip_fopen_index(archive_.get(), member.index, 0);
  if (file == nullptr && zip_error_code_zip(zip_get_error(archive_.get())) == ZIP_ER_COMPNOTSUPP)
    throw Error(
        fault_,
        "cannot read " + reader.description_ + ": its compression, such as Deflate64, is not supported",
        "extract the archive with `unzip` or `7z x`, and use its files");
  if (file == nullptr) throw reader.damaged(zip_strerror(archive_.get()));
  reader.file_.reset(file, [archive = archive_](zip_file_t* opened) { zip_fclose(opened); });
  return reader;
}

std::vector<std::byte> ZipArchive::read(const ZipMember& member) const {
  ZipReader reader = open(member);
  std::vector<std::byte> bytes;
  for (std::uint64_t done = 0; done < member.size;) {
    bytes.resize(std::min(member.size, std::max(kFirstZipBlock, 2 * done)));
    done += reader.read(std::span(bytes).subspan(done));
  }
  return bytes;
}

}  // namespace lockstep::data
