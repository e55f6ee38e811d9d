#include "trainer/sync/wire_costs.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "trainer/step/step_reduction.h"
#include "trainer/sync/async/async_plan.h"
#include "trainer/sync/delta_channel.h"
#include "trainer/sync/delta_mean.h"
#include "trainer/sync/hybrid.h"

namespace lockstep::trainer {
namespace {

comm::CompressionOptions without_auto(comm::CompressionOptions options) {
  if (options.name == "auto") options.name = "none";
  return options;
}

StepOptions without_auto(StepOptions options) {
  options.exchange.compression = without_auto(options.exchange.compression);
  return options;
}

std::int64_t fragment_period(const SyncTransfer& deltas, const SyncTraits& traits) {
  return std::max<std::int64_t>(deltas.period / traits.fragments, 1);
}

}  // namespace

WireCosts::WireCosts(const models::ModuleSpec& model, Dtype gradients, const StepOptions& options, int ranks,
                     std::shared_ptr<const comm::Schedule> schedule)
    : trainable_(model.parameters.trainable()),
      state_elements_(model.buffers.stored_count()),
      statistics_elements_(model.statistics_count()),
      gradients_(gradients),
      traits_(options.sync.traits),
      shards_(trainable_, without_auto(options), 0, ranks),
      ranks_(ranks),
      schedule_(std::move(schedule)),
      buckets_(comm::split_into_buckets(layout(), options.exchange.bucket_bytes,
                                        options.exchange.first_bucket_bytes)),
      compression_(layout(), buckets_, ranks, without_auto(options.exchange.compression)) {}

std::int64_t WireCosts::bytes_in(std::int64_t step) const {
  const auto phases =
      std::ranges::count(traits_.transfers, SyncTransfer::Route::neighbours, &SyncTransfer::route);
  std::int64_t bytes = 0, phase = 0;
  for (const SyncTransfer& transfer : traits_.transfers) {
    // Gossip phases take turns within their common period, and so do the fragments of a delta.
    std::int64_t period = transfer.period, ahead = 0;
    if (transfer.route == SyncTransfer::Route::neighbours) ahead = (phases - ++phase) * (period / phases);
    if (transfer.content == SyncTransfer::Content::deltas) period = fragment_period(transfer, traits_);
    if ((step + 1 + ahead) % period == 0) bytes += transfer_bytes(transfer, step);
  }
  return bytes;
}

std::int64_t WireCosts::transfer_bytes(const SyncTransfer& transfer, std::int64_t step) const {
  const bool all_ranks = transfer.route == SyncTransfer::Route::all_reduce;
  switch (transfer.content) {
    case SyncTransfer::Content::gradients:
      return all_ranks ? gradient_step(step) : group_step(static_cast<int>(traits_.replica_of(0).size()));
    case SyncTransfer::Content::loss:
      return all_reduce(kTailElements, all_ranks ? ranks_ : ranks_ / traits_.replica_ranks);
    case SyncTransfer::Content::buffers:
      return all_reduce(state_elements_, ranks_);
    case SyncTransfer::Content::optimizer_state: {
      const comm::MessagePlan deltas = comm::plan_message(layout(), compression_.options());
      if ((step + 1) % (transfer.period * optimizer_interval(deltas, transfer.arrays, step)) != 0) return 0;
      const std::int64_t update_counts = statistics_elements_ - state_elements_;
      return transfer.arrays * by_bucket(ranks_, Dtype::f32) + all_reduce(update_counts, ranks_);
    }
    default:
      return delta_bytes(transfer, step);
  }
}

std::int64_t WireCosts::delta_bytes(const SyncTransfer& transfer, std::int64_t step) const {
  using Route = SyncTransfer::Route;
  if (transfer.route == Route::owners)
    return owner_bytes(*this, ranks_ / traits_.replica_ranks, traits_.replica_ranks, step);
  if (transfer.route == Route::servers) return server_bytes(traits_, *this, step);
  if (transfer.route == Route::neighbours)
    return std::ssize(transfer.distances) * message_bytes(*this, layout(), step);
  if (transfer.route == Route::doubling)
    return static_cast<int>(std::bit_width(static_cast<unsigned>(ranks_ - 1))) *
           message_bytes(*this, layout(), step);
  const std::int64_t fragment = (step + 1) / fragment_period(transfer, traits_) % traits_.fragments;
  std::int64_t bytes = 0;
  for (const comm::Bucket& bucket : buckets_)
    if (bucket.index % traits_.fragments == fragment) bytes += exchange(bucket, step);
  return bytes;
}

std::int64_t WireCosts::all_reduce(std::int64_t elements, int ranks, Dtype dtype) const {
  return schedule_->stated_cost(0, ranks, elements).elements * static_cast<std::int64_t>(size_of(dtype));
}

std::int64_t WireCosts::by_bucket(int ranks, Dtype dtype) const {
  std::int64_t bytes = 0;
  for (const comm::Bucket& bucket : buckets_) bytes += all_reduce(bucket.range.count, ranks, dtype);
  return bytes;
}

std::int64_t WireCosts::parameters() const noexcept {
  return layout().stored_count() * std::int64_t{sizeof(float)};
}

std::int64_t WireCosts::group_step(int ranks) const {
  std::int64_t bytes = all_reduce(statistics_elements_ + kTailElements, ranks);
  if (!shards_.sharded()) return bytes + by_bucket(ranks, gradients_);
  for (const comm::Bucket& bucket : buckets_)
    bytes += reduce_scatter(bucket).elements * static_cast<std::int64_t>(size_of(gradients_));
  return bytes + sharded_update(ranks);
}

std::int64_t WireCosts::payload(const comm::Bucket& bucket, std::int64_t step) const {
  if (traits_.bulk() && shards_.scatters())
    return reduce_scatter(bucket).elements * static_cast<std::int64_t>(size_of(gradients_));
  const Dtype dtype = traits_.local() ? Dtype::f32 : gradients_;
  return compression_.stated_bytes(bucket, *schedule_, step)
      .value_or(all_reduce(bucket.range.count, ranks_, dtype));
}

std::int64_t WireCosts::exchange(const comm::Bucket& bucket, std::int64_t step) const {
  return payload(bucket, step) + compression_.sample_bytes(bucket, *schedule_, step);
}

comm::Cost WireCosts::reduce_scatter(const comm::Bucket& bucket) const {
  comm::Cost cost;
  for (const ShardPlan::Section& section : shards_.sections())
    if (section.bucket == bucket.index) cost = cost + comm::reduce_scatter_plan(0, section.chunks).cost();
  return cost;
}

comm::Cost WireCosts::all_gather() const {
  comm::Cost cost;
  for (const ShardPlan::Section& section : shards_.sections())
    cost = cost + comm::all_gather_plan(0, section.chunks).cost();
  return cost;
}

std::int64_t WireCosts::sharded_update(int ranks) const {
  return (shards_.scatters() ? all_reduce(1, ranks, Dtype::f64) : 0) +
         (shards_.reduces_norms() ? all_reduce(2 * std::ssize(layout().slots()), ranks, Dtype::f64) : 0) +
         all_gather().elements * std::int64_t{sizeof(float)};
}

std::int64_t WireCosts::gradient_step(std::int64_t step) const {
  std::int64_t bytes = all_reduce(statistics_elements_ + kTailElements, ranks_);
  // A delayed, compressed all-reduce has the number of the step that applies it, and a flag for NaN and Inf.
  const std::int64_t delay = step >= traits_.warmup_steps && compression_.any() ? traits_.delay : 0;
  if (delay > 0) bytes += all_reduce(kTailElements, ranks_);
  for (const comm::Bucket& bucket : buckets_) bytes += exchange(bucket, step + delay);
  const bool idle = step >= traits_.warmup_steps && step - traits_.warmup_steps < traits_.delay;
  return idle ? bytes : bytes + sharded_update(ranks_);
}

}  // namespace lockstep::trainer
