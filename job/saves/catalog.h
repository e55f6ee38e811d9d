// The catalog of one disk: its Inventory, kept up to date and stored. Only this class hashes, publishes and
// removes files. A failure to write the catalog is an error only where a copy depends on it.
#pragma once

#include <atomic>
#include <cstdint>
#include <filesystem>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "job/saves/saved_file.h"
#include "job/saves/step_clock.h"

namespace lockstep::trainer::saves {

/// The launches in which this disk has taken part, each after the time at which it has begun.
using LaunchTimes = std::vector<std::pair<std::int64_t, Launch>>;

/// A copy that has been written under a temporary name.
struct Arrival {
  std::filesystem::path partial = {};  ///< empty for a link
  Holding holding = {};
};

class Catalog {
 public:
  /// Reads the catalog in the directory `store`. Without a valid one, the disk knows nothing.
  Catalog(std::filesystem::path store, int keeper);
  [[nodiscard]] const Inventory& inventory() const { return inventory_; }

  /// Reads the clocks of this disk's last launch. Call it before listing the files for refresh().
  void read_clocks(LaunchTimes launches);
  /// Records the listed files, and notes which recorded ones are gone. Of a listed file, it uses the name,
  /// the role, the link and the launch of a copy. While the script `is_running`, it skips unfinished saves.
  /// Returns whether it has found a new file, finished or not.
  bool refresh(const std::vector<Holding>& listed, bool is_running);
  /// Hashes and syncs the files with these names, unless it has done so before.
  void hash(const std::set<std::string>& names);
  /// Makes all hashing fail at once, or lets it run again. Any thread may call it.
  void cancel(bool is_cancelled) { is_cancelled_ = is_cancelled; }
  [[nodiscard]] bool is_cancelled() const { return is_cancelled_; }
  /// Remembers what the other disks have written, in case they are lost.
  void learn(const std::vector<Inventory>& disks);
  /// Raises a writer's closed step.
  void note_closure(const Closure& closure);
  /// Writes the catalog. If that succeeds, it removes the clocks, because their launch is over.
  void end_launch();

  /// Verifies the copies by their hashes, and gives them their names, times and modes. Each replaces only a
  /// link, or a copy that is `expendable`. Outside the place, any other file is set aside. Throws
  /// Fault::checkpoint.
  void publish(const std::vector<Arrival>& arrivals, const std::set<std::string>& expendable);
  /// Removes the copies at these paths if they are unchanged, and the directories that this leaves empty.
  void remove(const std::set<std::string>& paths);
  /// Treats these copies as the script's own files from now on.
  void adopt(const std::set<std::string>& paths);

 private:
  [[nodiscard]] std::filesystem::path path_of(const std::string& path) const;
  /// Returns the file as it is now, with no origin and no hash.
  [[nodiscard]] std::optional<Holding> inspect(Holding holding) const;
  [[nodiscard]] bool is_unchanged(const Holding& holding) const;
  /// Returns whether the file is still the recorded write. It hashes the file if only its status differs.
  [[nodiscard]] bool confirm(Holding& recorded, const Holding& now) const;
  void find_origin(Holding& holding) const;
  /// Adds or updates a listed file. Returns false if it is left out as part of an unfinished save.
  bool record(const Holding& listed, std::map<std::string, Holding>& held, bool is_running) const;
  void verify(const Arrival& arrival) const;
  void place(const Arrival& arrival, std::map<std::filesystem::path, std::int64_t>& folder_times) const;
  /// Moves the file that is at the path of `successor` below another root.
  void set_aside(const Holding& successor, const std::string& root);
  std::error_code write();

  std::filesystem::path store_;
  Inventory inventory_;
  std::string written_;  ///< the text of the catalog on the disk
  LaunchTimes launches_;
  std::optional<StepClocks> clocks_;
  std::atomic<bool> is_cancelled_ = false;
};

}  // namespace lockstep::trainer::saves
