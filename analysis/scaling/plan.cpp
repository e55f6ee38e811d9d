#include "analysis/scaling/plan.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <set>

#include "analysis/scaling/script_study.h"
#include "core/error.h"

namespace lockstep::scaling {

namespace {

/// Where the study holds this point; it is added when it does not.
std::size_t position_of(const Point& point, Study& study) {
  const auto found =
      std::ranges::find_if(study.points, [&](const Point& each) { return each.same_as(point); });
  const auto position = static_cast<std::size_t>(found - study.points.begin());
  if (found == study.points.end()) study.points.push_back(point);
  return position;
}

}  // namespace

std::vector<std::string> compute_settings(std::vector<std::string> settings) {
  std::erase_if(settings, [](const std::string& setting) {
    const std::string section = setting.substr(0, setting.find_first_of(".="));
    return section == "allreduce" || section == "compress" || section == "exchange" || section == "sync" ||
           section == "transport" || section == "preset" || section == "fsdp" ||
           setting.starts_with("debug.link=") || setting.starts_with("debug.ranks_per_node=");
  });
  return settings;
}

std::vector<std::size_t> wanted_points(const Study& study) {
  std::set<std::size_t> points;
  for (const Curve& curve : study.curves) points.insert(curve.points.begin(), curve.points.end());
  return {points.begin(), points.end()};
}

Study plan_study(const Wanted& wanted) {
  Study study;
  for (const Mode mode : wanted.modes) {
    for (const auto& settings :
         wanted.settings.empty() ? std::vector<std::vector<std::string>>(1) : wanted.settings) {
      Curve curve{.mode = mode, .settings = settings};
      for (const int ranks : wanted.ranks) {
        const std::int64_t batch =
            mode == Mode::strong
                ? wanted.batch
                : wanted.batch / wanted.workers(wanted.ranks.front()) * wanted.workers(ranks);
        Point point{.ranks = ranks, .batch = batch, .settings = settings};
        std::erase_if(point.settings, [&](const std::string& each) {
          return ranks == 1 && compute_settings({each}).empty() && !is_argument(wanted.command, each);
        });
        curve.points.push_back(position_of(point, study));
      }
      study.curves.push_back(curve);
    }
  }
  return study;
}

void take_launches(const Study& before, Study& study) {
  for (const Point& old : before.points) {
    const auto same =
        std::ranges::find_if(study.points, [&](const Point& each) { return each.same_as(old); });
    if (same == study.points.end()) {
      study.points.push_back(old);
      continue;
    }
    if (!same->compressor_hash.empty() && same->compressor_hash != old.compressor_hash) continue;  // edited
    const Synchronisation planned = same->sync;
    *same = old;
    if (!planned.rule.empty()) same->sync = planned;
  }
}

std::vector<std::string> timing_settings(const Config& recipe, int steps) {
  const Options rate = recipe.section("rate");
  const std::int64_t warmup = rate.integer("warmup_steps");
  std::vector<std::string> settings = {"train.epochs=0",
                                       "train.patience=0",
                                       "train.until=[]",
                                       fmt::format("train.steps={}", steps + kTracedSteps),
                                       "run.log_every=1",
                                       "run.noise_scale=false",
                                       fmt::format("run.trace_steps={}", kTracedSteps),
                                       fmt::format("run.trace_from={}", steps),
                                       "eval.every_steps=0",
                                       "eval.every_epochs=0",
                                       "eval.microbatches=1",
                                       "checkpoint.every_steps=0",
                                       "checkpoint.every_minutes=0",
                                       "checkpoint.best=false",
                                       "compress.exact_steps=0",
                                       "compress.sample_every=0",
                                       "compress.dgc.warmup_steps=0",
                                       "sync.delayed.warmup_steps=0",
                                       "sync.bounded_staleness.warmup_steps=0",
                                       "rate_shape.name=constant"};
  if (warmup > steps) {
    settings.push_back(fmt::format("rate.warmup_steps={}", steps));
    settings.push_back(
        fmt::format("rate.peak={:.9g}", rate.real("peak") * steps / static_cast<double>(warmup)));
  }
  return settings;
}

void check_period(const Config& config, std::int64_t period, int steps) {
  const std::string rule = config.part_name("sync");
  if (period == 1 || 2 * period <= steps) return;
  throw Error(
      Fault::config,
      fmt::format("sync.name '{}' synchronises every {} steps, but each launch measures only {} steps", rule,
                  period, steps),
      fmt::format("use --steps {} to cover two synchronisations, or reduce sync.period", 2 * period));
}

std::vector<std::string> training_settings(const Point& point) {
  std::vector<std::string> settings = point.settings;
  settings.emplace_back("batch.per_rank=0");
  settings.push_back(fmt::format("batch.global={}", point.batch));
  return settings;
}

int timed_steps(const Point& point, int steps) {
  const auto needed = static_cast<int>(std::max(2 * point.sync.interval, point.sync.cycle + kWarmUpSteps));
  return point.ranks == 1 ? steps : std::max(steps, needed);
}

std::vector<std::string> point_settings(const Config& config, const Point& point) {
  std::vector<std::string> settings = training_settings(point);
  if (point.ranks == 1) return settings;
  const int steps = static_cast<int>(config.section("train").integer("steps"));
  if (const int timed = timed_steps(point, steps - kTracedSteps); timed > steps - kTracedSteps) {
    settings.push_back(fmt::format("train.steps={}", timed + kTracedSteps));
    settings.push_back(fmt::format("run.trace_from={}", timed));
  }
  if (point.sync.rule != "bulk") return settings;
  settings.push_back(fmt::format("train.steps={}", steps + kComparedSteps));
  settings.push_back(fmt::format("debug.unsent_from={}", steps));
  return settings;
}

}  // namespace lockstep::scaling
