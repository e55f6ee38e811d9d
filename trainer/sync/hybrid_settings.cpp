// The settings and traits of the `hybrid` rule.
#include <cstdlib>

#include <spdlog/fmt/fmt.h>

#include "core/system/path_text.h"
#include "trainer/sync/async/async_plan.h"
#include "trainer/sync/hybrid.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kHybridSettings[] = {
    {"groups", SettingType::integer, "2",
     "number of groups of consecutive ranks; must divide the number of ranks unless asynchronous; preset "
     "across_sites chooses it if it is not set",
     "[1,inf)"},
    {"staleness", SettingType::integer, "4",
     "maximum number of updates that the parameter servers apply between a group's read and its own update; "
     "0: apply the deltas of all groups as one update; if asynchronous, the default is 4 x groups",
     "[0,inf)"},
    {"rate", SettingType::real, "1", "learning rate of the parameter servers", "(0,inf)"},
    {"momentum", SettingType::real, "0", "Nesterov momentum of the parameter servers", "[0,1)"},
    {"asynchronous", SettingType::boolean, "false",
     "groups take data at their own pace, and the parameter servers apply updates as they arrive"},
    {"sizes", SettingType::integers, "[]",
     "if asynchronous: the number of ranks in each group, instead of sync.hybrid.groups", "[1,1000000]"},
    {"servers", SettingType::integer, "0",
     "if asynchronous: the last ranks of the job that are dedicated parameter servers; 0: a thread in each "
     "group",
     "[0,inf)"},
    {"momentum_correction", SettingType::boolean, "true",
     "if asynchronous: correct the momentum of the optimizer and of the servers for the number of groups"},
    {"replay", SettingType::text, "",
     "if asynchronous: a run directory or its arrivals.jsonl, whose order of updates is repeated exactly",
     kPath},
};

/// Ties go to the larger divisor.
int nearest_divisor(int number, std::int64_t wanted) {
  int best = 1;
  for (int divisor = 2; divisor <= number; ++divisor)
    if (number % divisor == 0 && std::abs(divisor - wanted) <= std::abs(best - wanted)) best = divisor;
  return best;
}

std::unique_ptr<Synchroniser> make_hybrid(const Options& options, const SyncContext& site) {
  return site.options.sync.traits.asynchronous ? make_asynchronous_hybrid(site)
                                               : make_synchronous_hybrid(options, site);
}

SyncTraits describe_hybrid(const SyncRequest& request) {
  const Options& options = request.settings;
  if (options.boolean("asynchronous")) return describe_asynchronous_hybrid(request);
  const int ranks = request.ranks;
  const std::int64_t asked = ranks == 1 ? 1 : options.integer("groups");
  const int groups = nearest_divisor(ranks, asked);
  SyncTraits traits;
  if (!options.integers("sizes").empty() || options.integer("servers") > 0 || !options.text("replay").empty())
    traits.conflicts.emplace_back(Fault::config,
                                  "sync.hybrid.sizes, servers and replay need asynchronous groups",
                                  "set sync.hybrid.asynchronous to true, or remove them");
  if (groups != asked) {
    const std::string what = fmt::format("{}: {} ranks cannot be split into {} equal groups",
                                         options.where("groups"), ranks, asked);
    if (request.resumed)
      traits.note = fmt::format("{}; resuming with {} group(s)", what, groups);
    else
      traits.misfit.emplace(
          Fault::config, what,
          "set sync.hybrid.groups to a divisor of the number of ranks, or sync.hybrid.asynchronous to true");
  }
  if (groups == 1 && owner_rule(options).neutral() && !traits.misfit) return traits;
  traits.payload = SyncTraits::Payload::parameters;
  traits.replica_ranks = ranks / groups;
  traits.capturable = false;
  traits.transfers = {{.route = SyncTransfer::Route::group_all_reduce},
                      {SyncTransfer::Route::cross_all_reduce, SyncTransfer::Content::loss, request.period},
                      {.content = SyncTransfer::Content::buffers, .period = request.period},
                      {SyncTransfer::Route::owners, SyncTransfer::Content::deltas, request.period}};
  return traits;
}

}  // namespace

OuterRule owner_rule(const Options& options) {
  return {static_cast<float>(options.real("rate")), static_cast<float>(options.real("momentum"))};
}

const SyncRegistry::Row kHybrid{
    "hybrid",
    "all-reduce within groups of ranks; sharded parameter servers apply the groups' deltas in turn",
    kHybridSettings,
    make_hybrid,
    nullptr,
    {.describe = describe_hybrid}};

}  // namespace lockstep::trainer
