#include "cli/loop_rule.h"

#include <nlohmann/json.hpp>
#include <string>

#include "launch/script/loop_settings.h"
#include "trainer/setup/schema.h"
#include "trainer/sync/registry.h"

namespace lockstep::cli {

Config default_loop_config() { return launch::loop_config(trainer::trainer_schema()); }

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
  launch::check_loop_rule(config);
  if (!traits.local()) return nullptr;
  const bool has_outer_optimizer = name != "local_sgd";
  return {{"name", name},
          {"period", period},
          {"groups", ranks / traits.replica_ranks},
          {"rate", has_outer_optimizer ? rule.real("rate") : 1},
          {"momentum", has_outer_optimizer ? rule.real("momentum") : 0},
          {"optimizer_state", has_outer_optimizer ? "keep" : rule.text("momentum")}};
}

}  // namespace lockstep::cli
