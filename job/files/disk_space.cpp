#include "job/files/disk_space.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <sys/quota.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <optional>
#include <sstream>
#include <vector>

#include "core/device/memory.h"
#include "core/system/input_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

std::string disk_size(std::int64_t bytes) {
  return bytes_text(static_cast<std::size_t>(std::max<std::int64_t>(bytes, 0)));
}

/// Returns `path` or its nearest ancestor that exists, without symlinks.
fs::path existing_place(const std::string& path) {
  std::error_code unknown;
  fs::path place = fs::weakly_canonical(fs::absolute(path, unknown), unknown);
  while (place.has_relative_path() && !fs::exists(place, unknown)) place = place.parent_path();
  return place;
}

/// Returns the mount point and the type of the file system that holds `place`: "/scratch (lustre)".
std::string file_system_name(const fs::path& place) {
  std::string name = "/", type;
  std::ifstream mounts = open_if_regular("/proc/self/mounts");
  for (std::string line; std::getline(mounts, line);) {
    std::string source, point, kind;
    std::istringstream(line) >> source >> point >> kind;
    for (std::size_t at = 0; (at = point.find("\\040", at)) != std::string::npos;) point.replace(at, 4, " ");
    const bool contains = point == "/" || (place.string() + "/").starts_with(point + "/");
    if (contains && point.size() >= name.size()) name = point, type = kind;
  }
  return type.empty() ? name : name + " (" + type + ")";
}

/// Returns the bytes that the quotas of this user and this group still allow, if they are known. This needs
/// Linux 5.14, and does not work on NFS and Lustre.
std::optional<std::int64_t> quota_left(const fs::path& place) {
  // The system call has this number on all architectures, and older headers lack it.
  constexpr long kQuotactlFd = 443;
  const int file = ::open(place.c_str(), O_PATH | O_CLOEXEC);
  std::optional<std::int64_t> left;
  for (const auto& [kind, id] :
       {std::pair<unsigned, unsigned>{USRQUOTA, ::geteuid()}, {GRPQUOTA, ::getegid()}}) {
    dqblk quota{};
    const unsigned command = (unsigned{Q_GETQUOTA} << SUBCMDSHIFT) | kind;
    if (::syscall(kQuotactlFd, file, command, id, &quota) != 0 || quota.dqb_bhardlimit == 0) continue;
    const auto own = static_cast<std::int64_t>(quota.dqb_bhardlimit * 1024 - quota.dqb_curspace);
    left = std::min(own, left.value_or(own));
  }
  if (file >= 0) ::close(file);
  return left;
}

/// Tries a small write at `place`, and returns its errno, or 0. No data is written to a device.
int error_of_test_write(const fs::path& place) {
  std::error_code unknown;
  const bool is_device = fs::is_character_file(place, unknown);
  std::string name = (fs::is_directory(place, unknown) ? place : place.parent_path()) / ".lockstep-XXXXXX";
  const int file = is_device ? ::open(place.c_str(), O_WRONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY)
                             : ::mkostemp(name.data(), O_CLOEXEC);
  if (file < 0) return errno;
  if (!is_device) ::unlink(name.c_str());
  const std::vector<char> piece(is_device ? 0 : 1 << 20, 'x');
  // It writes twice, because the first write may be short instead of failing. It syncs, because NFS reports
  // errors only then.
  bool fits = true;
  for (int i = 0; i < 2 && fits; ++i) fits = ::write(file, piece.data(), piece.size()) >= 0;
  const int error = fits && (is_device || ::fsync(file) == 0) ? 0 : errno;
  ::close(file);
  return error;
}

}  // namespace

int disk_error_in(const std::string& message) {
  for (const int error : {ENOSPC, EDQUOT})
    if (message.find(std::strerror(error)) != std::string::npos) return error;
  return 0;
}

std::string full_disk_text(const std::string& path, int error) {
  const fs::path place = existing_place(path);
  if (error == 0) error = error_of_test_write(place);
  if (error != ENOSPC && error != EDQUOT) return "";
  const std::string which = "the file system " + file_system_name(place) + ", which holds '" + path + "'";
  if (error == EDQUOT) return "your disk quota is exceeded on " + which;
  struct statvfs space {};
  std::error_code unknown;
  if (fs::is_character_file(place, unknown) || ::statvfs(place.c_str(), &space) != 0)
    return "no disk space is left on " + place.string() + ", to which '" + path + "' leads";
  if (space.f_files > 0 && space.f_favail == 0) return which + ", has no disk space for more files (inodes)";
  const auto size = [&](fsblkcnt_t blocks) {
    return disk_size(static_cast<std::int64_t>(blocks * space.f_frsize));
  };
  return fmt::format("{}, is full: {} of its {} of disk space are free", which, size(space.f_bavail),
                     size(space.f_blocks));
}

std::string DiskForecast::after_save(const std::string& path, std::int64_t bytes) {
  constexpr std::int64_t kFewSaves = 3;
  const fs::path place = existing_place(path);
  struct statvfs space {};
  if (bytes <= 0 || ::statvfs(place.c_str(), &space) != 0 || space.f_blocks == 0) return "";
  const auto on_disk = static_cast<std::int64_t>(space.f_bavail * space.f_frsize);
  const std::int64_t free = std::min(on_disk, quota_left(place).value_or(on_disk));
  const bool accumulates = free_bytes_ - free >= bytes / 2;  // no older checkpoint was removed
  free_bytes_ = free;
  const int urgency = free < bytes ? 2 : accumulates && free / bytes <= kFewSaves ? 1 : 0;
  if (urgency <= warnings_) return "";
  warnings_ = urgency;
  const std::string forecast =
      urgency == 2 ? "The next one will not fit, unless it overwrites this one"
                   : fmt::format("Only {} more will fit, unless older ones are removed", free / bytes);
  return fmt::format("{} the file system {} has {} of disk space left, and the checkpoint '{}' took {}. {}",
                     free < on_disk ? "your quota on" : "after a save,", file_system_name(place),
                     disk_size(free), path, disk_size(bytes), forecast);
}

}  // namespace lockstep::trainer
