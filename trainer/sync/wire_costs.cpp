#include "trainer/sync/wire_costs.h"

#include <utility>

#include "trainer/step/step_reduction.h"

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
  return traits_.bytes ? traits_.bytes(*this, step) : gradient_step(step);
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

std::int64_t WireCosts::parameter_mean() const { return by_bucket(ranks_, Dtype::f32); }

std::int64_t WireCosts::state_mean() const { return all_reduce(state_elements_, ranks_); }

std::int64_t WireCosts::update_count_mean() const {
  return all_reduce(statistics_elements_ - state_elements_, ranks_);
}

std::int64_t WireCosts::loss(int ranks) const { return all_reduce(kTailElements, ranks); }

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
  for (const comm::Bucket& bucket : buckets_) bytes += exchange(bucket, step);
  const bool idle = step >= traits_.warmup_steps && step - traits_.warmup_steps < traits_.delay;
  return idle ? bytes : bytes + sharded_update(ranks_);
}

}  // namespace lockstep::trainer
