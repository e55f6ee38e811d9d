#include "core/system/output.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <filesystem>
#include <fstream>

#include "core/system/host_name.h"

namespace lockstep {

void check_replaceable(const std::string& path, Fault fault) {
  namespace fs = std::filesystem;
  std::error_code unknown;  // whoever writes there tells
  const fs::file_status found = fs::status(path, unknown);
  if (!fs::exists(found) || fs::is_regular_file(found)) return;
  throw Error(fault,
              "'" + path + "' is a " + (fs::is_directory(found) ? "directory" : "device or a pipe") +
                  " and cannot be replaced by a file",
              "specify the path of a regular file");
}

namespace {

/// Calls fsync() on the file. Returns 0, or the errno of the failure.
int sync_error(const std::string& path) {
  const int file = ::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  const int reason = file < 0 || ::fsync(file) != 0 ? errno : 0;
  if (file >= 0) ::close(file);
  return reason;
}

/// Syncs the file, and returns whether that succeeded or is not supported (EINVAL). Sets errno.
bool is_synced(const std::string& path) {
  errno = sync_error(path);
  return errno == 0 || errno == EINVAL;
}

std::error_code write_and_rename(const std::string& path, const std::string& text, bool syncs) {
  const std::string aside = path + "." + this_host() + "-" + std::to_string(::getpid());
  std::error_code failure;
  std::ofstream file(aside, std::ios::binary);
  file << text;
  file.close();  // NFS reports a full disk or an exceeded quota only here
  if (file && (!syncs || is_synced(aside))) {
    std::filesystem::rename(aside, path, failure);
  } else {
    failure = {errno, std::generic_category()};
  }
  std::error_code gone;
  if (failure) std::filesystem::remove(aside, gone);
  return failure;
}

}  // namespace

void sync_path(const std::string& path, Fault fault) {
  if (const int reason = sync_error(path); reason != 0)
    throw Error(fault, "cannot flush '" + path + "': " + std::strerror(reason),
                "free some space on the disk");
}

std::error_code replace_file(const std::string& path, const std::string& text) {
  return write_and_rename(path, text, /*syncs=*/false);
}

std::error_code replace_file_durably(const std::string& path, const std::string& text) {
  return write_and_rename(path, text, /*syncs=*/true);
}

}  // namespace lockstep
