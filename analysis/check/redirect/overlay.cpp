#include "analysis/check/redirect/overlay.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <sys/sendfile.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>

namespace lockstep::check {
namespace {

constexpr int kMostLinks = 40;             // as in Linux
constexpr off_t kLargestCopy = 1LL << 30;  // a dataset that is opened for writing could fill the disk

char work[PATH_MAX], upper[PATH_MAX + 16], hidden[PATH_MAX + 16], journal[PATH_MAX], of_node[PATH_MAX];
const char* library = "";

bool failure(int code) {
  errno = code;
  return false;
}

bool status_of(const char* path, struct stat& status) {
  return ::syscall(SYS_newfstatat, AT_FDCWD, path, &status, AT_SYMLINK_NOFOLLOW) == 0;
}

int open_file(const char* path, int flags, mode_t mode = 0600) {
  return static_cast<int>(::syscall(SYS_openat, AT_FDCWD, path, flags | O_CLOEXEC, mode));
}

bool read_link(const char* link, Path& target) {
  const long size = ::syscall(SYS_readlinkat, AT_FDCWD, link, target.text, PATH_MAX);
  if (size >= 0) target.truncate(static_cast<std::size_t>(size));
  return size >= 0;
}

bool starts_with(const char* text, const char* start) {
  return std::strncmp(text, start, std::strlen(start)) == 0;
}

bool is_within(const char* path, const char* directory) {
  return starts_with(path, directory) && std::strchr("/", path[std::strlen(directory)]) != nullptr;
}

/// Returns whether `path` bypasses the view. /dev/shm can hold a user's files, so it is redirected, except
/// for the files of NCCL, which must be in memory.
bool is_system_path(const char* path) {
  if (of_node[0] != '\0' && is_within(path, of_node)) return true;
  if (of_node[0] != '\0' && starts_with(path, "/dev/shm/")) {
    struct stat status {};
    const bool is_nested = std::strchr(path + std::strlen("/dev/shm/"), '/') != nullptr;
    if (!is_nested && !(status_of(path, status) && S_ISDIR(status.st_mode))) return true;
  }
  if (is_within(path, "/dev/shm")) return starts_with(path, "/dev/shm/nccl");
  return starts_with(path, "/dev/") || is_within(path, "/proc") || is_within(path, "/sys");
}

Path parent_of(const Path& path) {
  Path parent(path.text);
  if (const char* const slash = std::strrchr(parent.text, '/'))
    parent.truncate(static_cast<std::size_t>(slash - parent.text));
  return parent;
}

/// Returns a name in the trial's directory that no other thread uses.
Path scratch_path() {
  static int count = 0;
  char name[64];
  std::snprintf(name, sizeof name, "/trial/scratch-%ld-%d", ::syscall(SYS_gettid),
                __atomic_add_fetch(&count, 1, __ATOMIC_RELAXED));
  return Path(work, name);
}

/// Creates `path` and its parents, but never the work directory, which must stay absent after the check has
/// removed it.
bool make_directories(const Path& path) {
  if (std::strcmp(path.text, work) == 0) return ::syscall(SYS_faccessat, AT_FDCWD, work, F_OK) == 0;
  const auto make = [&] { return ::syscall(SYS_mkdirat, AT_FDCWD, path.text, 0777) == 0 || errno == EEXIST; };
  return make() || (errno == ENOENT && path.size > 0 && make_directories(parent_of(path)) && make());
}

/// Appends a file access to the rank's journal. python/lockstep/_run/check/journal.py explains the kinds.
void record(const char* kind, const Path& path) {
  const char* const suffix = std::strrchr(path.text, '.');
  const bool is_code = suffix != nullptr && (std::strcmp(suffix, ".py") == 0 || starts_with(suffix, ".pyc"));
  if (journal[0] == '\0' || is_code || is_system_path(path.text)) return;
  const int file = open_file(journal, O_WRONLY | O_APPEND | O_CREAT);
  if (file < 0) return;
  const Path entry(kind, path.text);
  ::syscall(SYS_write, file, entry.text, entry.size + 1);
  ::close(file);
}

bool absolute_path(int directory, const char* name, Path& path) {
  if (name[0] != '/' && directory == AT_FDCWD) {
    if (::syscall(SYS_getcwd, path.text, PATH_MAX) < 0) return false;
    path.size = std::strlen(path.text);
  } else if (name[0] != '/') {
    char link[32];
    std::snprintf(link, sizeof link, "/proc/self/fd/%d", directory);
    if (!read_link(link, path)) return failure(EBADF);
  }
  path = Path(path.text, name[0] == '/' ? "" : "/", name);
  return path.size < PATH_MAX || failure(ENAMETOOLONG);
}

/// Looks up `place.path` in both layers. On entry, the other fields of `place` describe the parent directory,
/// and `has_markers` says whether that exists below WORK/trial/hidden. Both are updated for the path itself.
bool look_up(Place& place, bool& has_markers) {
  place.direct = is_within(place.path.text, work);
  if (place.direct) {
    place.in_upper = place.in_lower = false;
    if (!status_of(place.path.text, place.status)) place.status.st_mode = 0;
    return true;
  }
  struct stat marker {};
  has_markers = has_markers && status_of(Path(hidden, place.path.text).text, marker);
  const bool visible = place.in_lower && !(has_markers && S_ISREG(marker.st_mode));
  place.status.st_mode = 0;
  place.in_lower = visible && status_of(place.path.text, place.status);
  if (visible && !place.in_lower && errno != ENOENT && errno != ENOTDIR) return false;
  place.in_upper = place.in_upper && status_of(upper_path(place.path).text, place.status);
  return true;
}

enum class Walk { done, failed, again };

/// Resolves `pending` into `place`, one component at a time. At a symbolic link or "..", it rewrites
/// `pending` and returns Walk::again.
Walk walk(Path& pending, bool follow, Place& place) {
  place.path.truncate(0);
  place.direct = false;
  place.in_upper = place.in_lower = true;
  place.status.st_mode = S_IFDIR;
  bool has_markers = true;
  const char* rest = pending.text + (is_within(pending.text, upper) ? std::strlen(upper) : 0);
  while (*(rest += std::strspn(rest, "/")) != '\0') {
    if (!S_ISDIR(place.status.st_mode)) {
      errno = place.status.st_mode == 0 ? ENOENT : ENOTDIR;
      return Walk::failed;
    }
    const char* const name = rest;
    const std::size_t size = std::strcspn(name, "/");
    rest += size;
    if (size == 1 && name[0] == '.') continue;
    if (size == 2 && starts_with(name, "..")) {
      pending = Path(parent_of(place.path).text, rest);
      return Walk::again;
    }
    place.path.append("/", 1);
    place.path.append(name, size);
    if (is_system_path(place.path.text)) {
      place.path.append(rest, std::strlen(rest));
      place.direct = true;
      place.in_upper = place.in_lower = false;
      return Walk::done;
    }
    if (!look_up(place, has_markers)) return Walk::failed;
    if (S_ISLNK(place.status.st_mode) && (follow || *rest != '\0')) {
      Path target;
      if (!read_link((place.in_upper ? upper_path(place.path) : place.path).text, target))
        return Walk::failed;
      const Path start = target.text[0] == '/' ? Path() : Path(parent_of(place.path).text, "/");
      pending = Path(start.text, target.text, rest);
      return Walk::again;
    }
  }
  if (place.path.size == 0) place.path.append("/", 1);
  return Walk::done;
}

/// Copies a file of the lower layer to `real` in the upper layer. The copy appears atomically, because
/// another rank may copy the same file at the same time.
bool copy_up(const Place& place, Use use, const Path& real) {
  if (S_ISDIR(place.status.st_mode)) return make_directories(real);
  if (Path target; S_ISLNK(place.status.st_mode))
    return read_link(place.path.text, target) &&
           ::syscall(SYS_symlinkat, target.text, AT_FDCWD, real.text) == 0;
  const bool has_contents = use != Use::truncate;
  if (has_contents && place.status.st_size > kLargestCopy) {
    record("X", place.path);
    return failure(EROFS);
  }
  const Path copy = scratch_path();
  const int from = open_file(place.path.text, has_contents ? O_RDONLY : O_PATH);
  if (from < 0) return false;
  const int to = open_file(copy.text, O_WRONLY | O_CREAT | O_EXCL, place.status.st_mode & 0777);
  ssize_t sent = has_contents ? 1 : 0;
  if (to < 0) sent = -1;
  while (sent > 0) sent = ::sendfile(to, from, nullptr, kLargestCopy);
  const timespec times[] = {place.status.st_atim, place.status.st_mtim};  // for build tools such as ninja
  if (has_contents && sent == 0) ::futimens(to, times);
  const bool copied = sent == 0 && (::syscall(SYS_linkat, AT_FDCWD, copy.text, AT_FDCWD, real.text, 0) == 0 ||
                                    errno == EEXIST);
  const int error = errno;
  ::close(from);
  if (to >= 0) ::close(to);
  ::syscall(SYS_unlinkat, AT_FDCWD, copy.text, 0);
  return copied || failure(error);
}

/// Returns whether the user could make the change to the real file. If not, it must fail in the view too.
bool may_change(const Place& place) {
  if (place.in_upper) return true;
  const Path checked = place.in_lower ? place.path : Path(parent_of(place.path).text, "/");
  return ::syscall(SYS_faccessat, AT_FDCWD, checked.text, W_OK) == 0 || errno == ENOENT || errno == ENOTDIR;
}

}  // namespace

Path::Path(const char* first, const char* second, const char* third) {
  append(first, std::strlen(first));
  append(second, std::strlen(second));
  append(third, std::strlen(third));
}

void Path::append(const char* more, std::size_t count) {
  if (count > PATH_MAX - size) count = PATH_MAX - size;
  std::memcpy(text + size, more, count);
  truncate(size + count);
}

void start_overlay() {
  const char* const directory = std::getenv("LOCKSTEP_CHECK_DIRECTORY");
  const char* const file = std::getenv("LOCKSTEP_CHECK_JOURNAL");
  const char* const node = std::getenv("LOCKSTEP_CHECK_NODE_DIRECTORY");
  if (directory == nullptr) return;
  std::snprintf(of_node, sizeof of_node, "%s", node != nullptr ? node : "");
  std::snprintf(upper, sizeof upper, "%s/trial/upper", directory);
  std::snprintf(hidden, sizeof hidden, "%s/trial/hidden", directory);
  std::snprintf(journal, sizeof journal, "%s", file != nullptr ? file : "");
  std::snprintf(work, sizeof work, "%s", directory);
  if (Dl_info found{}; ::dladdr(work, &found) != 0) library = found.dli_fname;
}

bool has_overlay() { return work[0] != '\0'; }
const char* work_directory() { return work; }
const char* socket_directory() { return of_node[0] != '\0' ? of_node : work; }
const char* journal_file() { return journal; }
const char* own_library() { return library; }

Path upper_path(const Path& path) { return Path(upper, path.text); }

bool resolve(int directory, const char* name, bool follow, Place& place) {
  Path pending;
  if (!absolute_path(directory, name, pending)) return false;
  for (int walks = 0; walks < 4 * kMostLinks; ++walks)  // each ".." needs another walk too
    if (const Walk result = walk(pending, follow, place); result != Walk::again) return result == Walk::done;
  return failure(ELOOP);
}

bool prepare(const Place& place, Use use, Path& real) {
  const mode_t mode = place.status.st_mode;
  if (use == Use::inspect || use == Use::read) {
    if (!place.direct && !place.exists()) return failure(ENOENT);
    if (use == Use::read && S_ISREG(mode)) record(place.direct || place.in_upper ? "r" : "R", place.path);
    real = place.in_upper && !(place.in_lower && S_ISDIR(mode)) ? upper_path(place.path) : place.path;
    return true;
  }
  if (use == Use::create && place.exists()) return failure(EEXIST);
  if (use != Use::create) record("W", place.path);
  if (place.direct || S_ISFIFO(mode) || S_ISCHR(mode) || S_ISSOCK(mode)) {
    real = place.path;
    return true;
  }
  real = upper_path(place.path);
  if (place.in_upper) return true;
  if (!may_change(place) || !make_directories(parent_of(real))) return false;
  return !place.in_lower || (use == Use::replace && !S_ISDIR(mode)) || copy_up(place, use, real);
}

bool hide(const Place& place) {
  if (!place.in_lower) return true;
  const Path marker(hidden, place.path.text);
  // Only directories in both layers are filtered when they are listed.
  if (!make_directories(parent_of(upper_path(place.path))) || !make_directories(parent_of(marker)))
    return false;
  if (struct stat status{}; status_of(marker.text, status) && S_ISDIR(status.st_mode))  // of its entries
    ::syscall(SYS_renameat2, AT_FDCWD, marker.text, AT_FDCWD, scratch_path().text, 0);
  const int file = open_file(marker.text, O_WRONLY | O_CREAT);
  return file >= 0 && ::close(file) == 0;
}

bool shows_lower_entry(const Path& directory, const char* name) {
  const Path entry(directory.text, "/", name);
  struct stat status {};
  if (status_of(upper_path(entry).text, status)) return false;
  return !status_of(Path(hidden, entry.text).text, status) || !S_ISREG(status.st_mode);
}

}  // namespace lockstep::check
