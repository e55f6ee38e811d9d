// The narrow waist of the communication layer: compressors, synchronisation rules, checkpoints and the
// trainer use only this. Every call is collective and enqueues on the stream; all ranks call in the same
// order. One Collectives belongs to one stream at a time; use duplicate() for another.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <type_traits>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/chunks.h"
#include "comm/shared_error.h"
#include "comm/transport.h"

namespace lockstep::comm {

class Collectives {
 public:
  virtual ~Collectives() = default;
  [[nodiscard]] virtual int rank() const noexcept = 0;
  [[nodiscard]] virtual int size() const noexcept = 0;
  /// The placement for which plans are made.
  [[nodiscard]] virtual Topology topology() const = 0;
  /// Makes the plans, also those of duplicates and groups, for `placement` instead of the real one, and so
  /// repeats its order of summation. All ranks must call it before their first operation.
  virtual void plan_for_placement(const Topology& placement) = 0;
  /// The elements that this rank sends in a sum() of `count`, by the plan. For the thread that enqueues.
  [[nodiscard]] virtual std::int64_t elements_sent_in_sum(std::int64_t count) = 0;

  /// data = sum over ranks, the same bits on every rank, by the chosen schedule. `bucket` names it in reports
  /// (-1: none).
  virtual void sum(FlatSpan data, Stream& stream, int bucket = -1) = 0;
  /// In place: this rank's chunk of `data` becomes the sum over ranks, and the rest holds partial sums.
  virtual void reduce_scatter(FlatSpan data, const Chunks& chunks, Stream& stream, int bucket = -1) = 0;
  /// In place: every chunk of `data` becomes that of its owner.
  virtual void all_gather(FlatSpan data, const Chunks& chunks, Stream& stream) = 0;
  /// Whether these two use the library's own calls if Chunks::regular() holds.
  [[nodiscard]] virtual bool prefers_regular_chunks() const noexcept = 0;
  /// Collective, blocks; while nothing is enqueued here. Zeroed memory of `bytes` (the same on every
  /// rank) for arrays that sum() need not copy; no memory when the transport has none to lend.
  [[nodiscard]] virtual Memory shared_memory(std::size_t /*bytes*/) { return {}; }
  /// What compressors write payloads through; null: they send messages.
  [[nodiscard]] virtual MappedMemory* mapped_memory() noexcept { return nullptr; }
  /// all = everyone's `mine`, in rank order; all.count == size() * mine.count. Bruck's algorithm: ceil(log2
  /// p) rounds.
  virtual void gather(FlatSpan mine, FlatSpan all, Stream& stream) = 0;
  /// data = root's data. Binomial tree.
  virtual void broadcast(FlatSpan data, int root, Stream& stream) = 0;
  /// Any matching set of point-to-point messages.
  virtual void exchange(std::span<const Send> sends, std::span<const Recv> receives, Stream& stream) = 0;
  /// Ends on no rank before it began on every rank.
  virtual void barrier(Stream& stream) = 0;

  /// True when the work may be recorded in a CUDA graph.
  [[nodiscard]] virtual bool capturable() const noexcept { return false; }
  /// Tells that such recorded work, in which this rank sends `bytes`, runs between two points of `stream`.
  /// The deadline of a wait holds for the whole of it then.
  virtual void replayed(std::int64_t bytes, const Event& begin, const Event& end, Stream& stream) = 0;
  [[nodiscard]] virtual Traffic traffic() const noexcept = 0;
  /// Collective. The same ranks and schedule over a duplicated transport.
  [[nodiscard]] virtual std::unique_ptr<Collectives> duplicate() = 0;
  /// Collective over all ranks, each of which gives the group that it belongs to: ranks in ascending order,
  /// the same on every rank of the group. The group by itself, whose rank i is ranks[i], with the same
  /// schedule; groups run independently of each other. What makes more of it, duplicate() and among(), stays
  /// collective over all ranks of this one.
  [[nodiscard]] virtual std::unique_ptr<Collectives> among(std::vector<int> ranks) = 0;
};

/// Collective if the schedule follows the link, which it may then measure. `schedule` is shared by all sums.
/// Streams that were used must have passed before it is destroyed.
[[nodiscard]] std::unique_ptr<Collectives> make_collectives(std::unique_ptr<Transport> transport,
                                                            std::shared_ptr<const Schedule> schedule);

/// The all-reduce algorithm for arrays so small that only latency matters.
[[nodiscard]] std::shared_ptr<const Schedule> low_latency_schedule();

/// Blocking conveniences for control: a Collectives with a stream of its own. Collective. On p ranks, a call
/// sends O(log p) messages and needs a few words of memory per rank in addition to its result.
class Control {
 public:
  explicit Control(std::unique_ptr<Collectives> collectives);
  /// With low_latency_schedule(), such as Control(world.transport(deadline_s)).
  explicit Control(std::unique_ptr<Transport> transport);
  [[nodiscard]] int rank() const noexcept { return collectives_->rank(); }
  [[nodiscard]] int size() const noexcept { return collectives_->size(); }
  /// For another stream, between the calls of this class.
  [[nodiscard]] Collectives& collectives() noexcept { return *collectives_; }
  void barrier();
  /// Sums in rank order, in double.
  void sum(std::span<double> values);
  [[nodiscard]] double sum(double value);
  [[nodiscard]] double maximum(double value);
  /// Whether `condition` holds on at least one rank.
  [[nodiscard]] bool any(bool condition) { return maximum(condition ? 1 : 0) > 0; }
  /// Replaces each element with combine(combine(rank 0's, rank 1's), rank 2's) and so on. The order is fixed,
  /// so `combine` need not be associative.
  template <class T, class Combine>
  requires std::is_trivially_copyable_v<T>
  void reduce(std::span<T> values, Combine combine) {
    reduce_bytes(
        std::as_writable_bytes(values), sizeof(T), [&](void* left, const void* right, std::size_t count) {
          for (std::size_t i = 0; i < count; ++i)
            static_cast<T*>(left)[i] = combine(static_cast<T*>(left)[i], static_cast<const T*>(right)[i]);
        });
  }
  /// Everyone's value in rank order.
  [[nodiscard]] std::vector<std::int64_t> gather(std::int64_t value);
  /// The result grows with the job. Where possible, gather a hash or use ranks_where(), and broadcast one
  /// text.
  [[nodiscard]] std::vector<std::string> gather(const std::string& text);
  /// The ranks that pass true, ascending.
  [[nodiscard]] std::vector<int> ranks_where(bool condition);
  /// Root's text on every rank.
  [[nodiscard]] std::string broadcast(const std::string& text, int root = 0);
  /// The text of rank `from` on rank `to`, which must be another one, and "" on all others.
  [[nodiscard]] std::string send(std::string text, int from, int to);

  /// The error of the lowest rank that has one.
  [[nodiscard]] std::optional<SharedError> first_error(const std::optional<Error>& own);
  /// Runs `work`, which must not use this Control, and returns the first_error() of what it throws.
  [[nodiscard]] std::optional<SharedError> try_on_all(const std::function<void()>& work);
  /// The same, but all ranks throw that error.
  void run_on_all(const std::function<void()>& work);

 private:
  void reduce_bytes(std::span<std::byte> values, std::size_t element_bytes,
                    const std::function<void(void*, const void*, std::size_t)>& combine);

  std::unique_ptr<Collectives> collectives_;
  std::unique_ptr<Stream> stream_;
};

}  // namespace lockstep::comm
