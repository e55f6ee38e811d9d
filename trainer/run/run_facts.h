// What a run is, for its header and summary.
#pragma once

#include "comm/transport.h"
#include "core/config/options.h"
#include "data/source.h"
#include "trainer/report/run_log.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

/// Everything that follows from config, world and data; parameters, buckets and first step are the caller's.
[[nodiscard]] RunFacts facts_of(const Config& config, const comm::World& world, const BatchPlan& plan,
                                const data::SourceSpec& samples, Device device);

}  // namespace lockstep::trainer
