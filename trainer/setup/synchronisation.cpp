#include "trainer/setup/synchronisation.h"

#include <algorithm>
#include <numeric>
#include <string>

#include "core/config/config_text.h"
#include "core/config/setting_value.h"
#include "core/config/yaml_text.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "trainer/setup/parts.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {
namespace {

constexpr const char* kGroupsKey = "sync.hybrid.groups";

bool has_site_groups(const Config& config) {
  const Config asked = config.untracked();
  return asked.part_name("sync") == "hybrid" && asked.part_name("preset") == "across_sites" &&
         !asked.part("sync").boolean("asynchronous");
}

Config with_groups(const Config& config, int groups) {
  return config.with({std::string(kGroupsKey) + "=" + std::to_string(groups) + " # " + kAutomaticOrigin});
}

/// The settings of the rule. If the default of two sites does not divide the ranks, the next number does.
Options rule_settings(const Config& config, int ranks) {
  const Options settings = config.part("sync");
  if (ranks == 1 || ranks % 2 == 0 || !has_site_groups(config) || settings.given("groups")) return settings;
  int groups = 3;
  while (ranks % groups != 0) ++groups;
  return with_groups(config, groups).part("sync");
}

}  // namespace

SyncOptions sync_options(const Config& config, int ranks, bool resumed) {
  SyncOptions sync{.name = config.part_name("sync"), .settings = rule_settings(config, ranks)};
  const Options common = config.section("sync").used_if(
      synchronisers().row(sync.name).traits.is_periodic,
      "sync.name '" + sync.name + "' communicates in every step; a rule such as local_sgd has a period");
  sync.period = period_of(sync.name, common.integer("period"));
  const SlotLayout no_slots;
  const auto optimizer =
      optimizers().create(config.part_name("optimizer"), config.part("optimizer"), no_slots, Device{});
  optimizer->allocate_state({});
  sync.optimizer_momentum = optimizer->momentum();
  sync.deadline_s = config.section("run").real("deadline_s");
  sync.traits = synchronisers().row(sync.name).traits.describe(
      {sync.settings, ranks, sync.period, static_cast<int>(optimizer->state_buffers().size()), resumed});
  return sync;
}

Config with_site_groups(const Config& config, const std::string& resumed, comm::Control& control) {
  const comm::Topology hosts = control.collectives().topology();
  if (hosts.nodes() == 1 || !has_site_groups(config) || set_by_user(config, kGroupsKey)) return config;
  // A run that began with the default keeps it, because other groups would restart its replicas.
  const std::string stored = control.broadcast(
      control.rank() == 0 && !resumed.empty() ? read_small_file(resumed + "/" + kConfigFile) : "");
  for (const YamlLeaf& leaf : stored.empty() ? std::vector<YamlLeaf>() : yaml_leaves(stored, kConfigFile))
    if (leaf.path == kGroupsKey && leaf.comment == kDefaultOrigin) return config;
  int members = hosts.ranks();
  for (int rank = 1; rank < hosts.ranks(); ++rank)
    if (hosts.node_of(rank) != hosts.node_of(rank - 1)) members = std::gcd(members, rank);
  return with_groups(config, hosts.ranks() / members);
}

void fit_buckets(StepOptions& options, const SlotLayout& trainable) {
  comm::ExchangeOptions& exchange = options.exchange;
  const std::int64_t wanted =
      std::min<std::int64_t>(options.sync.traits.fragments, std::ssize(trainable.slots()));
  while (std::ssize(comm::split_into_buckets(trainable, exchange.bucket_bytes, exchange.first_bucket_bytes)) <
         wanted) {
    exchange.bucket_bytes = (exchange.bucket_bytes + 1) / 2;
    exchange.first_bucket_bytes = std::min(exchange.first_bucket_bytes, exchange.bucket_bytes);
  }
}

std::string warmup_text(const SyncOptions& sync, std::int64_t steps) {
  const std::int64_t warmup = sync.traits.warmup_steps;
  if (warmup < steps) return "";
  return sync.settings.where("warmup_steps") + " is " + std::to_string(warmup) + ", but training has only " +
         std::to_string(steps) + " steps: the whole run is synchronous, as with sync.name 'bulk'";
}

std::string period_text(const SyncOptions& sync, std::int64_t steps) {
  const std::int64_t period = sync.interval();
  if (period <= steps || sync.traits.asynchronous) return "";
  return "sync.period synchronises replicas every " + std::to_string(period) +
         " steps, but training has only " + std::to_string(steps) +
         ": no parameters are exchanged until training ends";
}

}  // namespace lockstep::trainer
