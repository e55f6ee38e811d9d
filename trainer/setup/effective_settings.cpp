#include "trainer/setup/effective_settings.h"

#include <algorithm>

#include "core/system/launcher.h"
#include "job/settings/network.h"
#include "trainer/setup/evaluation_settings.h"

namespace lockstep::trainer {

std::vector<UnusedSetting> unused_in_training(const Config& config) {
  const Config of_job = config.used_if(environment_variable("SLURM_JOB_ID") != nullptr,
                                       "it applies only to jobs that `lockstep slurm` submits");
  // These are read only at their event: NaN, a save, or the end of an evaluation.
  std::vector<std::string> later{"train.on_nonfinite", "train.max_skips", "checkpoint.keep"};
  if (evaluates(config))
    later.insert(later.end(), {config.part("rate_shape").path() + ".", config.part("metric").path() + "."});
  for (const UnusedSetting& each : config.unused()) {
    if (each.key.starts_with("slurm.")) of_job.mark_used(each.key);
    if (std::ranges::any_of(later, [&](const std::string& start) { return each.key.starts_with(start); }))
      config.mark_used(each.key);
  }
  return config.unused();
}

Error idle_sweep_error(const std::string& key, const std::string& why) {
  return {Fault::config,
          "the sweep over " + key + " would compare equal runs, because it has no effect in any of them" +
              (why.empty() ? "" : ": " + why),
          "remove it from the sweep, or also set what it depends on"};
}

void require_effect(const std::vector<Config>& variants, const std::vector<std::string>& swept) {
  // The default algorithm depends on the placement. Only that for CPUs on one node has settings.
  for (const Config& variant : variants) static_cast<void>(make_schedule(variant, Device{}, true));
  for (const std::string& assignment : swept) {
    const std::string key = assignment.substr(0, assignment.find('='));
    std::string why;
    const auto ignores_key = [&](const Config& variant) {
      const std::vector<UnusedSetting> unused = variant.unused();
      const auto found = std::ranges::find(unused, key, &UnusedSetting::key);
      if (found == unused.end() || !found->is_certain) return false;
      why = found->reason;
      return true;
    };
    if (!variants.empty() && std::ranges::all_of(variants, ignores_key)) throw idle_sweep_error(key, why);
  }
}

}  // namespace lockstep::trainer
