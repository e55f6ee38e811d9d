#include "job/saves/save_manifest.h"

#include <algorithm>
#include <filesystem>
#include <map>
#include <ranges>
#include <regex>
#include <set>
#include <tuple>
#include <utility>

namespace lockstep::trainer::saves {
namespace {

using Versions = std::vector<const Version*>;

std::string base_name(const std::string& name) { return name.substr(name.rfind('/') + 1); }
std::string folder_name(const std::string& name) { return name.substr(0, name.rfind('/') + 1); }

/// Returns the numbers in the base name, without leading zeros.
std::vector<std::string> numbers_in(const std::string& name) {
  static const std::regex number("0*([0-9]+)");
  const std::string base = base_name(name);
  return {std::sregex_token_iterator(base.begin(), base.end(), number, 1), std::sregex_token_iterator()};
}

/// A script writes these at some of its saves only.
bool is_occasional(const Version& version) {
  return base_name(version.file.name).contains("best") || !version.file.link.empty();
}

bool is_inside(const std::string& name, const Seed& seed) {
  return seed.is_directory ? is_within(name, seed.name) : std::ranges::count(seed.files, name) > 0;
}

class Assembly {
 public:
  Assembly(const Seed& seed, const Holdings& holdings, const Versions& own, const Version& anchor)
      : seed_(seed), holdings_(holdings), own_(own), anchor_(anchor), launch_(anchor.file.launch) {
    // A number in the name gives each save its own files, unless it is a rank's.
    is_in_place_ =
        kind_of(seed.name) == seed.name ||
        std::ranges::any_of(holdings.named(anchor.file.name), [&](auto* each) {
          return each != &anchor && is_of_launch(*each) && each->file.launch.keeper == launch_.keeper;
        });
  }

  SaveManifest run() && {
    std::map<std::pair<std::string, int>, Versions> writes;
    for (const Version& each : holdings_.versions())
      if (is_of_launch(each) &&
          (is_inside(each.file.name, seed_) || (each.file.role != Role::log && coincides(each))))
        writes[{each.file.name, launch_.number == 0 ? -1 : each.file.launch.keeper}].push_back(&each);
    for (Versions& versions : writes | std::views::values) add_one_of(versions);
    add_other_launches();
    add_links();
    check_members();
    check_writers();
    manifest_.anchor = &anchor_;
    manifest_.has_known_origin = launch_.number != 0;
    manifest_.is_withdrawn =
        anchor_.is_removed && std::ranges::none_of(holdings_.versions(), [&](auto& each) {
          return each.kind == anchor_.kind && !each.is_removed && anchor_.file.is_earlier_than(each.file) &&
                 !coincides(each);
        });
    return std::move(manifest_);
  }

 private:
  [[nodiscard]] bool is_of_launch(const Version& version) const {
    return version.file.launch.number == launch_.number;
  }
  [[nodiscard]] bool is_closed(const Version& version) const {
    return holdings_.is_closed(launch_.number, version.file.launch.keeper, version.file.moment);
  }
  [[nodiscard]] bool has_steps(const Version& version) const {
    return anchor_.file.moment.is_known() && version.file.moment.is_known();
  }
  [[nodiscard]] bool has_other_progress(const Version& version) const {
    const std::string &own = anchor_.reading.progress, &other = version.reading.progress;
    return version.kind == anchor_.kind && !own.empty() && !other.empty() && own != other;
  }

  /// Returns whether a file of the same launch was written together with the anchor.
  [[nodiscard]] bool coincides(const Version& version) const {
    const SavedFile &file = version.file, &anchor = anchor_.file;
    if (has_steps(version)) {
      const bool is_likely = file.moment.step == anchor.moment.step;
      return is_likely || (file.moment.overlaps(anchor.moment) && !has_other_progress(version));
    }
    // Without a clock, only the names and the counters in the files remain.
    if (seed_.is_directory) return is_within(file.name, seed_.name);
    if (has_other_progress(version) || folder_name(file.name) != folder_name(anchor.name)) return false;
    if (version.kind == anchor_.kind) return true;
    const std::vector<std::string> own = numbers_in(anchor.name), other = numbers_in(file.name);
    return is_inside(file.name, seed_) || (!own.empty() && !other.empty() && own.front() == other.front());
  }

  void lacks(const std::string& what) {
    if (manifest_.missing.empty()) manifest_.missing = what;
  }

  /// Returns whether the save needs a file that the script has since removed or overwritten.
  [[nodiscard]] bool needs_removed(const Version& version) const {
    if (version.file.role != Role::state && !is_inside(version.file.name, seed_)) return false;
    if (version.kind == anchor_.kind || anchor_.is_removed) return !is_occasional(version);
    // The script has begun to overwrite this save, but has not reached the anchor.
    return is_in_place_ && !is_occasional(version) &&
           std::ranges::any_of(holdings_.named(version.file.name), [&](const Version* later) {
             return is_of_launch(*later) && version.file.is_earlier_than(later->file) && !is_closed(*later);
           });
  }

  /// Adds the right one of a writer's versions of one name.
  void add_one_of(Versions& versions) {
    if (launch_.number == 0) {  // the writers are unknown, so each disk's file counts
      for (const Version* each : versions)
        if (!each->locations.empty() && coincides(*each)) manifest_.members.push_back(each);
      return;
    }
    const auto closeness = [&](const Version* each) {
      return std::tuple(std::ranges::count(own_, each) > 0 && coincides(*each),
                        each->file.moment.step == anchor_.file.moment.step, coincides(*each),
                        each->file.moment.step, each->file.time_ns);
    };
    const Version& version = **std::ranges::max_element(versions, {}, closeness);
    const bool is_later = has_steps(version) && version.file.moment.first > anchor_.file.moment.last;
    if (coincides(version)) {
      if (!version.is_removed || needs_removed(version)) manifest_.members.push_back(&version);
    } else if (is_later && is_in_place_ && version.file.role == Role::state &&
               (version.kind == anchor_.kind || !is_closed(version))) {
      lacks(base_name(version.file.name) + " of that step");
    } else if (!version.is_removed && has_steps(version)) {
      manifest_.members.push_back(&version);  // the script has not written it with each save
    }
  }

  /// Adds what other launches or programs have put into the seed, except the shards of an earlier save.
  void add_other_launches() {
    std::set<std::string> kinds;
    for (const Version* each : manifest_.members) kinds.insert(each->kind);
    for (const Version* each : own_)
      if (!is_of_launch(*each) && !kinds.contains(each->kind)) manifest_.members.push_back(each);
  }

  /// Adds the links that point to the save, whenever they were made. The latest of one name prevails.
  void add_links() {
    std::map<std::string, const Version*> links;
    for (const Version& each : holdings_.versions()) {
      if (each.file.link.empty() || (each.is_removed && !(is_of_launch(each) && coincides(each)))) continue;
      const std::filesystem::path target = folder_name(each.file.name) + each.file.link;
      if (!is_inside(target.lexically_normal().string(), seed_)) continue;
      const Version*& link = links[each.file.name];
      if (link == nullptr || link->file.is_earlier_than(each.file)) link = &each;
    }
    std::erase_if(manifest_.members, [&](const Version* each) { return links.contains(each->file.name); });
    for (const Version* link : links | std::views::values) manifest_.members.push_back(link);
  }

  [[nodiscard]] bool is_available(const Version& version) const {
    return !version.file.link.empty() || (!version.reading.is_damaged && !holdings_.sources(version).empty());
  }

  /// Drops the members that no disk has, and notes the first that is needed.
  void check_members() {
    std::set<std::string> names;
    for (const Version* each : manifest_.members)
      if (is_available(*each)) names.insert(each->file.name);
    for (const Version* each : manifest_.members) {
      // A host's own version of a name is needed only if the job still has a host in its position.
      const bool has_reader =
          !names.contains(each->file.name) ||
          (launch_.number != 0 && !has_twin(*each) &&
           std::ranges::count(holdings_.disks(), each->file.launch.keeper, &Inventory::keeper) > 0);
      if (!is_available(*each) && is_required(*each, seed_) && has_reader) lacks(base_name(each->file.name));
      for (const std::string& shard : each->reading.shards)
        if (!names.contains(folder_name(each->file.name) + shard)) lacks(shard);
    }
    std::erase_if(manifest_.members, [&](const Version* each) { return !is_available(*each); });
  }

  /// Returns the files of the previous save of this series on as many disks, or none.
  [[nodiscard]] Versions previous_save() const {
    const Version* previous = nullptr;
    for (const Version& each : holdings_.versions()) {
      const SavedFile& file = each.file;
      const bool is_alike = each.kind == anchor_.kind && file.launch.run == launch_.run &&
                            file.launch.disks == launch_.disks && file.moment.is_known();
      const bool is_earlier =
          std::tie(file.launch.number, file.moment.step) < std::tie(launch_.number, anchor_.file.moment.step);
      if (!is_alike || !is_earlier || (is_of_launch(each) && !is_in_place_ && is_inside(file.name, seed_)))
        continue;
      const auto has_reported = [&](int writer) {
        return holdings_.is_closed(file.launch.number, writer, file.moment);
      };
      const bool is_whole =
          std::ranges::count_if(holdings_.writers(file.launch.number), has_reported) == launch_.disks;
      if (is_whole && (previous == nullptr || previous->file.is_earlier_than(file))) previous = &each;
    }
    Versions files;
    for (const Version& each : holdings_.versions())
      if (previous != nullptr && each.file.launch.number == previous->file.launch.number &&
          each.file.moment.overlaps(previous->file.moment) &&
          each.file.moment.step <= previous->file.moment.step)
        files.push_back(&each);
    return files;
  }

  /// Returns whether the writer wrote the same bytes as another one in the previous save.
  [[nodiscard]] bool has_twin(const Version& version) const {
    if (!version.file.hash.empty() && !version.reading.is_damaged) return false;
    const Versions previous = previous_save();
    return std::ranges::any_of(previous, [&](const Version* each) {
      return each->kind == version.kind && each->file.launch.keeper == version.file.launch.keeper &&
             is_replicated(*each, previous);
    });
  }
  static bool is_replicated(const Version& version, const Versions& save) {
    return std::ranges::any_of(save, [&](const Version* other) {
      return other != &version && other->file.name == version.file.name && !version.file.hash.empty() &&
             other->file.hash == version.file.hash;
    });
  }

  /// Notes what a writer has not written that it wrote in the previous save.
  void compare_with(const Versions& previous, int writer) {
    std::map<std::string, std::set<std::string>> expected;  // base names by kind
    for (const Version* each : previous) {
      const bool is_bound = seed_.is_directory && is_within(each->kind, kind_of(seed_.name));
      const bool is_other_host = writer != launch_.keeper && each->file.role == Role::state;
      const bool is_regular = each->file.role != Role::log && !is_occasional(*each) &&
                              (each->file.role == Role::state || !is_in_place_);
      if (each->file.launch.keeper != writer || !is_regular || is_replicated(*each, previous)) continue;
      if (is_bound || is_other_host) expected[each->kind].insert(is_bound ? base_name(each->file.name) : "");
    }
    for (const auto& [kind, names] : expected) {
      const auto written = std::ranges::count_if(manifest_.members, [&](const Version* each) {
        const bool is_current = is_of_launch(*each) && (coincides(*each) || !is_in_place_);
        return each->kind == kind && each->file.launch.keeper == writer && is_current;
      });
      // Names that hold the step differ between the saves that a coarse clock has merged.
      const auto of_one_step = std::ranges::count_if(previous, [&](const Version* each) {
        return each->kind == kind && each->file.launch.keeper == writer &&
               each->file.moment.step == previous.back()->file.moment.step;
      });
      if (written < std::max<std::ptrdiff_t>(1, std::min(of_one_step, std::ssize(names))))
        lacks("a file like " + base_name(kind) + " from rank " + std::to_string(writer) + "'s host");
    }
  }

  /// Returns whether the anchor has the number of its rank in its name.
  [[nodiscard]] bool looks_sharded() const {
    const std::vector<std::string> numbers = numbers_in(anchor_.file.name);
    return std::ranges::count(numbers, std::to_string(launch_.keeper)) > 0;
  }

  /// Checks the writers that were killed or lost before they had reported their files of this save.
  void check_writers() {
    std::set<int> writers = holdings_.writers(launch_.number), contributors;
    for (const Version* each : manifest_.members)
      if (is_of_launch(*each) && coincides(*each)) contributors.insert(each->file.launch.keeper);
    writers.insert(contributors.begin(), contributors.end());
    const bool is_indexed =
        std::ranges::any_of(manifest_.members, [](auto* each) { return !each->reading.shards.empty(); });
    const std::string unknown = "the files that another host may have added";
    if (launch_.number == 0 || launch_.disks == 1) return;
    manifest_.has_lost_disk = std::cmp_less(writers.size(), launch_.disks);
    if (manifest_.has_lost_disk && !is_indexed) lacks(unknown);
    for (const int writer : writers) {
      const bool is_lost = !holdings_.is_present(launch_.number, writer);
      manifest_.has_lost_disk = manifest_.has_lost_disk || is_lost;
      if (holdings_.is_closed(launch_.number, writer, anchor_.file.moment)) continue;
      manifest_.is_closed = false;
      const Versions previous = anchor_.file.moment.is_known() ? previous_save() : Versions();
      compare_with(previous, writer);
      const bool is_silent = previous.empty() && !is_indexed && !contributors.contains(writer);
      if (is_silent && (is_lost || (anchor_.file.moment.is_known() && looks_sharded()))) lacks(unknown);
    }
  }

  const Seed& seed_;
  const Holdings& holdings_;
  const Versions& own_;  ///< the files of the seed
  const Version& anchor_;
  const Launch& launch_;
  bool is_in_place_ = false;  ///< each save overwrites the previous one
  SaveManifest manifest_;
};

/// Returns the largest file of the latest launch, preferring those that the script saves regularly to those
/// that an evaluation has added.
const Version& anchor_of(const Versions& own, const Holdings& holdings) {
  std::set<std::string> regular;
  for (const Version& each : holdings.versions())
    if (holdings.is_closed(each.file.launch.number, each.file.launch.keeper, each.file.moment))
      regular.insert(each.kind);
  return **std::ranges::max_element(own, {}, [&](const Version* each) {
    const SavedFile& file = each->file;
    return std::tuple(file.role, regular.contains(each->kind), file.launch.number, file.size,
                      file.moment.step);
  });
}

}  // namespace

bool is_required(const Version& member, const Seed& seed) {
  if (member.file.role == Role::log) return false;
  return is_inside(member.file.name, seed) || (member.file.role == Role::state && !is_occasional(member));
}

SaveManifest manifest_of(const Seed& seed, const Holdings& holdings) {
  Versions own;
  for (const Version& each : holdings.versions()) {
    const auto is_here = [&](const Location& at) {
      return at.keeper == seed.keeper && at.holding->root == seed.root;
    };
    if (is_inside(each.file.name, seed) && std::ranges::any_of(each.locations, is_here)) own.push_back(&each);
  }
  if (own.empty()) return {};
  return Assembly(seed, holdings, own, anchor_of(own, holdings)).run();
}

}  // namespace lockstep::trainer::saves
