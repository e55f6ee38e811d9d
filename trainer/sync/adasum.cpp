// Adasum as a rule: replicas take sync.period local steps, then continue from their starting point plus the
// adaptive sum of their deltas, tensor by tensor. Pairs of ranks combine at distance 1, 2, 4, ...; ranks
// beyond the last power of two send their deltas to a partner first, and receive the result last.
//
// With compression, each round has its own residual, and a sender continues with what its message decodes to.
// Ranks that hold the same partial sum encode it identically, so all end with the same bits.
#include "trainer/sync/adasum.h"

#include <bit>
#include <cstddef>
#include <memory>
#include <string>
#include <vector>

#include "core/vector/vector.h"
#include "trainer/sync/delta_channel.h"
#include "trainer/sync/local_steps.h"
#include "trainer/sync/model_copy.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

void add_adaptively(std::span<const float> a, std::span<const float> b, std::span<float> sum) {
  double dot = 0, a_squared = 0, b_squared = 0;
  for (std::size_t i = 0; i < a.size(); ++i) {
    const double x = static_cast<double>(a[i]), y = static_cast<double>(b[i]);
    dot += x * y;
    a_squared += x * x;
    b_squared += y * y;
  }
  const double a_share = a_squared > 0 ? 1 - dot / (2 * a_squared) : 1;
  const double b_share = b_squared > 0 ? 1 - dot / (2 * b_squared) : 1;
  for (std::size_t i = 0; i < a.size(); ++i)
    sum[i] = static_cast<float>(a_share * static_cast<double>(a[i]) + b_share * static_cast<double>(b[i]));
}

namespace {

/// The rounds in which rank 0 sends.
int adasum_rounds(int ranks) { return static_cast<int>(std::bit_width(static_cast<unsigned>(ranks - 1))); }

class Adasum final : public LocalSteps {
 public:
  Adasum(const Options& /*options*/, const SyncContext& site)
      : LocalSteps(site, site.options.sync.period), start_(site, "start"), received_(make_values(site)) {
    if (!site.options.exchange.compression.any()) return;
    channel_ = std::make_unique<DeltaChannel>(site, layout(), site.exchange.stream());
    while (std::ssize(residuals_) < adasum_rounds(site.step.collectives.size()))
      residuals_.push_back(make_values(site));
  }

  void begin(const comm::StepNumbers& numbers) override {
    LocalSteps::begin(numbers);
    start_.begin();
  }
  [[nodiscard]] std::string text() const override { return message_text(site()); }
  void save(StateWriter& writer) const override {
    start_.save(writer);
    for (std::size_t round = 0; round < residuals_.size(); ++round) {
      StateWriter slots = writer.scope(residual_scope(round));
      save_slots(slots, layout(), residuals_[round].span);
    }
  }
  void load(const StateReader& reader) override {
    start_.load(reader);
    for (std::size_t round = 0; round < residuals_.size(); ++round)
      load_saved_slots(reader.scope(residual_scope(round)), layout(), residuals_[round].span);
  }

 private:
  [[nodiscard]] const SlotLayout& layout() const { return site().step.replica.store().layout(); }
  /// Other numbers of ranks form other partial sums, whose residuals start at zero.
  [[nodiscard]] std::string residual_scope(std::size_t round) const {
    const comm::Collectives& ranks = site().step.collectives;
    return "residual " + std::to_string(round) + " of rank " + std::to_string(ranks.rank()) + " of " +
           std::to_string(ranks.size());
  }

  bool meet(const comm::StepNumbers& numbers) override {
    if (channel_) channel_->begin(numbers.step);
    Stream &compute = site().step.compute, &communication = site().exchange.stream();
    const FlatSpan delta = mean().work_space(values().count);
    vector::cast(start_.span(), delta, compute);
    vector::scale(-1, delta, compute);
    vector::add(values(), delta, compute);
    communication.wait(compute.record());
    add_over_ranks(delta, communication);
    mean().receive(site().step.collectives);
    vector::add(start_.span(), delta, compute);
    site().step.kernels.mix(values(), delta, 0, site().agreement.scalars(), compute);
    site().step.kernels.mix(start_.span(), delta, 0, site().agreement.scalars(), compute);
    site().step.replica.refresh_working(values(), compute);
    return false;
  }

  /// Every rank takes part in every exchange, some with nothing to send or receive.
  void add_over_ranks(FlatSpan delta, Stream& stream) {
    const auto ranks = static_cast<unsigned>(site().step.collectives.size());
    const auto rank = static_cast<unsigned>(site().step.collectives.rank());
    const unsigned paired = std::bit_floor(ranks);
    const bool extra = rank >= paired, has_extra = rank + paired < ranks;
    const unsigned partner = extra ? rank - paired : rank + paired;
    unsigned round = 0;
    if (extra) compress(delta, round, rank);
    if (ranks > paired)
      swap(partner, extra ? delta : FlatSpan{}, has_extra ? received_.span : FlatSpan{}, stream);
    if (has_extra) add_received(delta, stream);
    for (unsigned distance = 1; distance < paired; distance *= 2) {
      if (!extra) compress(delta, round++, rank / distance);
      swap(rank ^ distance, extra ? FlatSpan{} : delta, extra ? FlatSpan{} : received_.span, stream);
      if (!extra) add_received(delta, stream);
    }
    if (ranks == paired) return;
    if (!extra) compress(delta, round, 0);
    swap(partner, has_extra ? delta : FlatSpan{}, extra ? delta : FlatSpan{}, stream);
  }

  /// Prepares the message of the next swap(). `holder` is equal for the ranks that hold the same `delta`.
  void compress(FlatSpan delta, unsigned round, unsigned holder) {
    if (!channel_) return;
    const auto key = static_cast<int>(holder * residuals_.size() + round);
    channel_->encode_delta(delta, residuals_[round].span, channel_->wire(0), key);
    channel_->decode(channel_->wire(0), {}, delta);
  }

  void swap(unsigned peer, FlatSpan mine, FlatSpan theirs, Stream& stream) {
    const comm::Send send{static_cast<int>(peer), channel_ ? channel_->wire(0) : mine};
    const comm::Recv receive{static_cast<int>(peer), channel_ ? channel_->wire(1) : theirs};
    site().step.collectives.exchange({&send, mine.count > 0 ? 1u : 0u},
                                     {&receive, theirs.count > 0 ? 1u : 0u}, stream);
    if (channel_ && theirs.count > 0) channel_->decode(receive.data, {}, theirs);
  }

  void add_received(FlatSpan delta, Stream& stream) {
    stream.host([this, delta] {
      for (const Slot& slot : layout().slots()) {
        const std::span<float> mine = delta.part(slot.offset, slot.stored_count).as<float>();
        add_adaptively(mine, received_.span.part(slot.offset, slot.stored_count).as<float>(), mine);
      }
    });
  }

  ModelCopy start_;                        ///< the model after the last synchronisation
  FlatArray received_;                     ///< another rank's delta
  std::unique_ptr<DeltaChannel> channel_;  ///< null without compression
  std::vector<FlatArray> residuals_;       ///< by round
};

SyncTraits describe_adasum(const SyncRequest& request) {
  SyncTraits traits = periodic_traits(request);
  traits.cpu_only = traits.local();
  traits.joins_shards = !traits.local();  // deltas have no weights
  if (traits.local())
    traits.transfers.push_back(
        {SyncTransfer::Route::doubling, SyncTransfer::Content::deltas, request.period});
  return traits;
}

}  // namespace

const SyncRegistry::Row kAdasum{
    "adasum", "adaptive summation: averages the replicas' updates if parallel, adds them if orthogonal",
    {},       make_rule<Adasum>,
    nullptr,  {.describe = describe_adasum}};

}  // namespace lockstep::trainer
