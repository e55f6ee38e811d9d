// A script's saves on separate disks (job/saves), for python/lockstep/_run/restart/store.py.
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "api/call.h"
#include "core/json_text.h"
#include "job/saves/distribution.h"
#include "job/saves/replicator.h"

namespace lockstep::api {
namespace {

using SavesJson = nlohmann::json;
using SavesProgress = void (*)(std::int64_t, std::int64_t);

class ScriptSaves {
 public:
  ScriptSaves(comm::World& keepers, const trainer::saves::Site& site, int rank)
      : control_(keepers.transport(kNoDeadline_s)), keeper_(opened(site), rank, control_) {}
  trainer::saves::Keeper& keeper() { return keeper_; }

  /// Performs a call of store.py, and returns its result.
  SavesJson answer(const std::string& call, const SavesJson& argument, SavesProgress on_progress) {
    trainer::saves::Catalog& catalog = keeper_.catalog();
    if (call == "read_clocks") catalog.read_clocks(argument.get<trainer::saves::LaunchTimes>());
    if (call == "end_launch") catalog.end_launch();
    if (call == "measure_link") replicator_.measure_link();
    if (call == "exchange") keeper_.exchange();
    if (call == "refresh")
      return catalog.refresh(argument.at(0).get<std::vector<trainer::saves::Holding>>(), argument.at(1));
    if (call == "manifest") return manifest(argument.get<trainer::saves::Seed>());
    if (call == "hash") return hash(argument.get<trainer::saves::Seed>());
    if (call == "replicate") return replicator_.round(argument.get<trainer::saves::RoundRequest>());
    if (call == "find_wanted") return find_wanted(argument);
    if (call == "distribute") return distribute(argument.get<std::set<std::string>>(), on_progress);
    return {};
  }

 private:
  /// The supervisor reports a rank that does not answer.
  static constexpr double kNoDeadline_s = 365.0 * 24 * 3600;

  static trainer::saves::Site opened(trainer::saves::Site site) {
    site.open();
    return site;
  }

  [[nodiscard]] SavesJson manifest(const trainer::saves::Seed& seed) const {
    const trainer::saves::SaveManifest found = trainer::saves::manifest_of(seed, keeper_.holdings());
    if (found.anchor == nullptr) return {};
    SavesJson members = SavesJson::object();
    for (const trainer::saves::Version* each : found.members)
      members[each->file.name] = {each->file.size, each->file.time_ns};
    return {{"launch", found.anchor->file.launch},
            {"step", found.anchor->file.moment.step},
            {"members", members},
            {"missing", found.missing},
            {"has_lost_disk", found.has_lost_disk},
            {"is_withdrawn", found.is_withdrawn}};
  }

  /// Returns the hash of this disk's file that names the seed.
  std::string hash(const trainer::saves::Seed& seed) {
    keeper_.catalog().hash({seed.name});
    for (const trainer::saves::Holding& each : keeper_.catalog().inventory().held)
      if (each.file.name == seed.name && each.root == seed.root) return each.file.hash;
    return "";
  }

  /// Returns the names that this disk needs, each with its target if it is a link.
  SavesJson find_wanted(const SavesJson& request) {
    keeper_.site().given = trainer::saves::native_path(request.at("given"));
    distribution_ = std::make_unique<trainer::saves::Distribution>(
        keeper_, request.get<trainer::saves::DistributionRequest>());
    SavesJson links = SavesJson::object();
    for (const auto& [name, each] : distribution_->wanted()) links[name] = each.file.link;
    return links;
  }

  SavesJson distribute(const std::set<std::string>& foreign, SavesProgress on_progress) {
    const std::vector<std::string> mirrored =
        distribution_->run(foreign, [&](std::int64_t done, std::int64_t total) {
          on_progress(done, total);
          return true;
        });
    return {{"mirrored", mirrored}, {"has_others", distribution_->has_others()}};
  }

  comm::Control control_;
  trainer::saves::Keeper keeper_;
  trainer::saves::Replicator replicator_{keeper_};
  std::unique_ptr<trainer::saves::Distribution> distribution_;
};

const char* kept_reply(std::string text) {
  thread_local std::string kept;
  kept = std::move(text);
  return kept.c_str();
}

}  // namespace
}  // namespace lockstep::api

/// Calls find_store(). A returned text is valid until the thread's next call.
extern "C" int lockstep_private_find_store(const char* base, const char* pattern, const char** store) {
  using namespace lockstep;
  return api::guarded([&] { *store = api::kept_reply(trainer::saves::find_store(base, pattern)); });
}

/// Collective over `keepers`. Opens this disk's store.
extern "C" int lockstep_private_open_saves(const lockstep_context* keepers, const char* store,
                                           const char* base, int rank, lockstep::api::ScriptSaves** saves) {
  using namespace lockstep;
  return api::guarded([&] {
    *saves = std::make_unique<api::ScriptSaves>(*keepers->world, trainer::saves::Site{store, base}, rank)
                 .release();
  });
}

/// Collective.
extern "C" int lockstep_private_close_saves(lockstep::api::ScriptSaves* saves) {
  return lockstep::api::guarded([&] { const std::unique_ptr<lockstep::api::ScriptSaves> closed(saves); });
}

/// `argument` and `reply` are JSON. Only the call "distribute" needs `on_progress`.
extern "C" int lockstep_private_ask_saves(lockstep::api::ScriptSaves* saves, const char* call,
                                          const char* argument, lockstep::api::SavesProgress on_progress,
                                          const char** reply) {
  using namespace lockstep;
  return api::guarded(
      [&] { *reply = api::kept_reply(saves->answer(call, parse_json(argument), on_progress).dump()); });
}

/// Ends a round of replication early, or allows hashing again. Any thread may call it.
extern "C" void lockstep_private_cancel_saves(lockstep::api::ScriptSaves* saves, int is_cancelled) {
  saves->keeper().catalog().cancel(is_cancelled != 0);
}

/// Removes the unfinished copies. Any thread may call it.
extern "C" void lockstep_private_discard_partials(lockstep::api::ScriptSaves* saves) {
  saves->keeper().site().discard_partials();
}

/// Opens this rank's step clock. It stays open until the process ends.
extern "C" int lockstep_private_open_clock(const char* store, std::int64_t launch, int rank,
                                           lockstep::trainer::saves::ClockWriter** clock) {
  using namespace lockstep;
  return api::guarded(
      [&] { *clock = std::make_unique<trainer::saves::ClockWriter>(store, launch, rank).release(); });
}

extern "C" void lockstep_private_tick(lockstep::trainer::saves::ClockWriter* clock, std::int64_t step,
                                      std::int64_t oldest) {
  clock->tick(step, oldest);
}
