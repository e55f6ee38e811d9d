#include "analysis/check/comparison.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cstdint>
#include <cstdlib>
#include <nlohmann/json.hpp>
#include <vector>

#include "core/config/config_text.h"
#include "core/system/launcher.h"
#include "trainer/external/torch_optimizer.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::check {
namespace {

constexpr std::int64_t kEpochSteps = 4;  // the longest shortened epoch; it has room for two evaluations
// Adam takes the place of Lockstep's optimizers. A large epsilon keeps it from amplifying rounding errors.
constexpr double kAdamRate = 1e-3, kAdamEpsilon = 1e-3;

/// Returns the overrides that replace the config's optimizer with Adam. If the real run uses the model file's
/// optimizer, they are marked as automatic, so that the file's optimizer and learning rate still apply.
std::vector<std::string> optimizer_settings(const Config& config) {
  const std::string automatic = std::string(" # ") + kAutomaticOrigin;
  const std::string origin = trainer::names_optimizer(config) ? "" : automatic;
  return {"optimizer.name=adamw" + origin,
          "optimizer.adamw.beta1=0.9" + origin,
          "optimizer.adamw.beta2=0.999" + origin,
          "optimizer.adamw.weight_decay=0" + origin,
          fmt::format("optimizer.adamw.epsilon={}{}", kAdamEpsilon, origin),
          fmt::format("rate.peak={}{}", kAdamRate, automatic)};
}

/// Returns the overrides that turn off all features that a plain PyTorch loop lacks.
const std::vector<std::string>& plain_settings() {
  static const std::vector<std::string> kSettings{
      "batch.per_rank=0", "batch.balance=false", "checkpoint.best=false", "checkpoint.every_steps=0",
      "compress.name=none", "data.tail=drop", "device.cuda.share=true", "device.cuda.tune=false",
      "eval.every_epochs=0", "model.torch.compile=false", "optimizer.decays=[]", "optimizer.rates=[]",
      "optimizer.shard=false", "rate.scaling=none", "rate.warmup_steps=0", "rate_shape.name=constant",
      "run.log_every=1", "run.time_limit=''", "sync.name=bulk", "train.ema=0", "train.epochs=0",
      "train.gradients=f32", "train.patience=0", "train.precision=f32", "train.reproducible=false",
      "train.until=[]", "transport.name=mpi",
      // Marked as automatic, this setting keeps the last partial evaluation batch.
      std::string("eval.microbatches=2 # ") + kAutomaticOrigin};
  return kSettings;
}

}  // namespace

ComparedRun plan_compared_run(const Config& config, int ranks, const Trial& trial,
                              const ComparisonOptions& options) {
  const trainer::BatchSize real = trainer::require_plan(config, {.ranks = ranks}).batch;
  const std::int64_t microbatches = real.global / real.microbatch;
  // Each rank gets a microbatch of the real size. It is halved if a small dataset would otherwise give fewer
  // than kEpochSteps steps per epoch.
  const bool halves = microbatches < options.ranks && trial.epoch_steps < 2 * kEpochSteps;
  const std::int64_t size =
      std::max<std::int64_t>(real.microbatch / (halves ? 2 : 1) / options.smaller_by, 1);
  const std::int64_t batch = size * options.ranks;
  const std::int64_t epoch_steps = std::clamp<std::int64_t>(
      std::min(trial.epoch_steps, trial.epoch_steps * real.global / batch), 1, kEpochSteps);
  const std::int64_t interval = trainer::evaluation_interval(config, trial.epoch_steps);
  const bool within_epochs = interval > 0 && interval < trial.epoch_steps;
  const std::int64_t every = within_epochs ? std::max<std::int64_t>(epoch_steps / 2, 1) : epoch_steps;

  std::vector<std::string> sizes{
      fmt::format("batch.global={}", batch), fmt::format("batch.microbatch={}", size),
      fmt::format("train.steps={}", trial.planned_steps), fmt::format("eval.every_steps={}", every)};
  // A model with its own dataset may not have this setting at all.
  if (config.section("data").text("sharding") != "global") sizes.emplace_back("data.sharding=global");
  const Config compared = config.with(plain_settings()).with(optimizer_settings(config)).with(sizes);
  const nlohmann::json recorder{
      {"directory", options.directory},
      {"epoch_steps", epoch_steps},
      {"batch", batch},
      {"divisor", static_cast<double>(microbatches * options.smaller_by) / options.ranks},
      {"every", every},
      {"adam", {{"lr", kAdamRate}, {"eps", kAdamEpsilon}}}};
  return {.config = trainer::stored_config_text(compared), .recorder = recorder.dump()};
}

void leave_allocation() {
  unset_variables("SLURM_");
  ::unsetenv("LOCKSTEP_STOP_FILE");
}

}  // namespace lockstep::check
