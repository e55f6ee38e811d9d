// The methods of Catalog that change files. They touch only what the catalog has as a copy, and links.
#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <ranges>
#include <tuple>
#include <utility>

#include "core/error.h"
#include "core/system/output.h"
#include "job/saves/catalog.h"
#include "job/saves/content_hash.h"

namespace lockstep::trainer::saves {
namespace {

void set_time(const std::filesystem::path& path, std::int64_t time_ns) {
  constexpr std::int64_t kSecond = 1'000'000'000;
  const timespec time{time_ns / kSecond, time_ns % kSecond};
  const std::array times{time, time};
  ::utimensat(AT_FDCWD, path.c_str(), times.data(), AT_SYMLINK_NOFOLLOW);
}

/// Returns the modification time, or 0 if nothing is at the path.
std::int64_t time_of(const std::filesystem::path& path) {
  struct stat status {};
  if (::stat(path.c_str(), &status) != 0) return 0;
  return status.st_mtim.tv_sec * 1'000'000'000 + status.st_mtim.tv_nsec;
}

}  // namespace

void Catalog::verify(const Arrival& arrival) const {
  const SavedFile& file = arrival.holding.file;
  if (!file.link.empty()) return;
  const std::filesystem::path& partial = arrival.partial;
  // A second link to a file on a shelf has been verified before.
  const bool is_new = std::filesystem::hard_link_count(partial) == 1;
  if (is_new && file.role != Role::log && content_hash(partial, is_cancelled_) != file.hash)
    throw Error(Fault::checkpoint, native_path(file.name).string() + " has changed while it was copied", "");
  // Under its name with another time, a copy would be taken for the script's own file after a kill.
  set_time(partial, file.time_ns);
  sync_path(partial, Fault::checkpoint);
  std::filesystem::permissions(partial, static_cast<std::filesystem::perms>(file.mode & 0777));
}

void Catalog::place(const Arrival& arrival,
                    std::map<std::filesystem::path, std::int64_t>& folder_times) const {
  const SavedFile& file = arrival.holding.file;
  const std::filesystem::path target = path_of(arrival.holding.path);
  std::vector<std::filesystem::path> folders{target.parent_path()};
  while (folders.size() < file.folders.size()) folders.push_back(folders.back().parent_path());
  std::filesystem::create_directories(folders.back().parent_path());
  for (std::size_t level = file.folders.size(); level-- > 0;) {
    const auto [mode, time_ns] = file.folders[level];
    // A script may choose its checkpoint by the time of its directory.
    if (level + 1 < folders.size())
      folder_times.emplace(folders[level], std::max(time_ns, time_of(folders[level])));
    ::mkdir(folders[level].c_str(), (static_cast<mode_t>(mode) & 0777U) | 0700U);
  }
  if (file.link.empty()) return std::filesystem::rename(arrival.partial, target);
  std::filesystem::create_symlink(native_path(file.link), target);
  set_time(target, file.time_ns);
}

void Catalog::set_aside(const Holding& successor, const std::string& root) {
  const std::filesystem::path from = path_of(successor.path);
  const std::filesystem::path to = path_of(root) / from.lexically_relative(path_of(successor.root));
  std::filesystem::create_directories(to.parent_path());
  std::vector<Holding>& held = inventory_.held;
  const auto old = std::ranges::find(held, successor.path, &Holding::path);
  if (old == held.end()) return std::filesystem::rename(from, to);
  Holding moved = *old;
  moved.path = path_text_of(to.lexically_relative(store_));
  moved.root = root;
  // After a kill, the catalog must know the file at either path.
  held.push_back(moved);
  const std::error_code error = write();
  held.pop_back();
  if (error) throw std::filesystem::filesystem_error("", store_, error);
  std::filesystem::rename(from, to);
  *std::ranges::find(held, successor.path, &Holding::path) = std::move(moved);
}

void Catalog::publish(const std::vector<Arrival>& arrivals, const std::set<std::string>& expendable) try {
  std::set<std::string> targets;
  for (const Arrival& each : arrivals) {
    verify(each);
    targets.insert(each.holding.path);
  }
  // All old copies go before any new one appears, so that a kill cannot mix two saves.
  std::erase_if(inventory_.held, [&](const Holding& old) {
    const bool may_go = !old.file.link.empty() || (old.is_copy && expendable.contains(old.path));
    return targets.contains(old.path) && may_go && is_unchanged(old) &&
           std::filesystem::remove(path_of(old.path));
  });
  const auto now = std::chrono::system_clock::now().time_since_epoch();
  for (const Arrival& each : arrivals) {
    const std::filesystem::path target = path_of(each.holding.path);
    if (!std::filesystem::exists(std::filesystem::symlink_status(target))) continue;
    if (each.holding.root.empty()) throw Error(Fault::checkpoint, target.string() + " is in the way", "");
    set_aside(each.holding, each.holding.root + "/.superseded-" + std::to_string(now.count()));
  }
  // The catalog names the copies before they appear, so none is ever taken for the script's own file.
  const std::size_t first = inventory_.held.size();
  for (const Arrival& each : arrivals) {
    inventory_.held.push_back(each.holding);
    inventory_.held.back().is_copy = true;
  }
  std::map<std::filesystem::path, std::int64_t> folder_times;
  std::size_t placed = 0;
  try {
    if (const std::error_code error = write()) throw std::filesystem::filesystem_error("", store_, error);
    for (; placed < arrivals.size(); ++placed) place(arrivals[placed], folder_times);
  } catch (const std::filesystem::filesystem_error&) {
    inventory_.held.resize(first + placed);  // the other disks would count on the rest
    throw;
  }
  for (const auto& [folder, time_ns] : folder_times) set_time(folder, time_ns);
  for (Holding& each : inventory_.held | std::views::drop(first))
    each.changed_ns = inspect(each).value_or(each).changed_ns;
  std::ignore = write();
} catch (const std::filesystem::filesystem_error& error) {
  throw Error(Fault::checkpoint, error.path1().string() + ": " + error.code().message(), "");
}

void Catalog::remove(const std::set<std::string>& paths) {
  std::set<std::string> hashes, twins;
  for (const Holding& each : inventory_.held)
    if (paths.contains(each.path)) hashes.insert(each.file.hash);
  for (const Holding& each : inventory_.held)
    if (hashes.contains(each.file.hash) && is_unchanged(each)) twins.insert(each.path);
  std::vector<Holding> kept;
  for (Holding& each : inventory_.held) {
    const bool is_shelved =
        !each.root.empty();  // no script writes there, but a second link changes its status
    if (!(paths.contains(each.path) && each.is_copy && (is_shelved || is_unchanged(each)))) {
      kept.push_back(std::move(each));
      continue;
    }
    // The place itself stays, whereas a shelf goes with its last file.
    std::filesystem::path path = path_of(each.path);
    const std::filesystem::path shelf = path_of(each.root);
    std::error_code error;
    for (std::size_t level = 0; is_shelved ? path != shelf.parent_path() : level < each.file.folders.size();
         ++level) {
      const std::int64_t time_ns = time_of(path.parent_path());
      if (!std::filesystem::remove(path, error)) break;
      path = path.parent_path();
      set_time(path, time_ns);
    }
  }
  inventory_.held = std::move(kept);
  // Removing a second link to a file changes its status, but not its contents.
  for (Holding& each : inventory_.held)
    if (twins.contains(each.path)) each.changed_ns = inspect(each).value_or(each).changed_ns;
  std::ignore = write();
}

void Catalog::adopt(const std::set<std::string>& paths) {
  for (Holding& each : inventory_.held) each.is_copy = each.is_copy && !paths.contains(each.path);
  std::ignore = write();
}

}  // namespace lockstep::trainer::saves
