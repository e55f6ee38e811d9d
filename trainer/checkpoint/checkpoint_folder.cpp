#include "trainer/checkpoint/checkpoint_folder.h"

#include <unistd.h>

#include <algorithm>
#include <string_view>
#include <system_error>

#include "core/error.h"
#include "core/system/input_file.h"
#include "core/system/output.h"
#include "job/files/manifest.h"
#include "job/files/run_file_names.h"
#include "trainer/checkpoint/partial_files.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

bool is_guard(const fs::path& directory, std::int64_t step) {
  std::error_code error;
  return fs::exists(directory / step_name(step) / kPeriodicMarker, error);
}

bool is_copied_link(const fs::path& link) {
  std::error_code unknown;
  return !fs::is_symlink(link, unknown) && fs::exists(link / "manifest.json", unknown);
}

/// A new target for a symlink, created under a temporary name. Whoever removes that cancels the update.
class LinkUpdate {
 public:
  LinkUpdate(const fs::path& directory, const std::string& name, std::int64_t step)
      : link_(directory / name), aside_(directory / partial_name(name)) {
    fs::create_directory_symlink(step_name(step), aside_, failure_);
  }
  LinkUpdate(const LinkUpdate&) = delete;
  LinkUpdate& operator=(const LinkUpdate&) = delete;
  ~LinkUpdate() { fs::remove(aside_, failure_); }

  /// Best effort. If the symlink cannot be created, nothing stale is left in its place.
  void commit() {
    std::error_code ignored;
    if (is_copied_link(link_)) fs::remove_all(link_, ignored);
    if (!failure_) fs::rename(aside_, link_, failure_);
    if (failure_ && failure_ != std::errc::no_such_file_or_directory) fs::remove(link_, ignored);
  }

 private:
  fs::path link_, aside_;
  std::error_code failure_;
};

/// Holds the checkpoint that is being replaced.
constexpr std::string_view kReplacedPrefix = ".writing-replaced-";

/// Every checkpoint records the step of the best evaluation so far.
std::optional<std::int64_t> best_step_in(const fs::path& directory) {
  if (const auto linked = linked_step(directory / "best")) return linked;
  const auto newest = newest_step(directory);
  if (!newest) return std::nullopt;
  for (const char* name : {kLater, kSharedFile}) {
    const fs::path file = directory / step_name(*newest) / name;
    std::error_code unknown;
    if (fs::exists(file, unknown)) return read_state_integer(file.string(), "progress/best_step");
  }
  return std::nullopt;
}

}  // namespace

ResolvedCheckpoint resolve_checkpoint(const fs::path& path) {
  std::error_code unknown;
  fs::path place = path;
  if (place.filename() == "manifest.json" || !place.has_filename()) place = place.parent_path();
  if (path == "manifest.json") place = ".";
  if (fs::is_directory(place / kCheckpointsDirectory, unknown))
    place = place / kCheckpointsDirectory / "latest";
  const std::string alias = place.filename().string();
  if (alias != "latest" && alias != "best") return {place, ""};
  const fs::path directory = place.has_parent_path() ? place.parent_path() : ".";
  const auto step = alias == "best" ? best_step_in(directory) : newest_step(directory);
  if (!step || !fs::exists(directory / step_name(*step), unknown)) return {place, alias};
  // A partial copy may hold its newest weights only under the name of the link.
  if (is_copied_link(place) && read_manifest(place / "manifest.json").step > *step) return {place, alias};
  return {directory / step_name(*step), alias};
}

void restore_links(const fs::path& directory) {
  for (const char* name : {"latest", "best"}) {
    const fs::path copy = directory / name;
    if (!is_copied_link(copy) || !is_intact(copy)) continue;
    const std::int64_t step = complete_manifest(copy).step;
    if (const fs::path place = directory / step_name(step); !is_intact(place)) {
      fs::remove_all(place);
      fs::rename(copy, place);
    }
    LinkUpdate(directory, name, step).commit();
  }
  std::error_code ignored;
  for (const fs::path& entry : directory_entries(directory, kReplacedPrefix))
    if (is_intact(entry))  // fails if the replacement exists
      fs::rename(entry, directory / entry.filename().string().substr(kReplacedPrefix.size()), ignored);
}

void prune(const fs::path& directory, const KeepRule& keep, std::int64_t saved) {
  std::int64_t room = keep.newest - 1;
  std::error_code unknown;
  const auto thin = [&](bool guards, std::int64_t most) {
    for (const std::int64_t step : steps_in(directory)) {
      if (step >= saved || is_guard(directory, step) != guards) continue;
      if (!fs::exists(directory / step_name(step), unknown)) continue;  // another saver has pruned it
      if (most-- > 0 && room-- > 0) continue;
      if (keep.best && step == *keep.best) continue;
      remove_atomically(directory / step_name(step));
    }
  };
  thin(false, keep.newest);
  thin(true, is_guard(directory, saved) ? 1 : 0);
  if (keep.best && fs::exists(directory / step_name(*keep.best), unknown))
    LinkUpdate(directory, "best", *keep.best).commit();
}

// A rename onto a directory that has files fails, so exactly one of several savers succeeds.
void publish(const fs::path& directory, const fs::path& aside, std::int64_t step,
             ExistingCheckpoint existing) {
  sync_path(aside, Fault::checkpoint);
  const fs::path place = directory / step_name(step);
  const fs::path replaced = directory / (std::string(kReplacedPrefix) + step_name(step));
  std::error_code failure, ignored;
  fs::rename(aside, place, failure);
  if (failure && (existing == ExistingCheckpoint::replace || !is_intact(place))) {
    fs::rename(place, replaced, ignored);
    fs::rename(aside, place, failure);
    if (failure && !is_intact(place)) {
      fs::rename(replaced, place, ignored);
      throw fs::filesystem_error("cannot rename", aside, place, failure);
    }
    // Otherwise it stays until the next collective save, so that a slower saver which has also seen the
    // damage cannot move the new checkpoint there.
    if (existing == ExistingCheckpoint::replace) remove_atomically(replaced);
  }
  fs::remove_all(aside, ignored);
  sync_path(directory, Fault::checkpoint);
}

// The update is created before the search for a newer checkpoint. If the search misses one, that was
// published later, so its saver finds this update and cancels it before committing its own.
bool advance_latest(const fs::path& directory, std::int64_t step) {
  LinkUpdate update(directory, "latest", step);
  for (const std::int64_t other : steps_in(directory))
    if (other > step && is_intact(directory / step_name(other))) return false;
  std::error_code ignored;
  for (const fs::path& link : directory_entries(directory, std::string(kPartialPrefix) + "latest@"))
    if (step_of(fs::read_symlink(link, ignored)) < step) fs::remove(link, ignored);
  update.commit();
  return true;
}

}  // namespace lockstep::trainer
