// The advice that goes with a verdict, in the settings of the job's route.
#pragma once

#include <string>

#include "job/bottleneck/verdict.h"

namespace lockstep::trainer {

/// `wait_s` of each `step_s` are spent waiting for `workers`.
[[nodiscard]] std::string data_remedy(const JobFacts& facts, int workers, double wait_s, double step_s);
/// Compressors and gradient accumulation, each with its gain. `exposed_s` and `step_s` are per step.
[[nodiscard]] std::string communication_remedy(const JobFacts& facts, double exposed_s, double step_s);
/// Returns the explanation and the remedy for a setting that python/lockstep/_base/costly_settings.py
/// reports.
[[nodiscard]] std::string setting_advice(const JobFacts& facts, const std::string& setting);
/// Returns the remedy for slow code outside the model. `named` is set if the verdict lists the slow lines.
[[nodiscard]] std::string line_remedy(const JobFacts& facts, bool named);
[[nodiscard]] std::string threads_remedy(const JobFacts& facts, int threads);
/// `on_one_rank`: the other ranks only wait.
[[nodiscard]] std::string checkpoint_remedy(const JobFacts& facts, bool on_one_rank);
[[nodiscard]] std::string evaluation_remedy(const JobFacts& facts, bool on_one_rank);

}  // namespace lockstep::trainer
