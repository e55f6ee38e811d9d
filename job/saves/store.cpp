#include "job/saves/store.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <sys/stat.h>
#include <unistd.h>
#include <zlib.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <thread>
#include <vector>

#include "core/error.h"
#include "core/system/host_name.h"
#include "core/system/input_file.h"
#include "core/system/output.h"
#include "job/saves/saved_file.h"

namespace lockstep::trainer::saves {
namespace {

using Path = std::filesystem::path;

constexpr const char* kLockName = "lock";
constexpr const char* kPlaceMarker = "has-place";
constexpr const char* kPartialPrefix = "partial-";
constexpr std::chrono::seconds kLockWithin{10};  // the ranks of a killed launch end sooner

/// Returns the ID of a directory's mount. Unlike st_dev, it tells bind mounts apart, as rename() does.
std::string mount_of(const Path& directory) {
  const int descriptor = ::open(directory.c_str(), O_PATH | O_CLOEXEC);
  std::ifstream facts = open_if_regular(fmt::format("/proc/self/fdinfo/{}", descriptor));
  std::string line;
  while (read_line(facts, line) && !line.starts_with("mnt_id")) line.clear();
  if (descriptor >= 0) ::close(descriptor);
  return line;
}

std::string short_hash(const std::string& text) {
  return fmt::format("{:08x}", crc32_z(0, reinterpret_cast<const Bytef*>(text.data()), text.size()));
}

bool is_there(const Path& path) {
  std::error_code ignored;
  return std::filesystem::exists(std::filesystem::symlink_status(path, ignored));
}

/// Unlike !is_there(), it returns false after an error, such as that of a directory without permissions.
bool is_certainly_absent(const Path& path) {
  std::error_code ignored;
  return std::filesystem::symlink_status(path, ignored).type() == std::filesystem::file_type::not_found;
}

/// Takes a lock that no forked worker inherits. Returns false if another process keeps it.
bool lock_for_process(const Path& file) {
  const int descriptor = ::open(file.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
  const auto deadline = std::chrono::steady_clock::now() + kLockWithin;
  while (::lockf(descriptor, F_TLOCK, 0) != 0 && (errno == EACCES || errno == EAGAIN)) {
    if (std::chrono::steady_clock::now() > deadline) return false;
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
  }
  return true;
}

}  // namespace

Path nearest_directory(Path path) {
  std::error_code ignored;
  while (!std::filesystem::is_directory(path, ignored) && path.has_relative_path()) path = path.parent_path();
  return path;
}

Path find_store(const Path& base, const std::string& pattern) {
  std::error_code error;
  Path real = std::filesystem::weakly_canonical(base, error);
  if (error) real = base;  // the listing reports that it cannot be read
  const std::string mount = mount_of(nearest_directory(real));
  std::vector<Path> homes;
  for (Path home = nearest_directory(real.parent_path()); mount_of(home) == mount;
       home = home.parent_path()) {
    homes.push_back(home);
    if (!home.has_relative_path()) break;
  }
  // A script may also list the directories between its working directory and its checkpoints.
  const Path working = std::filesystem::current_path();
  std::ranges::stable_partition(homes, [&](const Path& home) { return home == working; });
  homes.push_back(real);
  const auto store_in = [&](const Path& home) {
    return home / fmt::format(".lockstep-saves-{}", ::getuid()) /
           short_hash(real.lexically_relative(home) / pattern);
  };
  for (const Path& home : homes) {
    struct stat status {};
    if (::lstat(store_in(home).c_str(), &status) == 0 && status.st_uid == ::getuid()) return store_in(home);
  }
  for (const Path& home : homes)
    if (::access(home.c_str(), W_OK) == 0) return store_in(home);
  return store_in(real);
}

std::string Site::path_of(const std::string& name, const std::string& root) const {
  const bool is_given = name.starts_with('<');
  const Path inner = native_path(is_given ? "." + name.substr(name.find('>') + 1) : name);
  // The last component is there to drop a final slash.
  const Path own = ((is_given ? given : base) / inner / "x").lexically_normal().parent_path();
  return path_text_of((root.empty() ? own : absolute(root) / own.relative_path()).lexically_relative(store));
}

Path Site::absolute(const std::string& path) const { return (store / native_path(path)).lexically_normal(); }

void Site::open() const {
  std::error_code ignored;
  std::filesystem::create_directories(store.parent_path().parent_path(), ignored);
  if (::mkdir(store.parent_path().c_str(), 0700) == 0)
    ignored = replace_file(store.parent_path() / ".gitignore", "*\n");
  ::mkdir(store.c_str(), 0700);
  if (!lock_for_process(store / kLockName))
    throw Error(Fault::checkpoint,
                fmt::format("another job is saving to {} on {}", base.string(), this_host()),
                "give each job its own directory or pattern with --checkpoints");
  discard_partials();
  if (!is_there(store / kPlaceMarker) || !is_certainly_absent(base)) return;
  for (const Path& each : directory_entries(store))
    if (each.filename() != kLockName) std::filesystem::remove_all(each, ignored);
}

void Site::note_place() const {
  if (is_there(base) && !is_there(store / kPlaceMarker)) ::mkdir((store / kPlaceMarker).c_str(), 0700);
}

void Site::untie_file() const {
  std::error_code ignored;
  if (std::filesystem::is_regular_file(base, ignored)) std::filesystem::remove(store / kPlaceMarker, ignored);
}

Path Site::partial_folder(const Path& target) const {
  const Path near = nearest_directory(target.parent_path());
  const bool is_beside = mount_of(near) == mount_of(store);
  const Path own = store / (kPartialPrefix + (is_beside ? "here" : short_hash(near)));
  // Only one job has this store, so no other uses this name.
  const Path folder = is_beside ? own : near / (".lockstep-copy-" + short_hash(store));
  if (!is_beside && !is_there(own)) std::filesystem::create_symlink(folder, own);
  if (std::filesystem::create_directory(folder))
    std::filesystem::permissions(folder, std::filesystem::perms::owner_all);
  return folder;
}

void Site::discard_partials() const {
  std::error_code ignored;
  for (const Path& each : directory_entries(store, kPartialPrefix)) {
    if (std::filesystem::is_symlink(each, ignored))
      std::filesystem::remove_all(std::filesystem::read_symlink(each, ignored), ignored);
    std::filesystem::remove_all(each, ignored);
  }
}

}  // namespace lockstep::trainer::saves
