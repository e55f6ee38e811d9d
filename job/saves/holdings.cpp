#include "job/saves/holdings.h"

#include <algorithm>
#include <ranges>
#include <utility>

namespace lockstep::trainer::saves {

Holdings::Holdings(std::vector<Inventory> disks) : disks_(std::move(disks)) {
  for (const Inventory& disk : disks_) {
    for (const SavedFile& file : disk.known) version_of(file);
    for (const SavedFile& file : disk.removed) version_of(file).is_removed = true;
    for (const Closure& each : disk.closures) {
      Closure& merged = closures_.try_emplace({each.launch, each.keeper}, each).first->second;
      merged.step = std::max(merged.step, each.step);
      merged.is_own = merged.is_own || each.is_own;
    }
  }
  for (const Inventory& disk : disks_) {
    for (const Holding& each : disk.held) {
      if (!each.file.hash.empty()) by_hash_.emplace(each.file.hash, Location{disk.keeper, &each});
      if (!each.reading.is_listed) continue;
      Version& version = version_of(each.file);
      version.locations.push_back({disk.keeper, &each});
      version.is_removed = version.is_removed && each.is_copy;
      if (version.locations.size() == 1 || !each.is_copy) version.reading = each.reading;
    }
  }
}

Version& Holdings::version_of(const SavedFile& file) {
  const auto [begin, end] = by_name_.equal_range(file.name);
  for (Version* version : std::ranges::subrange(begin, end) | std::views::values) {
    if (!version->file.is_same_write(file)) continue;
    // Nothing but its contents identifies a file of unknown origin.
    if (file.launch.number == 0 && (file.hash.empty() || version->file.hash.empty())) continue;
    if (!file.hash.empty()) version->file = file;
    return *version;
  }
  versions_.push_back({.file = file, .kind = kind_of(file.name)});
  return *by_name_.emplace(file.name, &versions_.back())->second;
}

std::vector<const Version*> Holdings::named(const std::string& name) const {
  const auto [begin, end] = by_name_.equal_range(name);
  const auto found = std::ranges::subrange(begin, end) | std::views::values;
  return {found.begin(), found.end()};
}

const Version* Holdings::at(int keeper, const std::string& root, const std::string& name) const {
  for (const Version* version : named(name))
    for (const Location& each : version->locations)
      if (each.keeper == keeper && each.holding->root == root) return version;
  return nullptr;
}

std::vector<Location> Holdings::sources(const Version& version) const {
  if (version.file.hash.empty()) return version.locations;
  const auto [begin, end] = by_hash_.equal_range(version.file.hash);
  const auto hashed = std::ranges::subrange(begin, end) | std::views::values;
  std::vector<Location> found(hashed.begin(), hashed.end());
  // A full disk may have told the others a hash that it could not store.
  for (const Location& each : version.locations)
    if (each.holding->file.hash.empty() && each.holding->file.size == version.file.size)
      found.push_back(each);
  return found;
}

bool Holdings::is_closed(std::int64_t launch, int writer, const Moment& moment) const {
  const auto found = closures_.find({launch, writer});
  if (found == closures_.end()) return false;
  return moment.is_known() ? moment.step < found->second.step : found->second.step == kEveryStep;
}

bool Holdings::is_present(std::int64_t launch, int writer) const {
  const auto found = closures_.find({launch, writer});
  return found != closures_.end() && found->second.is_own;
}

std::set<int> Holdings::writers(std::int64_t launch) const {
  std::set<int> found;
  for (const Closure& each : closures_ | std::views::values)
    if (each.launch == launch) found.insert(each.keeper);
  return found;
}

std::set<std::string> Holdings::expendable(int keeper) const {
  std::set<std::string> paths;
  for (const Version& version : versions_) {
    for (const Location& copy : version.locations) {
      if (copy.keeper != keeper || !copy.holding->is_copy) continue;
      const auto stands_in = [&](const Location& other) {
        const bool is_in_own_place = other.keeper == keeper && other.holding->root.empty();
        const bool is_original = !other.holding->is_copy;
        return !other.holding->file.hash.empty() && other.holding->file.name == version.file.name &&
               (is_original || (is_in_own_place && !copy.holding->root.empty()));
      };
      if (version.is_removed || std::ranges::any_of(sources(version), stands_in))
        paths.insert(copy.holding->path);
    }
  }
  return paths;
}

}  // namespace lockstep::trainer::saves
