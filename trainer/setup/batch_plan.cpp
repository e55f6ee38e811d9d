#include "trainer/setup/batch_plan.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <string>

namespace lockstep::trainer {

namespace {

/// Doubles hold every whole number up to here.
constexpr double kMostSteps = 9007199254740992.0;

std::string number(std::int64_t value) { return std::to_string(value); }

/// Samples per step over all ranks, from whichever of the two keys was given.
std::int64_t global_batch(const Options& batch, int ranks) {
  const std::int64_t global = batch.integer("global");
  const std::int64_t per_rank = batch.integer("per_rank");
  if (global == 0 && per_rank == 0) {
    throw Error(Fault::config, "neither batch.global nor batch.per_rank is set",
                "set batch.global to the number of samples per step over all ranks");
  }
  if (global != 0 && per_rank != 0 && global != per_rank * ranks) {
    throw Error(Fault::config,
                batch.where("global") + " is " + number(global) + " but " + batch.where("per_rank") +
                    " times " + number(ranks) + " ranks is " + number(per_rank * ranks),
                "set only one of the two");
  }
  return global != 0 ? global : per_rank * ranks;
}

std::int64_t microbatch_size(const Options& batch, const Options& train, std::int64_t global, int ranks) {
  const std::int64_t given = batch.integer("microbatch");
  if (given == 0 && train.boolean("reproducible")) {
    throw Error(
        Fault::config,
        "reproducible mode needs batch.microbatch, or the microbatch would change with the number of ranks",
        "set batch.microbatch to a divisor of the global batch, " + number(global));
  }
  if (given == 0 && global % ranks != 0) {
    throw Error(Fault::config,
                "a global batch of " + number(global) + " is not divisible by " + number(ranks) + " ranks",
                "choose a multiple of " + number(ranks) +
                    ", or set batch.microbatch so that ranks can take different numbers of microbatches");
  }
  const std::int64_t size = given != 0 ? given : global / ranks;
  if (size > 0 && global % size == 0) return size;
  throw Error(
      Fault::config,
      "a global batch of " + number(global) + " is not divisible into microbatches of " + number(size),
      "make batch.global a multiple of batch.microbatch");
}

void check_work_for_all(const BatchSize& size, int ranks) {
  const std::int64_t microbatches = size.global / size.microbatch;
  if (microbatches < ranks) {
    throw Error(
        Fault::config,
        number(ranks) + " ranks share " + number(microbatches) +
            " microbatches per step: some would have no work",
        "run at most " + number(microbatches) + " ranks, or lower batch.microbatch, or raise batch.global");
  }
}

void check_samples(const BatchPlan& plan, std::int64_t samples, data::Tail tail) {
  if (samples < plan.global && tail == data::Tail::drop) {
    throw Error(Fault::config,
                "the training split has " + number(samples) + " samples, fewer than a global batch of " +
                    number(plan.global),
                "lower batch.global (or run fewer ranks with batch.per_rank), or set data.tail to wrap");
  }
}

/// How many updates "steps" or "epochs" ask for.
std::int64_t steps_of_training(const Options& train, std::int64_t steps_per_epoch) {
  const std::int64_t steps = train.integer("steps");
  const double epochs = train.real("epochs");
  check_length(train);
  if (steps > 0) return steps;
  const double wanted = std::round(epochs * static_cast<double>(steps_per_epoch));
  if (wanted >= 1 && wanted <= kMostSteps) return static_cast<std::int64_t>(wanted);
  throw Error(Fault::config,
              fmt::format("{} is {}: at {} steps per epoch that is {}", train.where("epochs"), epochs,
                          steps_per_epoch, wanted < 1 ? "less than one step" : "too many steps"),
              "set train.epochs or train.steps to the intended training length");
}

}  // namespace

void check_length(const Options& train) {
  const std::int64_t steps = train.integer("steps");
  const double epochs = train.real("epochs");
  if ((steps > 0) == (epochs > 0)) {
    throw Error(
        Fault::config,
        fmt::format("{} is {} and {} is {}", train.where("steps"), steps, train.where("epochs"), epochs),
        steps > 0 ? "keep one of the two and set the other to 0, such as --set train.epochs=0"
                  : "set one of the two above zero");
  }
}

BatchSize batch_size(const Options& batch, const Options& train, int ranks) {
  const std::int64_t global = global_batch(batch, ranks);
  const BatchSize size{global, microbatch_size(batch, train, global, ranks)};
  check_work_for_all(size, ranks);
  return size;
}

std::optional<BatchSize> kept_batch_size(const Options& batch, const Options& train, int ranks,
                                         const ResumePoint& saved, const MicrobatchNeeds& needs) {
  const std::int64_t global = saved.size.global;
  const std::int64_t per_rank = batch.integer("per_rank"), given = batch.integer("microbatch");
  const bool derived = batch.integer("global") == 0 && per_rank > 0;
  const bool other_per_rank = per_rank > 0 && saved.per_rank > 0 && per_rank != saved.per_rank;
  const bool fixed = train.boolean("reproducible");
  if ((!derived && batch.integer("global") != global) || other_per_rank) return std::nullopt;
  if (given > 0 ? global % given != 0 : fixed) return std::nullopt;

  // The saved microbatch keeps memory use and batch-norm statistics as they were.
  std::int64_t wanted = per_rank > 0 ? per_rank : saved.size.microbatch;
  if (global % ranks == 0 && (per_rank == 0 || needs.equal_shares)) wanted = global;
  if (given > 0) wanted = given;
  const std::int64_t largest = global / std::max(ranks, needs.several ? 2 : 1);
  for (std::int64_t size = std::min(wanted, largest); size > 0 && (!fixed || size == given); --size)
    if (global % (needs.equal_shares ? size * ranks : size) == 0) return BatchSize{global, size};

  if (!derived) return std::nullopt;
  const std::int64_t unit = ranks * std::max<std::int64_t>(given, 1);
  const std::int64_t nearest = std::max<std::int64_t>((global + unit / 2) / unit, 1) * unit;
  return BatchSize{nearest, given > 0 ? given : nearest / ranks};
}

BatchPlan plan_batches(const BatchSize& size, const Options& train, std::int64_t samples, int rank, int ranks,
                       data::Tail tail, const EpochSteps& epoch) {
  BatchPlan plan{.global = size.global, .microbatch = size.microbatch};
  check_samples(plan, samples, tail);
  plan.shard = data::shard_of(rank, ranks, plan.global / plan.microbatch);
  plan.steps_per_epoch =
      epoch ? epoch(plan.shard, plan.microbatch) : data::steps_of(samples, plan.global, tail);
  plan.steps = steps_of_training(train, plan.steps_per_epoch);
  return plan;
}

}  // namespace lockstep::trainer
