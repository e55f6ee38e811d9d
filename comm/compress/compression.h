// Compression of a whole exchange: which slots are sent by which compressor, bucket by bucket. Slots of one
// dimension or few elements are summed exactly, and so are slots that a rule names so. Where nothing is to be
// compressed it holds no state and answers as an exact sum does.
#pragma once

#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "comm/buckets.h"
#include "comm/compress/compressor.h"
#include "comm/compress/options.h"
#include "core/tensor/parameters.h"

namespace lockstep::comm {

class Compression {
 public:
  /// `collectives` must outlive it.
  Compression(const SlotLayout& layout, std::span<const Bucket> buckets, Collectives& collectives,
              Device device, const CompressionOptions& options);
  /// A plan for rank 0 of `ranks`: it checks the options and states bytes, but cannot exchange.
  Compression(const SlotLayout& layout, std::span<const Bucket> buckets, int ranks,
              const CompressionOptions& options);

  /// Whether anything may be compressed.
  [[nodiscard]] bool any() const noexcept { return options_.any() && !options_.point_to_point; }
  /// The options, with the length of the warm-up resolved.
  [[nodiscard]] const CompressionOptions& options() const noexcept { return options_; }

  /// Enqueues the start of a step.
  void begin(const StepNumbers& numbers, Stream& stream);
  /// Collective, enqueues: the bucket of `gradients` becomes a sum over ranks. False: the bucket has nothing
  /// to compress in this step, and nothing was enqueued.
  bool exchange(const Bucket& bucket, FlatSpan gradients, Stream& stream);
  /// Enqueues: the step's change of the state counts when *skip (i32) is 0, and is taken back otherwise. Must
  /// come before the next step's first exchange().
  void accept_unless(const std::int32_t* skip, Stream& stream);
  /// The same for these buckets alone, where others take part in the next step.
  void accept_unless(const std::int32_t* skip, std::span<const int> buckets, Stream& stream);
  /// One i64 on the device: elements of this step that were not finite on this rank and so were not sent.
  /// Read it on the stream of exchange(). No element where nothing is compressed.
  [[nodiscard]] FlatSpan nonfinite() const noexcept { return nonfinite_.span; }
  /// Reports of the buckets of `step` so far; read in stream order.
  [[nodiscard]] std::vector<BucketReport> reports(std::int64_t step) const;
  /// Tells, in stream order, when the compute stream began to wait and which buckets made it.
  void waited_from(double began_s);
  /// How many first steps are summed exactly before anything is compressed.
  [[nodiscard]] std::int64_t exact_steps() const noexcept { return exact_steps_; }
  /// The step from which exact_steps() were counted.
  [[nodiscard]] std::int64_t exact_from() const noexcept;
  /// The momentum that compressors make: the optimizer must not make it again.
  [[nodiscard]] MomentumKind momentum() const noexcept { return momentum_; }
  /// Compressors in use whose residuals come in bursts (Compressor::bursts()).
  [[nodiscard]] const std::set<std::string>& bursting() const noexcept { return bursting_; }
  /// Whether steps may be recorded and run again; and whether this holds for `step`.
  [[nodiscard]] bool plain() const noexcept;
  [[nodiscard]] bool plain_in(std::int64_t step) const noexcept;
  /// Bytes this rank sends for a bucket; nothing when it has nothing to compress.
  [[nodiscard]] std::optional<std::int64_t> stated_bytes(const Bucket& bucket, const Schedule& schedule,
                                                         std::int64_t step) const;

  /// Additional bytes of the comparison with the true sum, in the steps that make one.
  [[nodiscard]] std::int64_t sample_bytes(const Bucket& bucket, const Schedule& schedule,
                                          std::int64_t step) const;

  /// Residuals and momenta, different on every rank. Blocking; no stream may be using the exchange.
  void save(StateWriter& writer) const;
  /// The same after an exchange that may have failed halfway, for all ranks to load: momenta and factors as
  /// last committed, which is at most one exchange ago, and no residuals. No exchange may follow.
  void save_alone(StateWriter& writer);
  /// False when the state was written by another number of ranks, other groups, or a compressor whose
  /// residuals are in other units: then nothing was loaded, and carry() is the way.
  [[nodiscard]] bool load(const StateReader& reader);
  /// Adds one old rank's residual / old ranks. Call once per old rank, in rank order: then every rank holds
  /// their mean. Residuals in other units are left out.
  void carry(const StateReader& reader);
  [[nodiscard]] bool other_units(const StateReader& reader) const;

 private:
  struct Entry;
  [[nodiscard]] bool starts_exactly(std::int64_t step) const noexcept;
  [[nodiscard]] bool is_exact(std::int64_t step) const noexcept;
  [[nodiscard]] bool samples(std::int64_t step) const noexcept;
  void add_buckets(std::span<const Bucket> buckets, Device device);
  void add_group(Entry& entry, const Bucket& bucket, const std::string& name,
                 const std::vector<const Slot*>& slots, Device device);
  void give_momentum(Entry& entry, Stream& stream);
  void find_momentum();
  void find_start();
  void find_message_start();
  void finish_report(Entry& entry) const;
  void sum_exact(Entry& entry, int bucket, FlatSpan gradients, Stream& stream);
  static void judge_sample(Entry& entry, FlatSpan gradients, Stream& stream);
  template <class Visit>
  static void exact_pieces(const Entry& entry, Visit&& visit);
  static void load_momentum(Entry& entry, const StateReader& reader);
  [[nodiscard]] std::string signature() const;

  SlotLayout layout_;
  Collectives* collectives_ = nullptr;  ///< null in a plan
  int rank_ = 0, ranks_;
  CompressionOptions options_;
  StepNumbers numbers_;  ///< of the step that is being enqueued: what runs in stream order has its own
  MomentumKind momentum_ = MomentumKind::none;
  std::int64_t exact_steps_ = 0;
  std::set<std::string> bursting_;
  AcceptedFlag accepted_;
  FlatArray nonfinite_, scratch_;
  std::vector<std::shared_ptr<Entry>> entries_;  ///< by bucket
};

}  // namespace lockstep::comm
