#include "trainer/sync/async/async_plan.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <numeric>

#include <spdlog/fmt/fmt.h>

#include "comm/collective_plans.h"
#include "core/system/path_text.h"
#include "data/sampler.h"
#include "trainer/sync/async/arrival_log.h"
#include "trainer/sync/delta_channel.h"
#include "trainer/sync/hybrid.h"
#include "trainer/sync/wire_costs.h"

namespace lockstep::trainer {

namespace {

/// The default bound lets one group be about this many times as slow as the others.
constexpr std::int64_t kStalenessPerGroup = 4;

/// A resumed run continues with the nearest settings that fit its ranks.
void report_misfit(SyncTraits& traits, const SyncRequest& request, const char* key, const std::string& what,
                   const std::string& hint) {
  const std::string text = request.settings.where(key) + ": " + what;
  if (request.resumed || request.ranks == 1)
    traits.note = text + "; using the nearest value that fits";
  else if (!traits.misfit)
    traits.misfit.emplace(Fault::config, text, hint);
}

/// A run with one group is synchronous, and so leaves no log in its directory.
bool needs_replay(const std::string& path) {
  std::error_code unknown;
  return !path.empty() && (!std::filesystem::is_directory(path, unknown) ||
                           std::filesystem::exists(arrival_log_path(path), unknown));
}

void assign_ranks(SyncTraits& traits, const SyncRequest& request) {
  const Options& options = request.settings;
  traits.server_ranks =
      static_cast<int>(std::min<std::int64_t>(options.integer("servers"), request.ranks - 1));
  const int workers = request.ranks - traits.server_ranks;
  if (traits.server_ranks < options.integer("servers"))
    report_misfit(traits, request, "servers",
                  fmt::format("none of the {} rank(s) would train", request.ranks),
                  "use fewer servers or more ranks");
  std::vector<std::int64_t> sizes = options.integers("sizes");
  const std::int64_t wanted = sizes.empty() ? options.integer("groups") : std::ssize(sizes);
  if (std::reduce(sizes.begin(), sizes.end()) != workers) {
    if (!sizes.empty() || wanted > workers)
      report_misfit(traits, request, sizes.empty() ? "groups" : "sizes",
                    fmt::format("{} training rank(s) cannot form these {} group(s)", workers, wanted),
                    "every rank except the sync.hybrid.servers must be in one group");
    const auto groups = static_cast<int>(std::min<std::int64_t>(wanted, workers));
    sizes.clear();
    for (int group = 0; group < groups; ++group)
      sizes.push_back(data::shard_of(group, groups, workers).count);
  }
  int end = 0;
  for (const std::int64_t size : sizes) traits.replica_ends.push_back(end += static_cast<int>(size));
  traits.replica_ranks = static_cast<int>(std::ranges::max(sizes));
}

/// Without dedicated ranks, each leader hosts a server. A dedicated rank serves even if it gets no tensor,
/// because it must follow the groups to the barrier.
std::vector<AsyncPlan::Server> place_servers(const SyncTraits& traits, const SlotLayout& layout) {
  const std::vector<int>& ends = traits.replica_ends;
  const bool dedicated = traits.server_ranks > 0;
  const std::vector<StateRange> ranges =
      cut_parts(layout, dedicated ? traits.server_ranks : static_cast<int>(ends.size()));
  std::vector<AsyncPlan::Server> servers;
  for (std::size_t i = 0; i < ranges.size(); ++i)
    if (dedicated || ranges[i].count > 0)
      servers.push_back({dedicated ? ends.back() + static_cast<int>(i)
                         : i == 0  ? 0
                                   : ends[i - 1],
                         ranges[i]});
  return servers;
}

}  // namespace

std::int64_t server_bytes(const SyncTraits& traits, const WireCosts& wire, std::int64_t step) {
  std::int64_t bytes =
      comm::broadcast_plan(0, traits.replica_ends.front(), 0, wire.parameters()).cost().elements;
  for (const AsyncPlan::Server& server : place_servers(traits, wire.layout()))
    bytes += message_bytes(wire, layout_of(server.range, wire.layout()), step) *
             (server.rank == 0 ? std::ssize(traits.replica_ends) - 1 : 1);
  return bytes;
}

SyncTraits describe_asynchronous_hybrid(const SyncRequest& request) {
  const Options& options = request.settings;
  SyncTraits traits{
      .payload = SyncTraits::Payload::parameters,
      .asynchronous = true,
      .capturable = false,
      .transfers = {{.route = SyncTransfer::Route::group_all_reduce},
                    {SyncTransfer::Route::servers, SyncTransfer::Content::deltas, request.period}}};
  assign_ranks(traits, request);
  const std::int64_t groups = std::ssize(traits.replica_ends);
  if (options.given("staleness") && options.integer("staleness") < groups - 1)
    report_misfit(traits, request, "staleness",
                  fmt::format("{} groups that compute at the same time have a staleness of at least {}",
                              groups, groups - 1),
                  "raise or remove it, or set sync.hybrid.asynchronous to false");
  if (groups == 1 && traits.server_ranks == 0 && owner_rule(options).neutral() && !traits.misfit &&
      !needs_replay(expand_path(options.text("replay"))))
    return {.note = traits.note};
  return traits;
}

AsyncPlan plan_asynchronous(const StepOptions& options, const SlotLayout& layout) {
  const Options& settings = options.sync.settings;
  const std::vector<int>& ends = options.sync.traits.replica_ends;
  const std::int64_t groups = std::ssize(ends);
  AsyncPlan plan{.groups = {},
                 .servers = place_servers(options.sync.traits, layout),
                 .per_step = options.global_microbatches,
                 .period = options.sync.period,
                 .staleness = settings.given("staleness")
                                  ? std::max(settings.integer("staleness"), groups - 1)
                                  : kStalenessPerGroup * groups,
                 .outer = owner_rule(settings),
                 .compression = options.exchange.compression,
                 .deadline_s = options.sync.deadline_s};
  int rank = 0;
  for (const int end : ends) {
    plan.groups.push_back({rank, 0});
    for (; rank < end; ++rank)
      plan.groups.back().microbatches += data::shard_of(rank, ends.back(), plan.per_step).count;
  }
  if (!settings.boolean("momentum_correction")) return plan;

  // Asynchrony acts as a momentum of 1 - 1 / groups: Mitliagkas et al., "Asynchrony begets Momentum", 2016.
  const auto count = static_cast<float>(groups);
  const comm::Momentum& inner = options.sync.optimizer_momentum;
  if (!inner.nesterov)
    plan.look_ahead = (1 - 1 / count) * std::pow(inner.share, static_cast<float>(plan.period));
  // The servers' total step per delta, rate / (1 - momentum), stays the same.
  const float damping = std::min(1.0F, count * (1 - plan.outer.momentum));
  plan.outer = {plan.outer.rate * damping / (1 - plan.outer.momentum), 1 - damping};
  return plan;
}

}  // namespace lockstep::trainer
