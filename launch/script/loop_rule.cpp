#include "launch/script/loop_rule.h"

#include <nlohmann/json.hpp>
#include <string>

#include "trainer/sync/registry.h"

namespace lockstep::launch {
namespace {

/// Throws if a request is `unsupported`. `alternative` says what works without Lockstep's loop.
void reject_if(bool unsupported, const std::string& request, const std::string& alternative) {
  if (!unsupported) return;
  throw Error(Fault::config, request + " does not apply to your own training loop",
              alternative + ", or use `lockstep train` with a model file: see docs/guides/pytorch.md");
}

}  // namespace

void check_loop_rule(const Config& config) {
  const std::string name = config.part_name("sync");
  const Options rule = config.part("sync");
  const std::string omit = "omit it";
  if (name == "diloco") {
    reject_if(rule.integer("fragments") != 1, "sync.diloco.fragments", omit);
    reject_if(rule.integer("delay") != 0, "sync.diloco.delay", omit);
    reject_if(rule.real("blend") != 0, "sync.diloco.blend", omit);
    reject_if(rule.real("residual_decay") != 1, "sync.diloco.residual_decay", omit);
  } else if (name == "hybrid") {
    reject_if(rule.boolean("asynchronous"), "sync.hybrid.asynchronous", omit);
    reject_if(rule.given("staleness") && rule.integer("staleness") != 0, "sync.hybrid.staleness above 0",
              omit);
  } else {
    reject_if(name != "bulk" && name != "local_sgd", "sync.name '" + name + "'",
              "choose local_sgd, diloco or hybrid");
  }
}

nlohmann::json loop_rule(const Config& config, int ranks, bool resumed) {
  const std::string name = config.part_name("sync");
  if (name == "bulk") {
    static_cast<void>(config.section("sync")
                          .used_if(false,
                                   "sync.name 'bulk' communicates in every step; a rule such as "
                                   "local_sgd has a period")
                          .integer("period"));
    return nullptr;
  }
  const std::int64_t period = trainer::period_of(name, config.section("sync").integer("period"));
  const Options rule = config.part("sync");
  const trainer::SyncTraits traits = trainer::synchronisers().row(name).traits.describe(
      {.settings = rule, .ranks = ranks, .period = period, .resumed = resumed});
  if (!traits.conflicts.empty()) throw Error(traits.conflicts.front());
  if (traits.misfit)
    throw Error(Fault::config, traits.misfit->what(),
                "set sync.hybrid.groups to a divisor of the number of ranks");
  check_loop_rule(config);
  if (!traits.local()) return nullptr;
  const bool has_outer_optimizer = name != "local_sgd";
  return {{"name", name},
          {"period", period},
          {"groups", ranks / traits.replica_ranks},
          {"rate", has_outer_optimizer ? rule.real("rate") : 1},
          {"momentum", has_outer_optimizer ? rule.real("momentum") : 0},
          {"optimizer_state", has_outer_optimizer ? "keep" : rule.text("momentum")}};
}

}  // namespace lockstep::launch
