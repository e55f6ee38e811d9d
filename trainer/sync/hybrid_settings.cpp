// The settings and traits of the `hybrid` rule.
#include <cstdlib>

#include <spdlog/fmt/fmt.h>

#include "trainer/sync/hybrid.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kHybridSettings[] = {
    {"groups", SettingType::integer, "2", "number of equally sized groups of consecutive ranks", "[1,inf)"},
    {"staleness", SettingType::integer, "4",
     "maximum number of updates that the parameter servers apply between a group's read and its own update; "
     "0: apply the deltas of all groups as one update",
     "[0,inf)"},
    {"rate", SettingType::real, "1", "learning rate of the parameter servers", "(0,inf)"},
    {"momentum", SettingType::real, "0", "Nesterov momentum of the parameter servers", "[0,1)"},
};

/// Of two that are as near, the larger.
int nearest_divisor(int number, std::int64_t wanted) {
  int best = 1;
  for (int divisor = 2; divisor <= number; ++divisor)
    if (number % divisor == 0 && std::abs(divisor - wanted) <= std::abs(best - wanted)) best = divisor;
  return best;
}

SyncTraits describe_hybrid(const SyncRequest& request) {
  const Options& options = request.settings;
  const int ranks = request.ranks;
  const std::int64_t asked = ranks == 1 ? 1 : options.integer("groups");
  const int groups = nearest_divisor(ranks, asked);
  SyncTraits traits;
  if (groups != asked) {
    const std::string what = fmt::format("{}: {} ranks cannot be split into {} equal groups",
                                         options.where("groups"), ranks, asked);
    if (request.resumed)
      traits.note = fmt::format("{}; resuming with {} group(s)", what, groups);
    else
      traits.misfit.emplace(Fault::config, what,
                            "set sync.hybrid.groups to a divisor of the number of ranks");
  }
  if (groups == 1 && owner_rule(options).neutral() && !traits.misfit) return traits;
  traits.payload = SyncTraits::Payload::parameters;
  traits.replica_ranks = ranks / groups;
  traits.capturable = false;
  traits.rhythm.reset();
  traits.bytes = [=, period = request.period](const WireCosts& wire, std::int64_t step) {
    return wire.group_step(ranks / groups) +
           ((step + 1) % period == 0 ? bytes_across(wire, groups, ranks / groups, step) : 0);
  };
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
    make_synchronous_hybrid,
    nullptr,
    {.describe = describe_hybrid}};

}  // namespace lockstep::trainer
