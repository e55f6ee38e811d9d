// Buckets and their sums on a communication stream. Host tasks around each sum take its time and traffic, on
// the same stream, so a report never mixes two exchanges.
#include "comm/exchange.h"

#include <numeric>
#include <string>
#include <utility>

#include "comm/compress/compression.h"
#include "comm/note.h"
#include "core/device/trace.h"
#include "core/error.h"

namespace lockstep::comm {

BucketExchange::BucketExchange(const SlotLayout& layout, Collectives& collectives,
                               const ExchangeOptions& options)
    : buckets_(split_into_buckets(layout, options.bucket_bytes, options.first_bucket_bytes)),
      count_(layout.stored_count()),
      slots_(static_cast<int>(layout.slots().size())),
      collectives_(collectives),
      compression_(
          std::make_unique<Compression>(layout, buckets_, collectives, options.device, options.compression)),
      summed_(buckets_.size()),
      stream_(make_stream(options.device, {.name = "communication"})) {}

BucketExchange::~BucketExchange() = default;

void BucketExchange::begin(FlatSpan array, const StepNumbers& numbers, std::span<const int> chosen) {
  const bool halves = array.dtype == Dtype::bf16 || array.dtype == Dtype::f16;
  const bool packs = compression_->any();
  if (array.count != count_ || !(array.dtype == Dtype::f32 || (halves && !packs))) {
    throw Error(Fault::internal, "gradients of " + std::to_string(array.count) + " " +
                                     std::string(name_of(array.dtype)) + " elements for a layout of " +
                                     std::to_string(count_) + (packs ? " f32 elements" : " elements"));
  }
  expect_all_started();
  array_ = array;
  step_ = numbers.step;
  next_ = 0;
  chosen_.assign(chosen.begin(), chosen.end());
  if (chosen.empty()) {
    chosen_.resize(buckets_.size());
    std::iota(chosen_.begin(), chosen_.end(), 0);
  }
  note(*stream_, [this] { open_report(); });
  compression_->begin(numbers, *stream_);
}

void BucketExchange::complete(int slots, const Event& ready) {
  if (slots < 0 || slots > slots_) {
    throw Error(Fault::internal, std::to_string(slots) + " completed parameter tensors in a layout of " +
                                     std::to_string(slots_));
  }
  const auto is_whole = [&] {
    return next_ < chosen_.size() && buckets_[static_cast<std::size_t>(chosen_[next_])].last_slot <= slots;
  };
  if (!is_whole()) return;
  stream_->wait(ready);
  for (; is_whole(); ++next_) {
    const auto bucket = static_cast<std::size_t>(chosen_[next_]);
    sum(buckets_[bucket]);
    summed_[bucket] = stream_->record();
  }
}

const Event& BucketExchange::summed(int bucket) const { return summed_.at(static_cast<std::size_t>(bucket)); }

void BucketExchange::finish(Stream& compute) {
  expect_all_started();
  const bool packs = compression_->any();
  if (packs) note(compute, [this] { waited_from_ = Clock::now(); });
  if (!chosen_.empty()) compute.wait(summed(chosen_.back()));
  if (packs) note(compute, [this, step = step_] { report_compression(step); });
}

std::int64_t BucketExchange::stated_bytes(const Schedule& schedule, std::int64_t step) const {
  std::int64_t bytes = 0;
  for (const Bucket& bucket : buckets_) {
    const Cost cost = schedule.stated_cost(collectives_.rank(), collectives_.topology(), bucket.range.count);
    bytes += compression_->stated_bytes(bucket, schedule, step)
                 .value_or(cost.elements * static_cast<std::int64_t>(size_of(array_.dtype)));
  }
  return bytes;
}

void BucketExchange::replayed() {
  const std::lock_guard lock(mutex_);
  for (BucketReport& bucket : report_.compressed) bucket.sample = nullptr;
}

ExchangeReport BucketExchange::report() const {
  const std::lock_guard lock(mutex_);
  return report_;
}

void BucketExchange::expect_all_started() const {
  if (next_ == chosen_.size()) return;
  throw Error(Fault::internal, "bucket " + std::to_string(chosen_[next_]) + " of " +
                                   std::to_string(buckets_.size()) + " was never completed in this step");
}

void BucketExchange::sum(const Bucket& bucket) {
  const std::string name = trace_ == nullptr ? "" : "bucket " + std::to_string(bucket.index);
  const Trace::Span span(trace_, "communication", name, *stream_,
                         bucket.range.count * static_cast<std::int64_t>(size_of(array_.dtype)));
  if (!sends_) return;
  note(*stream_, [this] { open_bucket(); });
  if (reduction_)
    reduction_(bucket, array_, *stream_);
  else if (!compression_->exchange(bucket, array_, *stream_))
    collectives_.sum(array_.part(bucket.range.first, bucket.range.count), *stream_, bucket.index);
  const bool tallies = compression_->any() && compression_->options().tally;
  const std::int64_t exact_bytes = tallies ? 4 * collectives_.elements_sent_in_sum(bucket.range.count) : -1;
  note(*stream_, [this, exact_bytes] { close_bucket(exact_bytes); });
}

void BucketExchange::open_report() {
  const std::lock_guard lock(mutex_);
  // What was compressed is kept: the compute stream may still ask for it.
  report_ = {.compressed = std::move(report_.compressed)};
}

void BucketExchange::open_bucket() {
  before_ = collectives_.traffic();
  bucket_began_ = Clock::now();
}

/// `exact_bytes` is negative if the bucket does not count in the compression's tally.
void BucketExchange::close_bucket(std::int64_t exact_bytes) {
  const Traffic sent = collectives_.traffic();
  if (exact_bytes >= 0) {
    compression_->options().tally->sent_bytes += sent.bytes - before_.bytes;
    compression_->options().tally->exact_bytes += exact_bytes;
  }
  const std::lock_guard lock(mutex_);
  report_.wire_bytes += sent.bytes - before_.bytes;
  report_.messages += sent.messages - before_.messages;
  report_.communication_s += std::chrono::duration<double>(Clock::now() - bucket_began_).count();
}

/// On the compute stream, once it has waited for the sums.
void BucketExchange::report_compression(std::int64_t step) {
  compression_->waited_from(std::chrono::duration<double>(waited_from_.time_since_epoch()).count());
  const std::lock_guard lock(mutex_);
  report_.compressed = compression_->reports(step);
}

}  // namespace lockstep::comm
