// What a run is, for its header and summary.
#pragma once

#include <map>
#include <string>

#include "comm/transport.h"
#include "core/config/options.h"
#include "data/source.h"
#include "trainer/report/run_log.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

/// Everything that follows from config, world and data; parameters, buckets and first step are the caller's.
[[nodiscard]] RunFacts facts_of(const Config& config, const comm::World& world, const BatchPlan& plan,
                                const data::SourceSpec& samples, Device device);

/// Fills in RunFacts::recipe and RunFacts::evaluation. `own` is Workload::recipe(), and `criterion` is
/// CriterionPlan::text, or empty if the run does not evaluate.
void describe_recipe(const Config& config, std::map<std::string, std::string> own,
                     const std::string& criterion, RunFacts& facts);

}  // namespace lockstep::trainer
