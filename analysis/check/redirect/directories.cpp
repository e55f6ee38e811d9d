// The functions of the C library that list, remove or rename the entries of a directory, redirected to the
// view of overlay.h. A directory that both layers have is opened in the lower one, and its listing is merged.
#include <dirent.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "analysis/check/redirect/overlay.h"
#include "analysis/check/redirect/replaced.h"

namespace lockstep::check {
namespace {

/// The upper layer's part of an open directory that both layers have.
struct MergedListing {
  Path path;
  DIR* upper;
};

constexpr int kDescriptors = 1 << 16;
MergedListing* merged_listings[kDescriptors];  // by the descriptor of the lower directory

MergedListing* merged_listing(DIR* lower) {
  return lower != nullptr && ::dirfd(lower) < kDescriptors ? merged_listings[::dirfd(lower)] : nullptr;
}

bool is_dots(const dirent& entry) {
  return std::strcmp(entry.d_name, ".") == 0 || std::strcmp(entry.d_name, "..") == 0;
}

int fail_with(int code) {
  errno = code;
  return -1;
}

}  // namespace

LOCKSTEP_REPLACE(DIR*, fdopendir, int descriptor) {
  DIR* const lower = LOCKSTEP_ORIGINAL(fdopendir)(descriptor);
  if (lower == nullptr || !has_overlay() || descriptor >= kDescriptors) return lower;
  merged_listings[descriptor] = nullptr;
  Place place;
  if (!resolve(descriptor, ".", true, place)) return lower;
  // The layers look empty. A script that walks through WORK would otherwise find the root of the view there.
  if (std::strcmp(place.path.text, Path(work_directory(), "/trial").text) == 0)
    for (char entries[4096]; ::syscall(SYS_getdents64, descriptor, entries, sizeof entries) > 0;) continue;
  if (!place.in_upper || !place.in_lower) return lower;
  const long upper = ::syscall(SYS_openat, AT_FDCWD, upper_path(place.path).text, O_DIRECTORY | O_CLOEXEC);
  auto* const listing = upper < 0 ? nullptr : static_cast<MergedListing*>(std::malloc(sizeof(MergedListing)));
  if (listing != nullptr) *listing = {place.path, LOCKSTEP_ORIGINAL(fdopendir)(static_cast<int>(upper))};
  merged_listings[descriptor] = listing;
  return lower;
}

LOCKSTEP_REPLACE(DIR*, opendir, const char* name) {
  const int descriptor = ::open(name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NONBLOCK);
  return descriptor < 0 ? nullptr : replaced_fdopendir(descriptor);
}

LOCKSTEP_REPLACE(dirent*, readdir, DIR* lower) {
  const auto next = LOCKSTEP_ORIGINAL(readdir);
  const MergedListing* const listing = merged_listing(lower);
  if (listing == nullptr) return next(lower);
  const int error = errno;  // callers use errno to distinguish the end from a failure
  while (dirent* const entry = next(lower)) {
    const bool shown = !is_dots(*entry) && shows_lower_entry(listing->path, entry->d_name);
    errno = error;
    if (shown) return entry;
  }
  return next(listing->upper);
}
LOCKSTEP_ALIAS(readdir64, readdir);

LOCKSTEP_REPLACE(void, rewinddir, DIR* lower) {
  if (const MergedListing* const listing = merged_listing(lower))
    LOCKSTEP_ORIGINAL(rewinddir)(listing->upper);
  LOCKSTEP_ORIGINAL(rewinddir)(lower);
}

LOCKSTEP_REPLACE(int, closedir, DIR* lower) {
  if (MergedListing* const listing = merged_listing(lower)) {
    merged_listings[::dirfd(lower)] = nullptr;
    LOCKSTEP_ORIGINAL(closedir)(listing->upper);
    std::free(listing);
  }
  return LOCKSTEP_ORIGINAL(closedir)(lower);
}

namespace {

bool has_entries(const Place& place) {
  DIR* const listing = replaced_opendir(place.path.text);
  if (listing == nullptr) return false;
  const dirent* entry = replaced_readdir(listing);
  while (entry != nullptr && is_dots(*entry)) entry = replaced_readdir(listing);
  replaced_closedir(listing);
  return entry != nullptr;
}

}  // namespace

LOCKSTEP_REPLACE(int, unlinkat, int directory, const char* name, int flags) {
  Place place;
  if (has_overlay() && name[0] != '\0' && !resolve(directory, name, false, place)) return -1;
  if (place.path.size == 0 || place.direct)
    return static_cast<int>(::syscall(SYS_unlinkat, directory, place.direct ? place.path.text : name, flags));
  if (!place.exists()) return fail_with(ENOENT);
  const bool is_directory = S_ISDIR(place.status.st_mode);
  if (is_directory != ((flags & AT_REMOVEDIR) != 0)) return fail_with(is_directory ? EISDIR : ENOTDIR);
  if (is_directory && has_entries(place)) return fail_with(ENOTEMPTY);
  if (!hide(place)) return -1;
  if (!place.in_upper) return 0;
  return static_cast<int>(::syscall(SYS_unlinkat, AT_FDCWD, upper_path(place.path).text, flags));
}
LOCKSTEP_REPLACE(int, unlink, const char* name) { return replaced_unlinkat(AT_FDCWD, name, 0); }
LOCKSTEP_REPLACE(int, rmdir, const char* name) { return replaced_unlinkat(AT_FDCWD, name, AT_REMOVEDIR); }
LOCKSTEP_REPLACE(int, remove, const char* name) {
  const int result = replaced_unlink(name);
  return result != 0 && errno == EISDIR ? replaced_rmdir(name) : result;
}

LOCKSTEP_REPLACE(int, renameat2, int old_directory, const char* old_name, int directory, const char* name,
                 unsigned flags) {
  if (!has_overlay() || old_name[0] == '\0' || name[0] == '\0')
    return static_cast<int>(::syscall(SYS_renameat2, old_directory, old_name, directory, name, flags));
  Place from, to;
  if (!resolve(old_directory, old_name, false, from) || !resolve(directory, name, false, to)) return -1;
  if (!from.direct && !from.exists()) return fail_with(ENOENT);
  if (flags != 0 && to.exists()) return fail_with(flags == RENAME_NOREPLACE ? EEXIST : EINVAL);
  if (from.exists() && std::strcmp(from.path.text, to.path.text) == 0) return 0;
  // Like overlayfs, the view cannot rename a lower directory. shutil.move() and mv then copy the directory.
  if (from.in_lower && S_ISDIR(from.status.st_mode) && has_entries(from)) return fail_with(EXDEV);
  Path old_real, real;
  if (!prepare(from, Use::modify, old_real) || !prepare(to, Use::replace, real)) return -1;
  if (to.in_lower && S_ISDIR(to.status.st_mode) && has_entries(to)) return fail_with(ENOTEMPTY);
  if (::syscall(SYS_renameat2, AT_FDCWD, old_real.text, AT_FDCWD, real.text, to.direct ? flags : 0) != 0)
    return -1;
  return hide(from) && hide(to) ? 0 : -1;
}
LOCKSTEP_REPLACE(int, renameat, int old_directory, const char* old_name, int directory, const char* name) {
  return replaced_renameat2(old_directory, old_name, directory, name, 0);
}
LOCKSTEP_REPLACE(int, rename, const char* old_name, const char* name) {
  return replaced_renameat2(AT_FDCWD, old_name, AT_FDCWD, name, 0);
}

}  // namespace lockstep::check
