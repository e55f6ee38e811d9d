// What training on shards (data/hosts.h) needs from the rest of a run, wherever the samples come from.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "data/hosts.h"
#include "trainer/setup/run_plan.h"

namespace lockstep::trainer {

/// `lockstep scale` sets it for its launches if they differ in their number of ranks.
inline constexpr const char* kStudyVariable = "LOCKSTEP_STUDY_VARIES_RANKS";

/// The ranks of each host, in the order of their first ranks. Ranks with equal `keys` form a host.
[[nodiscard]] std::vector<std::vector<int>> ranks_by_host(const std::vector<std::int64_t>& keys);

/// This rank's place among the hosts that have these `ranks`. `control` must outlive the result, which
/// communicates only within run_on_hosts().
[[nodiscard]] data::Hosts hosts_of(const std::vector<std::vector<int>>& ranks, comm::Control& control);

/// Collective. Runs `work`, which may communicate only through results of hosts_of(). All ranks throw the
/// first error of any.
void run_on_hosts(comm::Control& control, const std::function<void()>& work);

/// Throws Fault::data if this launch belongs to a study whose other launches would have other shards.
void reject_shards_in_study();

/// Throws Fault::config if the plan cannot train on the shards of `data`.
void check_shards(const Config& config, const RunPlan& plan, const data::SourceSpec& data);

/// The error for batch norm on shards that `differ` in kind, if `sync` cannot synchronise its statistics.
/// `key` is the model's setting for that.
[[nodiscard]] std::optional<Error> norm_conflict(const SyncOptions& sync, const std::string& differ,
                                                 const std::string& key);

/// Collective. Adapts the options of a step to the shards of `data`, if it has any. Returns notes for the
/// log.
[[nodiscard]] std::vector<std::string> adapt_to_shards(const data::SourceSpec& data, const BatchPlan& plan,
                                                       comm::Control& control, StepOptions& step);

}  // namespace lockstep::trainer
