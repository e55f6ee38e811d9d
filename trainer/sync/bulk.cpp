// Bulk-synchronous training: every step applies the all-reduced gradients of all ranks. The all-reduce
// overlaps with the backward pass, and the replicas stay bitwise identical.
#include <functional>
#include <span>

#include "comm/compress/compression.h"
#include "comm/compress/own.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

class Bulk final : public Synchroniser {
 public:
  Bulk(const Options& /*options*/, const SyncContext& site) : site_(site) {
    if (site.model.shards().scatters())
      site.exchange.set_reduction(std::bind_front(&ModelUpdate::reduce_scatter, &site.model));
  }

  [[nodiscard]] bool recordable_in(std::int64_t step) const noexcept override {
    return compression().plain_in(step);
  }

  [[nodiscard]] std::int64_t averaged_microbatches() const noexcept override {
    return site_.options.global_microbatches;
  }

  void begin(const comm::StepNumbers& numbers) override { site_.exchange.begin(gradients(), numbers); }

  /// The loss is all-reduced before the gradients, so that nobody waits for it. With compression it follows
  /// them, because a non-finite gradient is never sent, and the loss carries that flag to all ranks.
  void losses_ready() override {
    if (!compression().any()) site_.agreement.sum(site_.exchange.stream());
  }

  void gradients_ready(int slots, const Event& ready) override {
    if (!blocks_) site_.exchange.complete(slots, ready);
  }

  void update() override {
    const std::int64_t squared = await_sums();
    site_.agreement.confirm(site_.exchange.stream());
    const Trace::Span span(site_.step.trace, "compute", "update", site_.step.compute);
    site_.agreement.decide(gradients().part(squared, gradients().count - squared));
    compression().accept_unless(&site_.agreement.scalars()->skip, site_.step.compute);
    site_.model.set_sending(site_.exchange.sends());
    site_.model.run(gradients(), site_.agreement.usage(), site_.exchange.stream());
  }

 private:
  [[nodiscard]] FlatSpan gradients() const { return site_.step.replica.store().gradients(); }
  [[nodiscard]] comm::Compression& compression() const noexcept { return site_.exchange.compression(); }

  /// Returns how many gradients have been squared already.
  std::int64_t await_sums() {
    Stream& compute = site_.step.compute;
    const Trace::Span span(site_.step.trace, "compute", "wait for sums", compute);
    site_.agreement.begin_wait();
    if (blocks_) site_.exchange.complete(site_.exchange.buckets().back().last_slot, compute.record());
    if (compression().any()) site_.agreement.sum(site_.exchange.stream(), compression().nonfinite());
    const std::int64_t squared = site_.model.shards().scatters() ? square_shards() : square_first();
    site_.exchange.finish(compute);
    compute.wait(site_.exchange.stream().record());
    site_.agreement.end_wait();
    return squared;
  }

  std::int64_t square_shards() {
    site_.agreement.add_shard_squares(gradients(), site_.model.shards().ranges(), site_.step.collectives,
                                      site_.exchange.stream());
    return gradients().count;
  }

  /// A GPU sums the squares of the completed buckets while the last is in flight. Not in reproducible mode,
  /// because the split depends on the bucket size.
  std::int64_t square_first() {
    const std::span<const comm::Bucket> buckets = site_.exchange.buckets();
    const bool alone = site_.step.collectives.size() == 1;
    if (site_.options.reproducible || alone || site_.step.replica.device().kind == DeviceKind::cpu) return 0;
    if (buckets.size() < 2) return 0;
    const std::int64_t first = buckets.back().range.first;
    site_.step.compute.wait(site_.exchange.summed(buckets[buckets.size() - 2].index));
    site_.agreement.end_wait();
    site_.agreement.add_first_squares(gradients().part(0, first));
    site_.agreement.begin_wait();
    return first;
  }

  SyncContext site_;
  /// The exchange blocks the host, so it runs within the wait, and not during the backward pass.
  bool blocks_ = comm::uses_own_compressor(compression().options());
};

SyncTraits describe_bulk(const SyncRequest& /*request*/) { return {}; }

}  // namespace

const SyncRegistry::Row kBulk{
    "bulk",  "synchronous data parallelism, as in PyTorch DDP: all-reduce the gradients in every step",
    {},      make_rule<Bulk>,
    nullptr, {.describe = describe_bulk, .is_periodic = false}};

}  // namespace lockstep::trainer
