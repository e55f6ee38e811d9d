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

/// A string of fixed capacity. A longer path is truncated to a length that the kernel still rejects.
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
  bool direct = false;    ///< the path is outside the view, and so in neither layer
  bool in_upper = false;  ///< a directory can be in both layers
  bool in_lower = false;  ///< the lower layer has the path, and it is not hidden
  struct stat status {};  ///< of the file in the upper layer if there is one, else in the lower layer

  [[nodiscard]] bool exists() const { return in_upper || in_lower; }
};

/// What a call is about to do with a file.
enum class Use {
  inspect,  ///< needs only the metadata
  read,
  create,    ///< fails if the file exists
  replace,   ///< puts another file in its place
  truncate,  ///< needs the file, but not its contents
  modify,
};

/// Reads LOCKSTEP_CHECK_DIRECTORY (WORK) and LOCKSTEP_CHECK_JOURNAL. The view exists only if WORK is set.
/// LOCKSTEP_CHECK_NODE_DIRECTORY is for ranks on several nodes, which share WORK. It names a directory of
/// this node for sockets. With it, MPI's shared memory stays in /dev/shm: the files directly in there are not
/// redirected.
void start_overlay();
[[nodiscard]] bool has_overlay();
[[nodiscard]] const char* work_directory();
[[nodiscard]] const char* socket_directory();
[[nodiscard]] const char* journal_file();
/// Returns the path by which this library was preloaded.
[[nodiscard]] const char* own_library();

// The next three functions return false and set errno if they fail.

/// Sets `place` to what `name`, relative to the descriptor `directory`, refers to in the view. The last
/// component need not exist. If it is a symbolic link, `follow` selects its target.
[[nodiscard]] bool resolve(int directory, const char* name, bool follow, Place& place);
/// Sets `real` to the path for the kernel. Prepares the upper layer for a change, and journals the access.
[[nodiscard]] bool prepare(const Place& place, Use use, Path& real);
/// Hides the lower layer's file at `place` from the view, if there is such a file.
[[nodiscard]] bool hide(const Place& place);

[[nodiscard]] Path upper_path(const Path& path);
/// Returns whether the entry `name` of a lower directory is neither hidden nor replaced.
[[nodiscard]] bool shows_lower_entry(const Path& directory, const char* name);

}  // namespace lockstep::check
