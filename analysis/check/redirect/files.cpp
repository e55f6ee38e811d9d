// The functions of the C library that open, inspect or modify one file, redirected to the view of overlay.h.
#include <fcntl.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>

#include <cerrno>
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "analysis/check/redirect/overlay.h"
#include "analysis/check/redirect/replaced.h"

namespace lockstep::check {
namespace {

using Name = const char*;

/// Calls `call` with the path for the kernel. `flags` may have AT_SYMLINK_NOFOLLOW.
template <typename Call, typename Result = int>
Result redirected(int directory, Name name, Use use, int flags, Call call, Result failed = -1) {
  if (!has_overlay() || name == nullptr || name[0] == '\0') return static_cast<Result>(call(name));
  Place place;
  Path real;
  if (!resolve(directory, name, (flags & AT_SYMLINK_NOFOLLOW) == 0, place) || !prepare(place, use, real))
    return failed;
  return static_cast<Result>(call(real.text));
}

/// Makes a redirected system call whose first arguments are a directory descriptor and a name.
template <typename... Rest>
int call_at(long number, Use use, int flags, int directory, Name name, Rest... rest) {
  return redirected(directory, name, use, flags,
                    [&](Name real) { return ::syscall(number, directory, real, rest...); });
}

/// Makes a redirected system call whose first argument is a path.
template <typename... Rest>
int call_on(long number, Use use, int flags, Name name, Rest... rest) {
  return redirected(AT_FDCWD, name, use, flags, [&](Name real) { return ::syscall(number, real, rest...); });
}

/// Fails like open() unless the file may be opened with `flags`. Sets `real` to its path for the kernel.
bool prepare_open(int directory, Name name, int flags, Path& real) {
  const bool creates = (flags & O_CREAT) != 0, exclusive = creates && (flags & O_EXCL) != 0;
  Place place;
  if (!resolve(directory, name, !exclusive && (flags & O_NOFOLLOW) == 0, place)) return false;
  if (exclusive && !prepare(place, Use::create, real)) return false;
  const bool writes = (flags & O_ACCMODE) != O_RDONLY || (flags & O_TRUNC) != 0;
  if (place.exists() ? !writes : !creates && !(place.direct && writes))
    return prepare(place, Use::read, real);
  return prepare(place, (flags & O_TRUNC) != 0 ? Use::truncate : Use::modify, real);
}

int open_at(int directory, Name name, int flags, mode_t mode) {
  Path real;
  const bool applies = has_overlay() && name != nullptr && name[0] != '\0';
  if (applies && !prepare_open(directory, name, flags, real)) return -1;
  return static_cast<int>(::syscall(SYS_openat, directory, applies ? real.text : name, flags, mode));
}

mode_t mode_argument(int flags, va_list arguments) {
  return (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(arguments, mode_t) : 0;
}

template <typename Call>
FILE* open_stream(Name name, Name mode, Call call) {
  if (!has_overlay() || name == nullptr || name[0] == '\0') return call(name);
  int flags = mode[0] == 'r' && std::strchr(mode, '+') == nullptr ? O_RDONLY : O_RDWR;
  if (mode[0] != 'r') flags |= O_CREAT | (std::strchr(mode, 'x') != nullptr ? O_EXCL : 0);
  if (mode[0] == 'w') flags |= O_TRUNC;
  Path real;
  return prepare_open(AT_FDCWD, name, flags, real) ? call(real.text) : nullptr;
}

/// Redirects mkstemp() and its relatives. `create` replaces the XXXXXX in the redirected template, which
/// `suffix` characters follow. The chosen characters are then copied into the caller's `name`.
template <typename Create>
int create_temporary(char* name, int suffix, Create create) {
  return redirected(AT_FDCWD, name, Use::create, AT_SYMLINK_NOFOLLOW, [&](Name real) {
    Path made(real);
    const int result = create(made.text);
    const std::size_t tail = static_cast<std::size_t>(suffix) + std::strlen("XXXXXX");
    if (result >= 0) std::memcpy(name + std::strlen(name) - tail, made.text + made.size - tail, tail);
    return result;
  });
}

constexpr int kLink = AT_SYMLINK_NOFOLLOW;

}  // namespace

// python/lockstep/_run/check/confinement.py calls these two functions. The first returns whether the view is
// active. The second sets `real_name` to the path to which the output file `name` is redirected.
extern "C" [[gnu::visibility("default")]] int lockstep_redirect_start() {
  start_overlay();
  return has_overlay() ? 1 : 0;
}
extern "C" [[gnu::visibility("default")]] int lockstep_redirect_output(Name name, char* real_name) {
  return redirected(AT_FDCWD, name, Use::replace, kLink,
                    [&](Name real) { return std::snprintf(real_name, PATH_MAX, "%s", real); });
}

// Opening

LOCKSTEP_REPLACE(int, openat, int directory, Name name, int flags, ...) {
  va_list arguments;
  va_start(arguments, flags);
  const mode_t mode = mode_argument(flags, arguments);
  va_end(arguments);
  return open_at(directory, name, flags, mode);
}
LOCKSTEP_REPLACE(int, open, Name name, int flags, ...) {
  va_list arguments;
  va_start(arguments, flags);
  const mode_t mode = mode_argument(flags, arguments);
  va_end(arguments);
  return open_at(AT_FDCWD, name, flags, mode);
}
LOCKSTEP_REPLACE(int, __open_2, Name name, int flags) { return open_at(AT_FDCWD, name, flags, 0); }
LOCKSTEP_REPLACE(int, __openat_2, int directory, Name name, int flags) {
  return open_at(directory, name, flags, 0);
}
LOCKSTEP_REPLACE(int, creat, Name name, mode_t mode) {
  return open_at(AT_FDCWD, name, O_WRONLY | O_CREAT | O_TRUNC, mode);
}
LOCKSTEP_REPLACE(FILE*, fopen, Name name, Name mode) {
  return open_stream(name, mode, [&](Name real) { return LOCKSTEP_ORIGINAL(fopen)(real, mode); });
}
LOCKSTEP_REPLACE(FILE*, freopen, Name name, Name mode, FILE* stream) {
  return open_stream(name, mode, [&](Name real) { return LOCKSTEP_ORIGINAL(freopen)(real, mode, stream); });
}
LOCKSTEP_REPLACE(int, posix_spawn_file_actions_addopen, void* actions, int descriptor, Name name, int flags,
                 mode_t mode) {
  Path real(name);
  if (has_overlay() && !prepare_open(AT_FDCWD, name, flags, real)) return errno;
  return LOCKSTEP_ORIGINAL(posix_spawn_file_actions_addopen)(actions, descriptor, real.text, flags, mode);
}
LOCKSTEP_REPLACE(int, mkostemps, char* name, int suffix, int flags) {
  return create_temporary(name, suffix,
                          [&](char* real) { return LOCKSTEP_ORIGINAL(mkostemps)(real, suffix, flags); });
}
LOCKSTEP_REPLACE(int, mkostemp, char* name, int flags) { return replaced_mkostemps(name, 0, flags); }
LOCKSTEP_REPLACE(int, mkstemps, char* name, int suffix) { return replaced_mkostemps(name, suffix, 0); }
LOCKSTEP_REPLACE(int, mkstemp, char* name) { return replaced_mkostemps(name, 0, 0); }
LOCKSTEP_REPLACE(char*, mkdtemp, char* name) {
  const auto create = [](char* real) { return LOCKSTEP_ORIGINAL(mkdtemp)(real) != nullptr ? 0 : -1; };
  return create_temporary(name, 0, create) == 0 ? name : nullptr;
}
LOCKSTEP_ALIAS(open64, open);
LOCKSTEP_ALIAS(openat64, openat);
LOCKSTEP_ALIAS(__open64_2, __open_2);
LOCKSTEP_ALIAS(__openat64_2, __openat_2);
LOCKSTEP_ALIAS(creat64, creat);
LOCKSTEP_ALIAS(fopen64, fopen);
LOCKSTEP_ALIAS(freopen64, freopen);
LOCKSTEP_ALIAS(mkostemps64, mkostemps);
LOCKSTEP_ALIAS(mkostemp64, mkostemp);
LOCKSTEP_ALIAS(mkstemps64, mkstemps);
LOCKSTEP_ALIAS(mkstemp64, mkstemp);

// Inspecting. Programs that were built with glibc 2.32 or older call the functions with a version argument.

LOCKSTEP_REPLACE(int, fstatat, int directory, Name name, void* status, int flags) {
  return call_at(SYS_newfstatat, Use::inspect, flags, directory, name, status, flags);
}
LOCKSTEP_REPLACE(int, stat, Name name, void* status) { return replaced_fstatat(AT_FDCWD, name, status, 0); }
LOCKSTEP_REPLACE(int, lstat, Name name, void* status) {
  return replaced_fstatat(AT_FDCWD, name, status, kLink);
}
LOCKSTEP_REPLACE(int, __xstat, int, Name name, void* status) { return replaced_stat(name, status); }
LOCKSTEP_REPLACE(int, __lxstat, int, Name name, void* status) { return replaced_lstat(name, status); }
LOCKSTEP_REPLACE(int, __fxstatat, int, int directory, Name name, void* status, int flags) {
  return replaced_fstatat(directory, name, status, flags);
}
LOCKSTEP_REPLACE(int, statx, int directory, Name name, int flags, unsigned mask, void* status) {
  return call_at(SYS_statx, Use::inspect, flags, directory, name, flags, mask, status);
}
LOCKSTEP_REPLACE(int, faccessat, int directory, Name name, int mode, int flags) {
  return redirected(directory, name, Use::inspect, flags,
                    [&](Name real) { return LOCKSTEP_ORIGINAL(faccessat)(directory, real, mode, flags); });
}
LOCKSTEP_REPLACE(int, access, Name name, int mode) {
  return call_at(SYS_faccessat, Use::inspect, 0, AT_FDCWD, name, mode);
}
LOCKSTEP_REPLACE(ssize_t, readlinkat, int directory, Name name, char* target, size_t size) {
  return call_at(SYS_readlinkat, Use::inspect, kLink, directory, name, target, size);
}
LOCKSTEP_REPLACE(ssize_t, readlink, Name name, char* target, size_t size) {
  return replaced_readlinkat(AT_FDCWD, name, target, size);
}
LOCKSTEP_REPLACE(char*, canonicalize_file_name, Name name) {
  const auto canonical = [](Name real) { return LOCKSTEP_ORIGINAL(canonicalize_file_name)(real); };
  return redirected(AT_FDCWD, name, Use::inspect, 0, canonical, static_cast<char*>(nullptr));
}
LOCKSTEP_REPLACE(char*, realpath, Name name, char* resolved) {
  char* const canonical = replaced_canonicalize_file_name(name);
  if (canonical == nullptr || resolved == nullptr) return canonical;
  std::snprintf(resolved, PATH_MAX, "%s", canonical);
  std::free(canonical);
  return resolved;
}
LOCKSTEP_REPLACE(char*, __realpath_chk, Name name, char* resolved, size_t) {
  return replaced_realpath(name, resolved);
}
LOCKSTEP_REPLACE(int, statvfs, Name name, void* status) {
  return redirected(AT_FDCWD, name, Use::inspect, 0,
                    [&](Name real) { return LOCKSTEP_ORIGINAL(statvfs)(real, status); });
}
LOCKSTEP_REPLACE(int, statfs, Name name, void* status) {
  return call_on(SYS_statfs, Use::inspect, 0, name, status);
}
LOCKSTEP_REPLACE(int, chdir, Name name) { return call_on(SYS_chdir, Use::inspect, 0, name); }
LOCKSTEP_REPLACE(ssize_t, listxattr, Name name, char* keys, size_t size) {
  return call_on(SYS_listxattr, Use::inspect, 0, name, keys, size);
}
LOCKSTEP_REPLACE(ssize_t, llistxattr, Name name, char* keys, size_t size) {
  return call_on(SYS_llistxattr, Use::inspect, kLink, name, keys, size);
}
LOCKSTEP_REPLACE(ssize_t, getxattr, Name name, Name key, void* value, size_t size) {
  return call_on(SYS_getxattr, Use::inspect, 0, name, key, value, size);
}
LOCKSTEP_REPLACE(ssize_t, lgetxattr, Name name, Name key, void* value, size_t size) {
  return call_on(SYS_lgetxattr, Use::inspect, kLink, name, key, value, size);
}
LOCKSTEP_ALIAS(stat64, stat);
LOCKSTEP_ALIAS(lstat64, lstat);
LOCKSTEP_ALIAS(fstatat64, fstatat);
LOCKSTEP_ALIAS(__xstat64, __xstat);
LOCKSTEP_ALIAS(__lxstat64, __lxstat);
LOCKSTEP_ALIAS(__fxstatat64, __fxstatat);
LOCKSTEP_ALIAS(euidaccess, access);
LOCKSTEP_ALIAS(eaccess, access);
LOCKSTEP_ALIAS(statvfs64, statvfs);
LOCKSTEP_ALIAS(statfs64, statfs);

// Creating and modifying

LOCKSTEP_REPLACE(int, mkdirat, int directory, Name name, mode_t mode) {
  return call_at(SYS_mkdirat, Use::create, kLink, directory, name, mode);
}
LOCKSTEP_REPLACE(int, mkdir, Name name, mode_t mode) { return replaced_mkdirat(AT_FDCWD, name, mode); }
LOCKSTEP_REPLACE(int, mkfifo, Name name, mode_t mode) {
  return call_at(SYS_mknodat, Use::create, kLink, AT_FDCWD, name, mode | S_IFIFO, 0);
}
LOCKSTEP_REPLACE(int, symlinkat, Name target, int directory, Name name) {
  return redirected(directory, name, Use::create, kLink,
                    [&](Name real) { return ::syscall(SYS_symlinkat, target, directory, real); });
}
LOCKSTEP_REPLACE(int, symlink, Name target, Name name) { return replaced_symlinkat(target, AT_FDCWD, name); }
LOCKSTEP_REPLACE(int, linkat, int old_directory, Name old_name, int directory, Name name, int flags) {
  return redirected(old_directory, old_name, Use::modify, (flags & AT_SYMLINK_FOLLOW) != 0 ? 0 : kLink,
                    [&](Name old_real) {
                      return redirected(directory, name, Use::create, kLink, [&](Name real) {
                        return ::syscall(SYS_linkat, old_directory, old_real, directory, real, flags);
                      });
                    });
}
LOCKSTEP_REPLACE(int, link, Name old_name, Name name) {
  return replaced_linkat(AT_FDCWD, old_name, AT_FDCWD, name, 0);
}
LOCKSTEP_REPLACE(int, truncate, Name name, off_t size) {
  return call_on(SYS_truncate, Use::modify, 0, name, size);
}
LOCKSTEP_REPLACE(int, fchmodat, int directory, Name name, mode_t mode, int flags) {
  return redirected(directory, name, Use::modify, flags,
                    [&](Name real) { return LOCKSTEP_ORIGINAL(fchmodat)(directory, real, mode, flags); });
}
LOCKSTEP_REPLACE(int, chmod, Name name, mode_t mode) { return replaced_fchmodat(AT_FDCWD, name, mode, 0); }
LOCKSTEP_REPLACE(int, fchownat, int directory, Name name, uid_t user, gid_t group, int flags) {
  return call_at(SYS_fchownat, Use::modify, flags, directory, name, user, group, flags);
}
LOCKSTEP_REPLACE(int, chown, Name name, uid_t user, gid_t group) {
  return replaced_fchownat(AT_FDCWD, name, user, group, 0);
}
LOCKSTEP_REPLACE(int, lchown, Name name, uid_t user, gid_t group) {
  return replaced_fchownat(AT_FDCWD, name, user, group, kLink);
}
LOCKSTEP_REPLACE(int, utimensat, int directory, Name name, const void* times, int flags) {
  return call_at(SYS_utimensat, Use::modify, flags, directory, name, times, flags);
}
LOCKSTEP_REPLACE(int, utimes, Name name, const void* times) {
  return redirected(AT_FDCWD, name, Use::modify, 0,
                    [&](Name real) { return LOCKSTEP_ORIGINAL(utimes)(real, times); });
}
LOCKSTEP_REPLACE(int, utime, Name name, const void* times) {
  return redirected(AT_FDCWD, name, Use::modify, 0,
                    [&](Name real) { return LOCKSTEP_ORIGINAL(utime)(real, times); });
}
LOCKSTEP_REPLACE(int, setxattr, Name name, Name key, const void* value, size_t size, int flags) {
  return call_on(SYS_setxattr, Use::modify, 0, name, key, value, size, flags);
}
LOCKSTEP_REPLACE(int, lsetxattr, Name name, Name key, const void* value, size_t size, int flags) {
  return call_on(SYS_lsetxattr, Use::modify, kLink, name, key, value, size, flags);
}
LOCKSTEP_REPLACE(int, removexattr, Name name, Name key) {
  return call_on(SYS_removexattr, Use::modify, 0, name, key);
}
LOCKSTEP_REPLACE(int, lremovexattr, Name name, Name key) {
  return call_on(SYS_lremovexattr, Use::modify, kLink, name, key);
}
LOCKSTEP_ALIAS(truncate64, truncate);

}  // namespace lockstep::check
