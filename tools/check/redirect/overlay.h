// A copy-on-write view of the file system for the scripts of `lockstep check`, without privileges. It has the
// semantics of overlayfs: the user's files are the lower layer and are only read, and all changes go to the
// upper layer, WORK/trial/upper. An empty file below WORK/trial/hidden hides the same path of the lower
// layer. WORK, /proc, /sys and devices are accessed directly. This code is preloaded into other programs, so
// it uses neither the C++ library nor a function that it replaces.
#pragma once

#include <sys/stat.h>

#include <climits>
#include <cstddef>

namespace lockstep::check {

/// A path that is too long is cut, and is then too long for the kernel as well.
struct Path {
  Path() { text[0] = '\0'; }
  explicit Path(const char* first, const char* second = "", const char* third = "");
  void append(const char* more, std::size_t count);
  void truncate(std::size_t count) { text[size = count] = '\0'; }

  char text[PATH_MAX + 1];
  std::size_t size = 0;
};

/// What a name refers to in the view.
struct Place {
  Path path;              ///< as the script sees it: absolute, without symbolic links
  bool direct = false;    ///< not part of the view; `in_upper` is false, and so is `in_lower`
  bool in_upper = false;  ///< a directory can be in both layers
  bool in_lower = false;  ///< and not hidden
  struct stat status {};  ///< of the upper layer, if it is there

  [[nodiscard]] bool exists() const { return in_upper || in_lower; }
};

enum class Use {
  inspect,  ///< needs only the metadata
  read,
  create,    ///< fails if it exists
  replace,   ///< by another file
  truncate,  ///< needs the file, but not its contents
  modify,
};

/// Reads LOCKSTEP_CHECK_DIRECTORY (WORK) and LOCKSTEP_CHECK_JOURNAL. Without the first, there is no view.
void start_overlay();
[[nodiscard]] bool has_overlay();
[[nodiscard]] const char* work_directory();
[[nodiscard]] const char* journal_file();
/// The path by which this library was preloaded.
[[nodiscard]] const char* own_library();

// These return false and set errno if they fail.

/// The last component need not exist. `follow` applies if it is a symbolic link.
[[nodiscard]] bool resolve(int directory, const char* name, bool follow, Place& place);
/// Sets `real` to the path for the kernel. Prepares the upper layer for a change, and journals the access.
[[nodiscard]] bool prepare(const Place& place, Use use, Path& real);
/// Does nothing if the lower layer does not have it.
[[nodiscard]] bool hide(const Place& place);

[[nodiscard]] Path upper_path(const Path& path);
/// Whether the entry `name` of a lower directory is neither hidden nor replaced.
[[nodiscard]] bool shows_lower_entry(const Path& directory, const char* name);

}  // namespace lockstep::check
