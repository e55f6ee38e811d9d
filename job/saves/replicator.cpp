#include "job/saves/replicator.h"

#include <spdlog/fmt/fmt.h>
#include <sys/stat.h>

#include <algorithm>
#include <ctime>
#include <map>
#include <set>
#include <tuple>
#include <utility>

#include "core/json_text.h"
#include "job/report/run_status.h"

namespace lockstep::trainer::saves {
namespace {

constexpr double kShareOfRun = 0.05;
constexpr double kFree_s = 2;     // in addition, so that the first save need not wait
constexpr double kProbe_s = 0.1;  // long enough to outlast a burst
/// A copy that shares the link with the training is taken to get at least this share of it.
constexpr double kLeastShareOfLink = 0.25;
constexpr double kLongDelay_s = 60;  // a shorter wait for a replica is not worth a warning
/// Such files go first, so that they are safe even if the others do not fit.
constexpr std::int64_t kSmallBytes = 1 << 20;

template <class Duration>
double seconds_of(Duration duration) {
  return std::chrono::duration<double>(duration).count();
}

double thread_cpu_s() {
  timespec time{};
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
  return seconds_of(std::chrono::seconds(time.tv_sec) + std::chrono::nanoseconds(time.tv_nsec));
}

/// Returns the most bytes that one disk must send.
std::int64_t largest_part(const std::vector<Delivery>& files, std::int64_t most_bytes) {
  std::map<int, std::int64_t> parts;
  std::int64_t largest = 0;
  for (const Delivery& each : files)
    if (each.file.size <= most_bytes) largest = std::max(largest, parts[each.from] += each.file.size);
  return largest;
}

bool has_several_writers(const SaveManifest& manifest) {
  return std::ranges::any_of(manifest.members, [&](const Version* each) {
    return each->file.launch.keeper != manifest.anchor->file.launch.keeper;
  });
}

bool is_usable(const SaveManifest& manifest) {
  return manifest.anchor != nullptr && manifest.missing.empty() && manifest.is_closed;
}

}  // namespace

double Replicator::credit_s() const {
  return kFree_s + kShareOfRun * seconds_of(Clock::now() - began_) - spent_s_;
}

void Replicator::measure_link() {
  comm::Control& keepers = keeper_.keepers();
  double took_s = 0;
  for (std::int64_t bytes = kSmallBytes / 4; bytes <= 4 * kSmallBytes && took_s < kProbe_s; bytes *= 4) {
    const std::string own(static_cast<std::size_t>(bytes / std::max(1, keepers.size() - 1)), ' ');
    keepers.barrier();
    const Clock::time_point began = Clock::now();
    static_cast<void>(keepers.gather(own));
    took_s = keepers.maximum(seconds_of(Clock::now() - began));
    bytes_per_s_ = static_cast<double>(bytes) / took_s;
  }
}

RoundResult Replicator::round(const RoundRequest& request) {
  spent_s_ += request.listing_s;
  const double began_s = thread_cpu_s();
  result_.warning.clear();
  comm::Control& keepers = keeper_.keepers();
  // A save's files may be recorded a round before the first disk takes it for a checkpoint.
  const bool has_new_series = std::exchange(series_, request.series) != request.series;
  if (keepers.any(request.has_news || has_new_series || is_pending_)) {
    const std::optional<Seed> own = latest_of(request);
    const std::string seed = keepers.broadcast(own ? nlohmann::json(*own).dump() : "");
    keeper_.exchange();
    if (exposed_) {
      const SaveManifest before = manifest_of(*exposed_, keeper_.holdings());
      keeps_own_ = before.anchor == nullptr || before.anchor->file.moment.step != result_.step;
      if (keeps_own_) std::tie(exposed_, result_) = std::tuple(std::nullopt, RoundResult());
    }
    is_pending_ = false;
    result_.is_settled = seed.empty() && !request.has_news;
    if (!seed.empty()) protect(parse_json(seed).get<Seed>());
  }
  spent_s_ += thread_cpu_s() - began_s;
  result_.pause_s = std::max(0.0, -credit_s() / kShareOfRun);
  return result_;
}

std::optional<Seed> Replicator::latest_of(const RoundRequest& request) const {
  const std::string series = kind_of(request.series);
  const SavedFile* latest = nullptr;
  for (const Holding& each : keeper_.catalog().inventory().held) {
    const SavedFile& file = each.file;
    if (request.series.empty() || !each.root.empty() || !file.link.empty() ||
        !is_within(kind_of(file.name), series))
      continue;
    if (latest == nullptr || latest->role < file.role ||
        (latest->role == file.role && latest->is_earlier_than(file)))
      latest = &file;
  }
  if (latest == nullptr) return std::nullopt;
  std::string name = series == "." ? series : latest->name;
  while (kind_of(name) != series) name.resize(name.rfind('/'));
  return Seed{keeper_.rank(), "", name, request.is_directory, {name}};
}

void Replicator::protect(const Seed& seed) {
  is_pending_ = true;
  if (!is_usable(manifest_of(seed, keeper_.holdings()))) return;
  result_.is_settled = true;  // a save that does not fit now can wait
  keeps_own_ = keeps_own_ || kind_of(seed.name) == seed.name;
  if (!replicate(seed, kSmallBytes) || !replicate(seed, kEveryStep)) return;
  const SaveManifest manifest = manifest_of(seed, keeper_.holdings());
  const auto is_log = [](const Delivery& each) { return each.file.role == Role::log; };
  const auto is_hashed = [](const Version* each) {
    return !each->file.hash.empty() || each->file.role == Role::log;
  };
  if (!is_usable(manifest) || !std::ranges::all_of(unreplicated(manifest, keeper_.holdings()), is_log) ||
      !std::ranges::all_of(manifest.members, is_hashed))
    return;
  is_pending_ = false;
  result_.step = manifest.anchor->file.moment.step;
  result_.earliest_step = manifest.anchor->file.moment.first;
  result_.name = seed.name;
  exposed_ = !keeps_own_ && has_several_writers(manifest) ? std::optional(seed) : std::nullopt;
  remove_older(manifest);
}

bool Replicator::goes_on(std::int64_t bytes) {
  const double needed_s = static_cast<double>(bytes) / bytes_per_s_;
  return !keeper_.keepers().any(keeper_.catalog().is_cancelled() || (needed_s > 0 && needed_s > credit_s()));
}

void Replicator::report_delay(std::int64_t bytes) {
  const double needed_s = static_cast<double>(bytes) / bytes_per_s_;
  const double wait_s = (needed_s - credit_s()) / kShareOfRun;
  if (has_reported_delay_ || !result_.name.empty() || wait_s < kLongDelay_s) return;
  has_reported_delay_ = true;
  result_.warning = fmt::format(
      "a replica would fill the link for {:.0f} s, and must wait {} to stay within "
      "{:.0f} % of the run time",
      needed_s, duration_text(wait_s), 100 * kShareOfRun);
}

bool Replicator::replicate(const Seed& seed, std::int64_t most_bytes) {
  SaveManifest manifest = manifest_of(seed, keeper_.holdings());
  if (!is_usable(manifest)) return false;
  const std::int64_t bytes = largest_part(unreplicated(manifest, keeper_.holdings()), most_bytes);
  if (!goes_on(bytes)) {
    report_delay(bytes);
    return false;
  }
  std::set<std::string> unhashed;
  for (const Version* each : manifest.members)
    if (each->file.hash.empty() && each->file.size <= most_bytes) unhashed.insert(each->file.name);
  if (!unhashed.empty()) {
    keeper_.catalog().hash(unhashed);
    keeper_.exchange();
    manifest = manifest_of(seed, keeper_.holdings());
    if (!is_usable(manifest)) return false;
  }
  const std::vector<Order> orders = orders_for(manifest, most_bytes);
  if (!keeper_.keepers().any(!orders.empty())) return true;
  if (keeper_.keepers().any(!has_room(orders, manifest))) {
    remove_older(manifest);
    std::tie(exposed_, result_.name) = std::tuple(std::nullopt, "");
  }
  result_.warning = keeper_.first_failure(has_room(orders, manifest) ? "" : "no space is left for replicas");
  if (!result_.warning.empty()) return false;
  const Clock::time_point began = Clock::now();
  const std::string failure = keeper_.fetch(orders, [&](std::int64_t, std::int64_t) { return goes_on(0); });
  const double took_s = seconds_of(Clock::now() - began);
  if (failure.empty()) bytes_per_s_ = std::max(bytes_per_s_, static_cast<double>(bytes) / took_s);
  // Small files wait for round trips, which cost the training nothing.
  const double least_s = bytes > kSmallBytes ? kLeastShareOfLink * took_s : 0;
  spent_s_ += std::max(static_cast<double>(bytes) / bytes_per_s_, least_s);
  // Removing the place then also removes the replicas, as it does the script's own files.
  if (!orders.empty() && !orders[0].file.folders.empty() && (seed.is_directory || seed.name != "."))
    ::mkdir(keeper_.site().base.c_str(),
            static_cast<mode_t>(orders[0].file.folders.back().first & 0777) | 0700U);
  keeper_.exchange();
  return failure.empty();
}

std::vector<Order> Replicator::orders_for(const SaveManifest& manifest, std::int64_t most_bytes) const {
  const Holdings& holdings = keeper_.holdings();
  const comm::Control& keepers = keeper_.keepers();
  const auto position = static_cast<std::size_t>((keepers.rank() + keepers.size() - 1) % keepers.size());
  std::vector<Order> orders;
  const auto order = [&](const SavedFile& file, int sender) {
    const std::string shelf = shelf_for(file, manifest);
    if (!file.hash.empty() && file.size <= most_bytes &&
        holdings.at(keeper_.rank(), shelf, file.name) == nullptr)
      orders.push_back({file, sender, shelf});
  };
  for (const Delivery& each : unreplicated(manifest, holdings))
    if (each.from == holdings.disks()[position].keeper) order(each.file, each.from);
  if (!keeps_own_ || !has_several_writers(manifest)) return orders;
  for (const Version* each : manifest.members) {
    const auto is_own = [&](const Location& at) {
      return at.keeper == keeper_.rank() && !at.holding->is_copy;
    };
    if (each->file.link.empty() && std::ranges::any_of(each->locations, is_own))
      order(each->file, keeper_.rank());
  }
  return orders;
}

bool Replicator::has_room(const std::vector<Order>& orders, const SaveManifest& manifest) const {
  std::int64_t needed = 0;
  for (const Order& each : orders) needed += each.file.size;
  for (const Version* each : manifest.members)
    if (each->file.launch.keeper == keeper_.rank()) needed += 2 * each->file.size;
  std::error_code error;
  const std::uintmax_t available = std::filesystem::space(keeper_.site().store, error).available;
  return orders.empty() || (!error && std::cmp_less_equal(needed, available));
}

void Replicator::remove_older(const SaveManifest& manifest) {
  std::set<std::string> kept;
  for (const Version* each : manifest.members) kept.insert(each->file.hash);
  keeper_.remove([&](const Holding& copy) {
    return copy.root.starts_with(kShelfPrefix) && !kept.contains(copy.file.hash);
  });
}

}  // namespace lockstep::trainer::saves
