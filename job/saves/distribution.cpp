#include "job/saves/distribution.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <algorithm>
#include <ranges>
#include <regex>
#include <utility>

#include "core/error.h"

namespace lockstep::trainer::saves {
namespace {

constexpr std::int64_t kFileBlockBytes = 4096;  // the least space that a file takes
constexpr const char* kNoRoomHint = "free some space there, or keep the checkpoints on a shared file system";

/// Returns whether only Python opens files of this format, so that their reads can be redirected.
bool is_read_by_python(const std::filesystem::path& path) {
  static const std::regex suffix(R"(|\.(pth?|ckpt|tar|bin|pkl|pickle|distcp|json|txt))");
  return std::filesystem::is_regular_file(path) && std::regex_match(path.extension().string(), suffix);
}

bool is_below(const Delivery& delivery, const std::string& root) {
  return std::ranges::count(delivery.roots, root) > 0;
}

}  // namespace

Distribution::Distribution(Keeper& keeper, DistributionRequest request)
    : keeper_(keeper), request_(std::move(request)) {
  std::set<std::string> names;
  for (const auto* seeds : {&request_.newer, &request_.chosen})
    for (const Seed& seed : *seeds)
      for (const Version* each : manifest_of(seed, keeper.holdings()).members) names.insert(each->file.name);
  // A release without catalogs has not hashed its copies.
  for (const Inventory& disk : keeper.holdings().disks())
    for (const Holding& each : disk.held)
      if (each.is_copy && each.file.hash.empty()) names.insert(each.file.name);
  keeper.catalog().hash(names);
  keeper.exchange();
  find_wanted();
}

void Distribution::find_wanted() {
  wanted_.clear();
  if (!request_.receives) return;
  const Holdings& holdings = keeper_.holdings();
  const auto add = [&](const Seed& seed, bool skips_doubts) {
    Deliveries found = deliveries_for(keeper_.rank(), seed, manifest_of(seed, holdings), holdings);
    for (const Delivery& each : found.files) {
      const bool is_changing_log = each.file.role == Role::log && each.file.hash.empty();
      if (is_changing_log || (skips_doubts && std::ranges::count(found.doubts, each.file.name) > 0)) continue;
      wanted_[each.file.name] = each;
      kinds_.insert(kind_of(each.file.name));
    }
    return found;
  };
  for (const Seed& seed : request_.newer) add(seed, true);
  for (const Seed& seed : request_.chosen) chosen_ = add(seed, false);
}

bool Distribution::is_in_the_way(const std::string& name, const std::set<std::string>& expendable) const {
  const std::string relative = keeper_.site().path_of(name, "");
  const std::filesystem::path path = keeper_.site().absolute(relative);
  if (::access(nearest_directory(path.parent_path()).c_str(), W_OK) != 0) return true;
  const Version* const held = keeper_.holdings().at(keeper_.rank(), "", name);
  const bool may_go = expendable.contains(relative) || (held != nullptr && !held->file.link.empty());
  return std::filesystem::exists(std::filesystem::symlink_status(path)) && !may_go;
}

bool Distribution::is_outdated(const Holding& copy) const {
  const bool is_in_place = copy.root.empty();
  const auto wanted = wanted_.find(copy.file.name);
  if (wanted != wanted_.end() && wanted->second.file.hash == copy.file.hash)
    return copy.root.starts_with(kShelfPrefix) && (is_below(wanted->second, "") || !mirrored_.empty());
  // After the end, the other hosts, which have the originals, may soon be released.
  if (is_in_place) return !request_.is_end && kinds_.contains(kind_of(copy.file.name));
  return std::ranges::none_of(chosen_.others,
                              [&](const Delivery& each) { return each.file.hash == copy.file.hash; });
}

std::vector<Order> Distribution::orders_for(const std::vector<std::string>& names,
                                            const std::string& root) const {
  std::vector<Order> orders;
  for (const std::string& name : names)
    if (const Delivery& each = wanted_.at(name); !is_below(each, root))
      orders.push_back({each.file, each.from, root});
  return orders;
}

bool Distribution::makes_room(const std::vector<Order>& orders) {
  if (orders.empty()) return true;
  const Site& site = keeper_.site();
  const auto folder = nearest_directory(site.absolute(site.path_of(orders[0].file.name, orders[0].root)));
  std::int64_t needed = 0;
  for (const Order& each : orders) {
    const auto is_shelf = [](const std::string& root) { return root.starts_with(kShelfPrefix); };
    const bool is_moved =
        each.root.empty() && std::ranges::any_of(wanted_.at(each.file.name).roots, is_shelf);
    needed += is_moved ? 0 : each.file.size + kFileBlockBytes;
  }
  const auto fits = [&] { return std::cmp_less_equal(needed, std::filesystem::space(folder).available); };
  // Another disk may have planned to read a replica of the checkpoint from this one.
  const auto is_source = [&](const Holding& copy) {
    return std::ranges::any_of(wanted_,
                               [&](const auto& each) { return each.second.file.hash == copy.file.hash; });
  };
  if (!fits()) keeper_.remove([&](const Holding& copy) { return is_outdated(copy) && !is_source(copy); });
  return fits();
}

std::vector<Order> Distribution::plan(const std::set<std::string>& foreign) {
  const Site& site = keeper_.site();
  const auto path_of = [&](const std::string& name) { return site.absolute(site.path_of(name, "")); };
  if (!chosen_.doubts.empty() && !request_.start_anyway.empty()) {
    std::string names;
    for (const std::string& name : chosen_.doubts | std::views::take(4))
      names += ", " + path_of(name).string();
    throw Error(Fault::checkpoint, "nothing shows which host's version belongs here of" + names.substr(1),
                native_path(request_.start_anyway));
  }
  const std::set<std::string> expendable = keeper_.holdings().expendable(keeper_.rank());
  std::vector<std::string> direct, files;
  for (const auto& [name, each] : wanted_) {
    if (each.file.link.empty()) files.push_back(name);
    if (is_below(each, "") || !(foreign.contains(name) || is_in_the_way(name, expendable))) {
      direct.push_back(name);
    } else if (each.file.role != Role::log && each.file.link.empty()) {  // a host keeps its own logs
      if (!request_.needs_path && !is_read_by_python(path_of(name)))
        throw Error(Fault::checkpoint, path_of(name).string() + " differs or cannot be written",
                    "move it away, or pass --checkpoints with {checkpoint} in --on-restart");
      mirrored_.push_back(name);
    }
  }
  std::vector<Order> orders = orders_for(direct, "");
  bool fits = !(request_.needs_path && !mirrored_.empty()) && makes_room(orders);
  if (request_.needs_path && !fits)
    std::tie(orders, mirrored_, fits) = std::tuple(std::vector<Order>(), files, true);
  const std::vector<Order> aside = orders_for(mirrored_, request_.mirror);
  if (!fits || !makes_room(aside))
    throw Error(Fault::checkpoint, "no space is left for " + path_of(files.back()).string(), kNoRoomHint);
  orders.insert(orders.end(), aside.begin(), aside.end());
  // At a launch, the other hosts have their own versions.
  for (const Delivery& each : chosen_.others)
    if (!request_.is_launch && each.roots.empty())
      orders.push_back(
          {each.file, each.from, shelf_for(each.file, manifest_of(request_.chosen[0], keeper_.holdings()))});
  return orders;
}

std::vector<Order> Distribution::agreed_plan(const std::set<std::string>& foreign) {
  std::vector<Order> orders;
  std::string problem;
  try {
    orders = plan(foreign);
  } catch (const Error& error) {
    problem = fmt::format("{}\n{}", error.what(), error.hint());
  } catch (const std::filesystem::filesystem_error& error) {
    problem = fmt::format("{}\n{}", error.what(), kNoRoomHint);
  }
  problem = keeper_.first_failure(problem);
  if (const std::size_t end = problem.rfind('\n'); !problem.empty())
    throw Error(Fault::checkpoint, problem.substr(0, end), problem.substr(end + 1));
  return orders;
}

void Distribution::close_chosen() {
  for (const Seed& seed : request_.chosen) {
    const SaveManifest manifest = manifest_of(seed, keeper_.holdings());
    if (manifest.anchor == nullptr || !manifest.missing.empty()) continue;
    const SavedFile& file = manifest.anchor->file;
    const std::int64_t step = file.moment.is_known() ? file.moment.step + 1 : kEveryStep;
    for (const int writer : keeper_.holdings().writers(file.launch.number))
      keeper_.catalog().note_closure({file.launch.number, writer, step});
  }
}

std::vector<std::string> Distribution::run(const std::set<std::string>& foreign,
                                           const FetchProgress& on_progress) {
  if (const std::string failure = keeper_.fetch(agreed_plan(foreign), on_progress); !failure.empty())
    throw Error(Fault::checkpoint, "cannot copy the checkpoint: " + failure, kNoRoomHint);
  std::set<std::string> inherited;
  for (const std::string& name : chosen_.inherited)
    if (std::ranges::count(mirrored_, name) == 0) inherited.insert(keeper_.site().path_of(name, ""));
  keeper_.catalog().adopt(inherited);
  if (!request_.start_anyway.empty()) close_chosen();
  keeper_.exchange();
  find_wanted();
  // Without a checkpoint, the replicas may be all that is left.
  if (!request_.chosen.empty() && (request_.receives || request_.is_end))
    keeper_.remove([&](const Holding& copy) { return is_outdated(copy); });
  return mirrored_;
}

}  // namespace lockstep::trainer::saves
