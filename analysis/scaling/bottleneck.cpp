#include "analysis/scaling/bottleneck.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <optional>

#include "analysis/scaling/tables.h"
#include "job/bottleneck/rule.h"

namespace lockstep::scaling {

namespace {

/// Of two ranks one is always the last: to be the slow one takes more than half of the steps.
constexpr double kMostly = 0.75;

double samples_a_rank(const Row& row) { return static_cast<double>(row.point->batch) / row.point->ranks; }

double work_ms(const Row& row) { return row.traced_ms - row.waits.all(); }

/// "12.3 ms of a step of 60 ms (21 %)".
std::string part_text(const Row& row, double ms) {
  return fmt::format("{:.3g} ms of a {:.3g} ms step ({:.0f} %)", ms, row.traced_ms, 100 * ms / row.traced_ms);
}

/// What the last rank waits for its samples.
double late_samples_ms(const Row& row) { return row.waits.samples + row.waits.uneven_samples; }

/// Whether the reference already does little but wait for samples. Loaders read ahead, so of two that are
/// slow alike only one seems late: the other fills its queue while it waits for that.
bool starved(const Row& first) { return late_samples_ms(first) > first.traced_ms / 2; }

std::string slow_loader(const Row& row) {
  return fmt::format(
      "slow data loading. Ranks wait for data for {}. {}", part_text(row, late_samples_ms(row)),
      row.of_script ? "Try more DataLoader workers (num_workers), or a copy on each node's local disk."
                    : "Try more loader threads (data.threads=4), a larger data.cache_mb, or a copy on each "
                      "node's local disk (data.stage_in).");
}

std::string uneven_samples(const Row& row) {
  const std::vector<RankWork> ranks = ranks_of(*row.point);
  const auto late = std::ranges::max_element(ranks, {}, &RankWork::samples_ms);
  return fmt::format(
      "uneven data loading. Some samples take longer to load than others, and all ranks wait for the rank "
      "that loads them: {}. Rank {} waits longest for data, {:.3g} ms per step. Store all samples in the "
      "same format, or reshuffle them across ranks each epoch ({}).",
      part_text(row, row.waits.uneven_samples), late - ranks.begin(), late->samples_ms,
      row.of_script ? "DistributedSampler.set_epoch()" : "data.sharding=global");
}

/// Whether ranks had to share cores with other programs.
bool crowded(const Row& row) {
  return row.other_cores > kFewCores && row.point->ranks > row.idle_cores + kFewCores;
}

std::string other_programs(const Row& row, const std::string& cost) {
  return fmt::format(
      "other programs. They kept {:.1f} cores of the machine busy, leaving {:.1f} for {}. {}. Measure again "
      "when they have finished.",
      row.other_cores, row.idle_cores, ranks_text(row.point->ranks), cost);
}

/// What the quickest rank waits for the last one.
double lateness_ms(const Row& row) { return row.waits.uneven_work + work_ms(row) - row.least_work_ms; }

std::string slow_rank(const Row& row) {
  const std::vector<RankWork> ranks = ranks_of(*row.point);
  const auto late = std::ranges::max_element(ranks, {}, &RankWork::last);
  const std::string cost = part_text(row, lateness_ms(row));
  if (late->last >= kMostly)
    return fmt::format(
        "a straggler. Rank {} is the slowest in {:.0f} % of the steps, and the others wait for it for up to "
        "{}. Check its node with `lockstep doctor`, or give it fewer samples{}.",
        late - ranks.begin(), 100 * late->last, cost, row.of_script ? "" : " with batch.balance=true");
  const std::string late_in_turn =
      "The slowest rank changes between steps, and the others wait for up to " + cost;
  if (crowded(row)) return other_programs(row, late_in_turn);
  return "compute time that varies from step to step. " + late_in_turn +
         ". Look for other programs on the cores of some ranks.";
}

std::string small_batch(const Row& row, double cost) {
  return fmt::format(
      "the batch is too small. {} rank computes for {:.3g} ms per step and spends "
      "{:.3g} ms on fixed overhead (message latency, barriers and the optimizer step). Try a larger "
      "{}, and scale the learning rate to match.",
      row.point->batch_is_known ? fmt::format("With {:g} samples, each", samples_a_rank(row)) : "Each",
      work_ms(row), cost, row.of_script ? "batch" : "batch.global");
}

std::string slow_sums(const Row& row) {
  std::string text = "slow communication. The all-reduce wait is " + part_text(row, row.waits.communication);
  if (row.exposed_ms.low > 0)
    text += ". Steps that send no gradients are " + estimate_text(row.exposed_ms) +
            " ms shorter; that differs from the wait because they still synchronise, and because overlapped "
            "communication slows computation";
  const double wire = row.point->launches.front().wire_bytes;
  if (wire > 0) text += fmt::format(". A rank sends {:.3g} MB per step", wire / 1e6);
  if (row.point->sync.compressor != "none")
    return text + ". The wait includes the compressor's own time. Try larger batches or another compressor.";
  if (row.of_script)
    return text +
           ". Measure the network with `lockstep doctor`. Try larger batches, gradient accumulation under "
           "no_sync(), gradient compression (--sweep compress.name=none,bf16,int8) or less frequent "
           "synchronisation (--sweep sync.name=bulk,local_sgd). The last two can slow convergence.";
  return text +
         ". Measure the network with `lockstep doctor`. Try larger batches, other all-reduce algorithms "
         "(--sweep allreduce.name=ring,halving_doubling), gradient compression (compress.name=int8) or less "
         "frequent synchronisation (sync.name=local_sgd). The last two can slow convergence, so compare "
         "them with a target (train.until).";
}

/// One rank sends nothing: what it waits for are its own threads.
std::string few_cores(const Row& row) {
  const std::string cost = "A single rank does not communicate, but it waits for its own threads for " +
                           part_text(row, row.waits.communication);
  if (crowded(row)) return other_programs(row, cost);
  return "too few cores for the threads. " + cost + ". Give each rank another core.";
}

std::string slow_work(const Row& first, const Row& row) {
  const std::string cost = fmt::format(
      "Each rank takes {:.3g} ms longer to compute its samples than on {} (+{:.0f} %)", row.extra_work_ms,
      ranks_text(first.point->ranks), 100 * row.extra_work_ms / (work_ms(row) - row.extra_work_ms));
  if (crowded(row)) return other_programs(row, cost);
  if (samples_a_rank(row) < samples_a_rank(first))
    return fmt::format(
        "slower computation. {}: either the smaller batch per rank{} is less "
        "efficient, or ranks compete for cores and memory. Add weak scaling to find out which (--mode both).",
        cost,
        row.point->batch_is_known
            ? fmt::format(" ({:g} samples instead of {:g})", samples_a_rank(row), samples_a_rank(first))
            : "");
  return "contention for cores, caches or memory bandwidth. " + cost +
         ". Try fewer ranks per node, or bind each rank to its own cores.";
}

enum class Overhead { data, slow_rank, all_reduce, computation, small_batch };

/// What an overhead costs, and the threshold from which it can be the bottleneck.
struct OverheadCost {
  Overhead cause;
  const char* name;
  double gain;  ///< in ms per step
  trainer::Threshold threshold;
};

/// Returns the overheads that the launches have measured.
std::array<OverheadCost, 4> overheads_of(const Row& row) {
  namespace threshold = trainer::threshold;
  // All ranks have the extra work that the quickest one has.
  const double common_ms = row.extra_work_ms - (work_ms(row) - row.least_work_ms);
  return {{{Overhead::data, "the wait for data", late_samples_ms(row), threshold::kData},
           {Overhead::slow_rank, "the wait for the slowest rank", lateness_ms(row), threshold::kSlowRank},
           {Overhead::all_reduce, "the all-reduce", row.waits.communication, threshold::kCommunication},
           {Overhead::computation, "slower computation", common_ms, threshold::kSlowerComputation}}};
}

/// Returns the overhead that job/bottleneck/rule.h selects, if any.
std::optional<OverheadCost> bottleneck_of(const Row& row) {
  const auto finding = [&](const OverheadCost& cost) {
    const bool is_reached = cost.threshold.is_reached(cost.gain / 1e3, row.traced_ms / 1e3, 1);
    return is_reached ? std::optional(cost) : std::nullopt;
  };
  const auto [data, late, all_reduce, computation] = overheads_of(row);
  // The wait for data grows with the batch, so it is no fixed cost.
  const double largest_ms = std::max({late.gain, all_reduce.gain, computation.gain});
  const double fixed_ms = largest_ms < 1e3 * trainer::kFixedCost_s ? largest_ms : 0;
  const OverheadCost fixed{Overhead::small_batch, "fixed overhead", fixed_ms,
                           trainer::threshold::kSmallBatch};
  return trainer::largest_gain<OverheadCost>(
      {finding(data), finding(late), finding(all_reduce), finding(computation), finding(fixed)});
}

std::string bottleneck_text(const Row& first, const Row& row, const OverheadCost& cost) {
  if (cost.cause == Overhead::data) {
    const bool is_common = starved(first) || row.waits.samples >= row.waits.uneven_samples;
    return is_common ? slow_loader(row) : uneven_samples(row);
  }
  if (cost.cause == Overhead::small_batch) return small_batch(row, cost.gain);
  if (cost.cause == Overhead::slow_rank) return slow_rank(row);
  if (cost.cause == Overhead::all_reduce) return row.point->ranks == 1 ? few_cores(row) : slow_sums(row);
  return slow_work(first, row);
}

std::string largest_overhead_text(const Row& row) {
  const OverheadCost most = std::ranges::max(overheads_of(row), {}, &OverheadCost::gain);
  return fmt::format("the largest overhead is {}, with {}. Its threshold is {:.0f} % and at least {:g} ms.",
                     most.name, part_text(row, most.gain), 100 * most.threshold.share,
                     1e3 * most.threshold.per_step_s);
}

/// A diagnosis comes from means over the launches, which one disturbed launch can decide.
std::string agreement_text(const Row& first, const Row& row, const std::optional<OverheadCost>& found) {
  const std::vector<Launch>& launches = row.point->launches;
  if (launches.size() == 1)
    return row.of_script ? " This rests on a single launch."
                         : " This rests on the traces of a single launch.";
  const auto agreeing = std::ranges::count_if(launches, [&](const Launch& launch) {
    const std::optional<OverheadCost> own = bottleneck_of(row_of_launch(first, row, launch));
    return own && found ? own->cause == found->cause : !own && !found;
  });
  return fmt::format(" {} of {} launches show this{}.", agreeing, launches.size(),
                     agreeing < std::ssize(launches) ? ", so it is uncertain" : "");
}

}  // namespace

std::string describe_bottleneck(const Row& first, const Row& row) {
  const std::string where = fmt::format("{} ({} scaling{}): ", ranks_text(row.point->ranks),
                                        mode_name(row.curve->mode), settings_text(row.point->settings, ", "));
  if (!(row.traced_ms > 0))
    return "Cannot identify the bottleneck on " + where +
           (row.of_script ? "the launches did not measure how long ranks wait, as with FSDP on GPUs or in an "
                            "earlier release."
                          : "the launches wrote no traces of synchronous steps.");
  const std::optional<OverheadCost> found = bottleneck_of(row);
  const std::string text = found ? "Likely bottleneck on " + where + bottleneck_text(first, row, *found)
                                 : "No bottleneck on " + where + largest_overhead_text(row);
  return text + agreement_text(first, row, found);
}

}  // namespace lockstep::scaling
