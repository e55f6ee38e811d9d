#include "trainer/checkpoint/partial_files.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <cerrno>
#include <charconv>
#include <csignal>
#include <random>
#include <system_error>

#include "core/system/host_name.h"
#include "core/system/input_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

bool owner_has_ended(const std::string& name) {
  const std::size_t owner = name.find('@');
  if (owner == std::string::npos) return true;
  const std::string here = "@" + this_host() + "@";
  if (!name.substr(owner).starts_with(here)) return false;
  pid_t process = 0;
  std::from_chars(name.data() + owner + here.size(), name.data() + name.size(), process);
  return process > 0 && ::kill(process, 0) != 0 && errno == ESRCH;
}

bool unchanged_since(const fs::path& path, fs::file_time_type time) {
  std::error_code unknown;
  if (fs::is_symlink(path, unknown)) return !fs::exists(path, unknown);  // has its target's time
  const auto is_older = [&](const fs::path& each) {
    return fs::last_write_time(each, unknown) < time && !unknown;
  };
  if (!is_older(path)) return false;
  for (fs::directory_iterator file(path, unknown), end; file != end; file.increment(unknown))
    if (!is_older(file->path())) return false;
  return true;
}

}  // namespace

std::string partial_name(const std::string& name) {
  std::random_device random;
  return fmt::format("{}{}@{}@{}@{:08x}", kPartialPrefix, name, this_host(), ::getpid(), random());
}

void remove_atomically(const fs::path& path) {
  const fs::path removed = path.parent_path() / partial_name("removed");
  std::error_code failure;
  fs::rename(path, removed, failure);  // can fail on a full disk
  if (failure != std::errc::no_such_file_or_directory) fs::remove_all(failure ? path : removed, failure);
}

void remove_partial_checkpoints(const fs::path& own) {
  std::error_code missing;
  const fs::file_time_type created = fs::last_write_time(own, missing);
  const fs::file_time_type limit = (missing ? fs::file_time_type::clock::now() : created) - kAbandonedAfter;
  for (const fs::path& entry : directory_entries(own.parent_path(), kPartialPrefix))
    if (owner_has_ended(entry.filename()) || unchanged_since(entry, limit)) remove_atomically(entry);
}

}  // namespace lockstep::trainer
