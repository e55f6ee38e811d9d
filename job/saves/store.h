// The directory in which a disk keeps its catalog, its step clocks and its replicas. It is on the file system
// of the checkpoints, so it lasts as long as they do, but outside their directory, which a script may list.
#pragma once

#include <filesystem>
#include <string>

namespace lockstep::trainer::saves {

inline constexpr const char* kShelfPrefix = "replicas-";

/// Returns the existing store of the place `base`/`pattern`, or where to create one. Only if `base` is a
/// mount point is the store inside it.
[[nodiscard]] std::filesystem::path find_store(const std::filesystem::path& base, const std::string& pattern);

/// The paths of one host. All are absolute.
struct Site {
  std::filesystem::path store = {};
  std::filesystem::path base = {};  ///< the fixed part of --checkpoints, to which names are relative
  std::filesystem::path given =
      {};  ///< the path of --start-from, whose names outside the place begin with '<'

  /// Returns the path of a name, relative to the store. It is below `root`, whatever the name is.
  [[nodiscard]] std::string path_of(const std::string& name, const std::string& root) const;
  /// Converts a path that is relative to the store.
  [[nodiscard]] std::filesystem::path absolute(const std::string& path) const;

  /// Creates the store, and locks it until this process ends. It empties the store if the place has been
  /// removed. Throws Fault::checkpoint if another job uses it. A store that cannot be written is no error.
  void open() const;
  /// Ties the store to the place, once that exists.
  void note_place() const;
  /// Undoes that if the place is a single file. Call it before removing a copy, which may be that file.
  void untie_file() const;

  /// Returns a private directory from which a rename leads to `target`. Throws std::filesystem_error.
  [[nodiscard]] std::filesystem::path partial_folder(const std::filesystem::path& target) const;
  /// Removes all unfinished copies, also those of a launch that was killed. Any thread may call it.
  void discard_partials() const;
};

/// Returns the path if it is a directory, or else the closest one above it that exists.
[[nodiscard]] std::filesystem::path nearest_directory(std::filesystem::path path);

}  // namespace lockstep::trainer::saves
