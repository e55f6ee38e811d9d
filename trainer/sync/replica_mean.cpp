#include "trainer/sync/replica_mean.h"

#include "core/vector/vector.h"

namespace lockstep::trainer {

namespace {

/// Buffers named "*:bits" hold bit patterns (python/lockstep/_train/state/buffers.py), whose mean is
/// meaningless once a replica has skipped a step. Only rank 0 contributes them to the sum. They are the last
/// buffers.
void take_bits_from_rank_zero(FlatSpan state, FlatSpan contribution, const SyncContext& site) {
  const auto& slots = site.step.replica.store().state_layout().slots();
  std::int64_t first = state.count;
  for (auto slot = slots.rbegin(); slot != slots.rend() && slot->name.ends_with(":bits"); ++slot)
    first = slot->offset;
  if (first == state.count) return;
  const FlatSpan bits = contribution.part(first, state.count - first);
  if (site.step.collectives.rank() == 0)
    vector::cast(state.part(first, bits.count), bits, site.step.compute);
  else
    vector::fill(bits, 0.0F, site.step.compute);
}

}  // namespace

ReplicaMean::ReplicaMean(const SyncContext& site)
    : site_(site), receipt_(site.step, site.agreement.scalars()) {}

void ReplicaMean::receive(comm::Collectives& among, const std::function<void()>& first) {
  receipt_.request(among, site_.exchange.stream());
  site_.model.receive(receipt_, site_.exchange.stream(), first);
}

float ReplicaMean::share() const noexcept {
  return share_.value_or(site_.options.share_of(site_.options.microbatches));
}

FlatSpan ReplicaMean::work_space(std::int64_t count, std::int64_t first) {
  const FlatSpan gradients = site_.step.replica.store().gradients();
  if (gradients.dtype == Dtype::f32 && first + count <= gradients.count) return gradients.part(first, count);
  if (own_.span.count < count) own_ = make_array(site_.step.replica.device(), Dtype::f32, count);
  return own_.span.part(0, count);
}

/// Parameters by bucket, as gradients are.
void ReplicaMean::sum(FlatSpan array) {
  comm::Collectives& ranks = site_.step.collectives;
  Stream& communication = site_.exchange.stream();
  communication.wait(site_.step.compute.record());
  if (array.count != site_.step.replica.store().values().count) {
    ranks.sum(array, communication);
  } else {
    for (const comm::Bucket& bucket : site_.exchange.buckets())
      ranks.sum(array.part(bucket.range.first, bucket.range.count), communication, bucket.index);
  }
  receive(ranks);
}

void ReplicaMean::weigh(FlatSpan array, FlatSpan place) {
  vector::cast(array, place, site_.step.compute);
  vector::scale(share(), place, site_.step.compute);
}

void ReplicaMean::mix(FlatSpan array, FlatSpan place, float keep) {
  sum(place);
  site_.step.kernels.mix(array, place, keep, site_.agreement.scalars(), site_.step.compute);
}

void ReplicaMean::average(FlatSpan array, float keep) {
  if (site_.step.collectives.size() == 1 || array.count == 0) return;
  const FlatSpan place = work_space(array.count);
  weigh(array, place);
  mix(array, place, keep);
}

/// Statistics have a different layout than gradients.
void ReplicaMean::average_state(FlatSpan state, float keep) {
  if (site_.step.collectives.size() == 1 || state.count == 0) return;
  if (state_.span.count == 0) state_ = make_array(site_.step.replica.device(), Dtype::f32, state.count);
  weigh(state, state_.span);
  take_bits_from_rank_zero(state, state_.span, site_);
  mix(state, state_.span, keep);
}

/// Replicas of different sizes have different shards, so each assembles the whole buffer first.
void ReplicaMean::average_shard(FlatSpan buffer) {
  Stream& compute = site_.step.compute;
  const FlatSpan whole = work_space(site_.step.replica.store().values().count);
  const auto for_each_range = [&](const auto& action) {
    std::int64_t offset = 0;
    for (const StateRange& range : site_.model.shards().ranges()) {
      action(buffer.part(offset, range.count), whole.part(range.first, range.count));
      offset += range.count;
    }
  };
  vector::fill(whole, 0, compute);  // a dedicated server has no shard
  for_each_range([&](FlatSpan own, FlatSpan place) { vector::cast(own, place, compute); });
  site_.model.all_gather(whole, site_.exchange.stream());
  vector::scale(share(), whole, compute);
  sum(whole);
  for_each_range([&](FlatSpan own, FlatSpan place) {
    site_.step.kernels.mix(own, place, 0, site_.agreement.scalars(), compute);
  });
}

void ReplicaMean::average_optimizer() {
  const auto buffers = site_.model.state_buffers();
  for (const FlatSpan buffer : buffers) site_.model.sharded() ? average_shard(buffer) : average(buffer);
  const FlatSpan counts = site_.model.update_counts();
  if (site_.step.collectives.size() == 1 || buffers.empty() || counts.count == 0) return;
  if (counts_.span.count == 0) counts_ = make_array(counts.device, Dtype::f32, counts.count);
  weigh(counts, counts_.span);
  mix(counts, counts_.span, 0);
}

void ReplicaMean::average_model(float keep) {
  ParameterStore& store = site_.step.replica.store();
  average(store.values(), keep);
  average_state(store.state(), keep);
  site_.step.replica.refresh_working(store.values(), site_.step.compute);
}

}  // namespace lockstep::trainer
