// Sums a flat array over ranks bucket by bucket, on a stream of its own: gradients while backward still runs,
// or what a rule of relaxed synchronisation sends. Nothing is packed or unpacked. An exchange takes all
// buckets or some of them; the next one may begin while the sums of the last are on their way.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <span>
#include <utility>
#include <vector>

#include "comm/buckets.h"
#include "comm/collectives.h"
#include "comm/compress/options.h"
#include "core/device/stream.h"

namespace lockstep {
class Trace;
}

namespace lockstep::comm {

class Compression;

struct ExchangeOptions {
  std::int64_t bucket_bytes = 25 << 20;
  std::int64_t first_bucket_bytes = 1 << 20;
  Device device = {};  ///< where the array lies: the communication stream's device
  CompressionOptions compression;
};

/// What one exchange did.
struct ExchangeReport {
  std::int64_t wire_bytes = 0;  ///< sent by this rank
  std::int64_t messages = 0;
  double communication_s = 0;            ///< time the communication stream worked
  std::vector<BucketReport> compressed;  ///< buckets with something compressed
};

class BucketExchange {
 public:
  /// Collective. `collectives` must outlive it and be used by nobody else (another user takes a duplicate()).
  BucketExchange(const SlotLayout& layout, Collectives& collectives, const ExchangeOptions& options);
  ~BucketExchange();
  BucketExchange(const BucketExchange&) = delete;
  BucketExchange& operator=(const BucketExchange&) = delete;

  [[nodiscard]] std::span<const Bucket> buckets() const noexcept { return buckets_; }
  /// Begins an exchange over `array` (laid out by the layout; f32 where anything is compressed, else also a
  /// half precision). Compression needs the step's numbers. `chosen`: the buckets that take part, ascending
  /// and the same on every rank; empty: all.
  void begin(FlatSpan array, const StepNumbers& numbers = {}, std::span<const int> chosen = {});
  /// Slots [0, slots) of the array are complete once `ready` is. Starts every chosen bucket that became
  /// whole, in their order. Calls come with growing counts. Enqueues.
  void complete(int slots, const Event& ready);
  /// When the array holds the sum over ranks of this bucket (an approximate one where it is compressed), of
  /// the last exchange that started it. Buckets are summed in the order in which they are started, so all
  /// that were started before it are summed then, too.
  [[nodiscard]] const Event& summed(int bucket) const;
  /// Makes `compute` wait for the sums of all chosen buckets, which must have been started.
  void finish(Stream& compute);

  /// What is compressed, what that remembers and what it asks of the step; neutral where nothing is.
  [[nodiscard]] Compression& compression() noexcept { return *compression_; }
  [[nodiscard]] const Compression& compression() const noexcept { return *compression_; }
  /// Bytes this rank sends for all buckets in step `step`, by formula.
  [[nodiscard]] std::int64_t stated_bytes(const Schedule& schedule, std::int64_t step) const;
  /// For measuring what sending costs. While it is false, buckets wait for their gradients and compute waits
  /// for buckets as ever, but nothing is sent: the array keeps what this rank has. The same on every rank.
  void set_sending(bool sends) noexcept { sends_ = sends; }
  [[nodiscard]] bool sends() const noexcept { return sends_; }
  /// Replaces the all-reduce of each bucket, for example with a reduce-scatter. Not with compression.
  using Reduction = std::function<void(const Bucket&, FlatSpan array, Stream&)>;
  void set_reduction(Reduction reduction) { reduction_ = std::move(reduction); }
  /// Tells that a step ran from a recording: report() forgets what a sampled step saw.
  void replayed();
  /// Records from the next begin() on when buckets are summed; null: nowhere.
  void set_trace(Trace* trace) noexcept { trace_ = trace; }
  /// The stream communication runs on.
  [[nodiscard]] Stream& stream() noexcept { return *stream_; }
  /// Of the last exchange: the buckets that the communication stream has passed, and what was compressed once
  /// the stream given to finish() has passed it. Any thread.
  [[nodiscard]] ExchangeReport report() const;

 private:
  using Clock = std::chrono::steady_clock;
  void expect_all_started() const;
  void sum(const Bucket& bucket);
  void open_report();
  void open_bucket();
  void close_bucket(std::int64_t exact_bytes);
  void report_compression(std::int64_t step);

  Trace* trace_ = nullptr;
  bool sends_ = true;
  Reduction reduction_;
  std::vector<Bucket> buckets_;
  std::int64_t count_;
  int slots_;
  Collectives& collectives_;
  std::unique_ptr<Compression> compression_;
  // Of the exchange that is being enqueued.
  FlatSpan array_;
  std::int64_t step_ = 0;
  std::vector<int> chosen_;
  std::size_t next_ = 0;       ///< the first of `chosen_` that has not started
  std::vector<Event> summed_;  ///< by bucket
  // These belong to the communication stream.
  Traffic before_;
  Clock::time_point bucket_began_;
  Clock::time_point waited_from_;  ///< belongs to the stream that finish() was given
  mutable std::mutex mutex_;
  ExchangeReport report_;
  std::unique_ptr<Stream> stream_;  ///< dies first: its tasks use what is above
};

}  // namespace lockstep::comm
