#include "job/saves/keeper.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <map>
#include <tuple>
#include <utility>

#include "core/json_text.h"
#include "core/system/host_name.h"
#include "job/files/file_broadcast.h"

namespace lockstep::trainer::saves {
namespace {

/// The sender, the hash and the size of a file, and how many equal ones this disk has ordered before.
using Wish = std::tuple<int, std::string, std::int64_t, int>;

std::string failure_of(const std::function<void()>& work) {
  try {
    work();
  } catch (const std::filesystem::filesystem_error& error) {
    return error.path1().string() + ": " + error.code().message();
  } catch (const Error& error) {
    return error.what();
  }
  return "";
}

}  // namespace

std::string shelf_for(const SavedFile& file, const SaveManifest& manifest) {
  const SavedFile& anchor = manifest.anchor->file;
  return fmt::format("{}{}-{}-{}", kShelfPrefix, anchor.launch.number, anchor.moment.step,
                     file.launch.keeper);
}

Keeper::Keeper(Site site, int rank, comm::Control& keepers)
    : site_(std::move(site)),
      catalog_(site_.store, rank),
      keepers_(keepers),
      holdings_(std::make_unique<Holdings>(std::vector<Inventory>())) {}

void Keeper::exchange() {
  site_.note_place();
  std::vector<Inventory> disks;
  for (const std::string& text : keepers_.gather(nlohmann::json(catalog_.inventory()).dump()))
    disks.push_back(parse_json(text).get<Inventory>());
  catalog_.learn(disks);
  holdings_ = std::make_unique<Holdings>(std::move(disks));
}

std::string Keeper::first_failure(const std::string& own) {
  for (const std::string& each :
       keepers_.gather(own.empty() ? own : fmt::format("on {}, {}", this_host(), own)))
    if (!each.empty()) return each;
  return "";
}

void Keeper::remove(const std::function<bool(const Holding&)>& is_outdated) {
  const std::set<std::string> expendable = holdings_->expendable(rank());
  std::set<std::string> paths;
  for (const Holding& each : catalog_.inventory().held)
    if (expendable.contains(each.path) && is_outdated(each)) paths.insert(each.path);
  site_.untie_file();
  catalog_.remove(paths);
  site_.note_place();
}

const Holding* Keeper::source_of(const std::string& hash) const {
  const Holding* source = nullptr;
  // The script may overwrite or remove a file in the place, but not one on a shelf.
  for (const Holding& each : catalog_.inventory().held)
    if (each.file.hash == hash && (source == nullptr || !each.root.empty())) source = &each;
  return source;
}

Arrival Keeper::prepare(const Order& order, std::size_t number) const {
  const std::string path = site_.path_of(order.file.name, order.root);
  Arrival arrival{{}, {.file = order.file, .path = path, .root = order.root, .reading = {.is_listed = true}}};
  if (!order.file.link.empty()) return arrival;
  arrival.partial = site_.partial_folder(site_.absolute(path)) / std::to_string(number);
  if (order.sender != rank()) return arrival;
  const Holding* const source = source_of(order.file.hash);
  if (source == nullptr)
    throw Error(Fault::checkpoint, native_path(order.file.name).string() + " is gone", "");
  // A replica that moves to the place needs no space. Its shelf is cleared before the script starts.
  const bool may_link =
      order.root.empty() && source->root.starts_with(kShelfPrefix) && source->file.is_same_write(order.file);
  std::error_code error;
  if (may_link) std::filesystem::create_hard_link(site_.absolute(source->path), arrival.partial, error);
  if (!may_link || error) std::filesystem::copy_file(site_.absolute(source->path), arrival.partial);
  return arrival;
}

std::string Keeper::transfer(const std::vector<Order>& orders, const std::vector<Arrival>& arrivals,
                             const FetchProgress& on_progress) {
  std::map<Wish, std::filesystem::path> own;
  for (std::size_t i = 0; i < orders.size(); ++i) {
    if (orders[i].sender == rank() || !orders[i].file.link.empty()) continue;
    Wish wish{orders[i].sender, orders[i].file.hash, orders[i].file.size, 0};
    while (!own.emplace(wish, arrivals[i].partial).second) ++std::get<3>(wish);
  }
  nlohmann::json wishes = nlohmann::json::array();
  for (const auto& [wish, path] : own) wishes.push_back(wish);
  std::map<Wish, std::vector<int>> receivers;
  for (int position = 0; const std::string& text : keepers_.gather(wishes.dump())) {
    for (const Wish& wish : parse_json(text).get<std::vector<Wish>>()) receivers[wish].push_back(position);
    ++position;
  }
  const std::vector<Inventory>& disks = holdings_->disks();
  std::vector<FileCopy> copies;
  std::int64_t total = 0;
  for (const auto& [wish, to] : receivers) {
    const auto& [sender, hash, size, number] = wish;
    const Holding* const source = sender == rank() ? source_of(hash) : nullptr;
    const std::filesystem::path path = source != nullptr ? site_.absolute(source->path) : own[wish];
    const auto from = std::ranges::find(disks, sender, &Inventory::keeper) - disks.begin();
    copies.push_back({static_cast<int>(from), to, {path, size}});
    total += size;
  }
  return copy_files(copies, keepers_.collectives(),
                    [&](std::int64_t done) { return on_progress(done, total); });
}

std::string Keeper::fetch(const std::vector<Order>& orders, const FetchProgress& on_progress) {
  std::vector<Arrival> arrivals;
  std::string failure = first_failure(failure_of([&] {
    for (const Order& each : orders) arrivals.push_back(prepare(each, arrivals.size()));
  }));
  if (failure.empty()) failure = first_failure(transfer(orders, arrivals, on_progress));
  if (failure.empty())
    failure = first_failure(failure_of([&] {
      site_.untie_file();
      if (!arrivals.empty()) catalog_.publish(arrivals, holdings_->expendable(rank()));
    }));
  site_.note_place();
  site_.discard_partials();
  return failure;
}

}  // namespace lockstep::trainer::saves
