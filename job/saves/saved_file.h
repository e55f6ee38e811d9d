// What Lockstep knows about the files that a script saves on hosts with separate disks. README.md defines the
// terms. Names and paths hold the bytes of the file system as Latin-1, so that any of them is valid in JSON.
#pragma once

#include <cstdint>
#include <filesystem>
#include <limits>
#include <string>
#include <utility>
#include <vector>

#include <nlohmann/json.hpp>

namespace lockstep::trainer::saves {

inline constexpr std::int64_t kNoStep = -1;
inline constexpr std::int64_t kEveryStep = std::numeric_limits<std::int64_t>::max();

/// One launch, as one of its disks took part in it. The defaults stand for an unknown launch.
struct Launch {
  std::int64_t number = 0;  ///< greater than that of all earlier launches on the same disks
  std::string run = {};     ///< equal for all launches that have continued one another
  int keeper = 0;           ///< the lowest rank of the disk
  int disks = 1;
};

/// When a file was written, in steps since the start of the training.
struct Moment {
  std::int64_t step = kNoStep;  ///< the most likely step whose state it holds
  /// The true step is within these bounds, whichever rank has written the file.
  std::int64_t first = kNoStep, last = kNoStep;

  [[nodiscard]] bool is_known() const { return step != kNoStep; }
  [[nodiscard]] bool overlaps(const Moment& other) const {
    return first <= other.last && other.first <= last;
  }
};

enum class Role : std::uint8_t {
  log,   ///< a save is complete without it
  text,  ///< such as a configuration, or a link
  state  ///< its name shows that it may hold tensors
};

/// One version of a file or link. Its copies have the same description.
struct SavedFile {
  std::string name = {};  ///< its path relative to the place of --checkpoints
  std::string hash = {};  ///< of its contents; empty until they are needed
  std::string link = {};  ///< the target, if it is a symbolic link
  std::int64_t size = 0, time_ns = 0;
  int mode = 0;
  Role role = Role::text;
  Launch launch = {};  ///< its `keeper` is the writer
  Moment moment = {};
  /// The mode and the time of each directory from its own up to the place.
  std::vector<std::pair<int, std::int64_t>> folders = {};

  /// Returns whether both describe the same write.
  [[nodiscard]] bool is_same_write(const SavedFile& other) const;
  [[nodiscard]] bool is_earlier_than(const SavedFile& other) const;
};

/// What the contents of a file show. Only a launch reads them, so they are not stored.
struct Reading {
  bool is_listed = false;  ///< it can belong to a save of this launch's place
  bool is_damaged = false;
  std::string progress = {};             ///< its step counters as a text, or ""
  std::vector<std::string> shards = {};  ///< the files beside it that it refers to
};

/// A file on one disk.
struct Holding {
  SavedFile file = {};
  std::string path = {};        ///< relative to the store
  std::string root = {};        ///< "" in the place; else the shelf or the mirror, relative to the store
  bool is_copy = false;         ///< Lockstep has written it
  std::int64_t changed_ns = 0;  ///< st_ctime, which every write changes and no program can set
  Reading reading = {};
};

/// All that a writer has saved before `step` is known.
struct Closure {
  std::int64_t launch = 0;
  int keeper = 0;
  std::int64_t step = 0;
  bool is_own = false;  ///< this disk is the writer
};

/// What one disk has and knows.
struct Inventory {
  int keeper = 0;
  std::vector<Holding> held = {};
  std::vector<SavedFile> removed = {};  ///< originals that the script has removed or overwritten here
  std::vector<SavedFile> known = {};    ///< what the other disks have reported
  std::vector<Closure> closures = {};
};

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Launch, number, run, keeper, disks)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Moment, step, first, last)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(SavedFile, name, hash, link, size, time_ns, mode, role,
                                                launch, moment, folders)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Reading, is_listed, is_damaged, progress, shards)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Holding, file, path, root, is_copy, changed_ns, reading)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Closure, launch, keeper, step, is_own)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Inventory, keeper, held, removed, known, closures)

/// Converts a path of this module to that of the file system.
[[nodiscard]] std::filesystem::path native_path(const std::string& text);

/// The inverse of native_path().
[[nodiscard]] std::string path_text_of(const std::filesystem::path& path);

/// Returns the name without its numbers, which all shards and all saves of a series share.
[[nodiscard]] std::string kind_of(const std::string& name);

/// Returns whether a name is that of the directory, or below it.
[[nodiscard]] bool is_within(const std::string& name, const std::string& directory);

}  // namespace lockstep::trainer::saves
