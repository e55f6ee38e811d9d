#include "trainer/sync/group_steps.h"

#include <string>

namespace lockstep::trainer {

GroupSteps::GroupSteps(const SyncContext& site, std::int64_t period)
    : LocalSteps(site, period),
      group_(site.step.collectives.among(site.options.sync.traits.replica_of(site.step.collectives.rank()))) {
  site.model.set_group(*group_);
}

void GroupSteps::gradients_ready(int slots, const Event& ready) {
  const auto buckets = site().exchange.buckets();
  const FlatSpan gradients = site().step.replica.store().gradients();
  Stream& stream = site().exchange.stream();
  for (; summed_ < buckets.size() && buckets[summed_].last_slot <= slots; ++summed_) {
    const comm::Bucket& bucket = buckets[summed_];
    const Trace::Span span(site().step.trace, "communication", "bucket " + std::to_string(bucket.index),
                           stream);
    stream.wait(ready);
    if (site().model.sharded()) {
      site().model.reduce_scatter(bucket, gradients, stream);
    } else {
      group_->sum(gradients.part(bucket.range.first, bucket.range.count), stream, bucket.index);
    }
  }
}

void GroupSteps::decide(bool /*agrees*/) {
  StepReduction& agreement = site().agreement;
  FlatSpan gradients = site().step.replica.store().gradients();
  if (site().model.sharded()) {
    agreement.add_shard_squares(gradients, site().model.shards().ranges(), *group_, site().exchange.stream());
    gradients = gradients.part(0, 0);
  }
  agreement.confirm(site().exchange.stream(), group_.get());
  agreement.begin_wait();
  site().step.compute.wait(site().exchange.stream().record());
  agreement.end_wait();
  summed_ = 0;
  agreement.decide(gradients);
}

}  // namespace lockstep::trainer
