#include "trainer/setup/convergence.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <string_view>

namespace lockstep::trainer {

namespace {

struct SlowRule {
  std::string_view name;
  std::int64_t period;  ///< the shortest that was measured to fall behind
  std::string_view remedy;
};

constexpr std::string_view kForStaleGradients =
    "set sync.name=delayed with its default settings, or lower rate.peak, because stale gradients are less "
    "stable with momentum or Adam";
constexpr std::string_view kForAveraging = "set preset=slow_network or preset=across_sites instead";

constexpr std::array kSlowRules{
    SlowRule{"delayed", 0, kForStaleGradients},
    SlowRule{"bounded_staleness", 0, kForStaleGradients},
    SlowRule{"local_sgd", 8, kForAveraging},
    SlowRule{"slowmo", 12, kForAveraging},
    SlowRule{"gossip", 1, kForAveraging},
    SlowRule{"easgd", 10, kForAveraging},
    SlowRule{"diloco", 4, "lower sync.period, or set preset=across_sites instead"},
    SlowRule{"hybrid", 1, "set preset=across_sites instead, whose updates are not stale"},
};

/// Of the forms of `hybrid`, only the synchronous one with stale updates fell behind.
bool keeps_up(const SyncOptions& sync) {
  return sync.traits.bulk() || (sync.traits.predicts && sync.traits.delay == 1) ||
         (sync.name == "hybrid" && (sync.traits.asynchronous || sync.settings.integer("staleness") == 0));
}

}  // namespace

std::string convergence_warning(const SyncOptions& sync) {
  const auto* const rule = std::ranges::find(kSlowRules, sync.name, &SlowRule::name);
  if (rule == kSlowRules.end() || keeps_up(sync) || sync.period < rule->period) return "";
  return fmt::format(
      "warning: with sync.name '{}', a small language model with AdamW ended more than 0.05 nats behind "
      "'bulk' (docs/benchmarks/communication.md#synchronisation-rules). If this run learns too slowly, {}",
      sync.name, rule->remedy);
}

std::string lossy_preset_note(const Config& config) {
  const Config own = config.untracked();
  const std::string preset = own.part_name("preset");
  if (preset == "none" || (own.part_name("compress") == "none" && own.part_name("sync") == "bulk")) return "";
  return "preset " + preset + " can cost accuracy, which `lockstep scale --choose` measures";
}

}  // namespace lockstep::trainer
