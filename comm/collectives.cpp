#include "comm/collectives.h"

#include <spdlog/fmt/fmt.h>

#include <atomic>
#include <map>
#include <utility>

#include "comm/allreduce/runner.h"
#include "comm/collective_plans.h"
#include "comm/link_probe.h"
#include "comm/note.h"
#include "comm/rank_group.h"
#include "core/device/memory.h"
#include "core/vector/vector.h"

namespace lockstep::comm {

namespace {

/// Scratch that grows. Blocks that enqueued work may still use are kept until their event has passed.
class Scratch {
 public:
  FlatSpan get(Device device, Dtype dtype, std::int64_t count, Stream& stream) {
    const std::size_t bytes = static_cast<std::size_t>(count) * size_of(dtype);
    if (bytes > memory_.bytes()) {
      std::erase_if(retired_, [](const auto& each) { return each.first.complete(); });
      if (memory_.bytes() > 0) retired_.emplace_back(stream.record(), std::move(memory_));
      memory_ = allocate(device, bytes);
    }
    return {memory_.data(), count, dtype, device};
  }

 private:
  Memory memory_;
  std::vector<std::pair<Event, Memory>> retired_;
};

class PlannedCollectives final : public Collectives {
 public:
  PlannedCollectives(std::unique_ptr<Transport> transport, std::shared_ptr<const Schedule> schedule,
                     Topology topology)
      : transport_(std::move(transport)), schedule_(std::move(schedule)), topology_(std::move(topology)) {}

  [[nodiscard]] int rank() const noexcept override { return transport_->rank(); }
  [[nodiscard]] int size() const noexcept override { return transport_->size(); }
  [[nodiscard]] Topology topology() const override { return topology_; }
  void plan_for_placement(const Topology& placement) override {
    topology_ = placement.with_latency_bytes(topology_.latency_bytes());
  }
  [[nodiscard]] std::int64_t elements_sent_in_sum(std::int64_t count) override {
    return plan_for(count).cost().elements;
  }

  void sum(FlatSpan data, Stream& stream, int bucket) override {
    const Operation operation = next(schedule_->name(), data, bucket);
    if (size() == 1) return;
    if (schedule_->library() && transport_->library_sum(data, operation, stream))
      return count_nominal(data, 2, stream);
    const Plan& plan = plan_for(data.count);
    if (schedule_->shared() && plan.rounds.size() <= 2 &&
        transport_->shared_sum(plan, data, operation, stream)) {
      return;
    }
    run(plan, data, operation, stream);
  }

  void reduce_scatter(FlatSpan data, const Chunks& chunks, Stream& stream, int bucket) override {
    const Operation operation = next("reduce-scatter", data, bucket);
    const ChunkPlans& plans = plans_for(chunks, data);
    if (plans.library != nullptr && plans.library->reduce_scatter(data, operation, stream))
      return count_nominal(data, 1, stream);
    run(plans.reduce_scatter, data, operation, stream);
  }

  void all_gather(FlatSpan data, const Chunks& chunks, Stream& stream) override {
    const Operation operation = next("all-gather", data, -1);
    const ChunkPlans& plans = plans_for(chunks, data);
    if (plans.library != nullptr && plans.library->all_gather(data, operation, stream))
      return count_nominal(data, 1, stream);
    run(plans.all_gather, data, operation, stream);
  }

  [[nodiscard]] bool prefers_regular_chunks() const noexcept override {
    return schedule_->library() && transport_->chunk_library() != nullptr;
  }

  Memory shared_memory(std::size_t bytes) override {
    return schedule_->shared() || schedule_->library() ? transport_->shared_memory(bytes) : Memory{};
  }

  MappedMemory* mapped_memory() noexcept override { return transport_->mapped_memory(); }

  void gather(FlatSpan mine, FlatSpan all, Stream& stream) override {
    const Operation operation = next("gather", all, -1);
    if (all.count != size() * mine.count || all.dtype != mine.dtype) {
      throw Error(Fault::internal, fmt::format("gather of {} elements from {} ranks into an array of {}",
                                               mine.count, size(), all.count));
    }
    const FlatSpan block = all.part(rank() * mine.count, mine.count);
    if (block.data != mine.data && mine.count > 0) vector::cast(mine, block, stream);
    run(gather_plan(rank(), size(), mine.count), all, operation, stream);
  }

  void broadcast(FlatSpan data, int root, Stream& stream) override {
    const Operation operation = next("broadcast", data, -1);
    run(broadcast_plan(rank(), size(), root, data.count), data, operation, stream);
  }

  void exchange(std::span<const Send> sends, std::span<const Recv> receives, Stream& stream) override {
    Operation operation = next("exchange", {}, -1);
    for (const Send& send : sends) operation.bytes += static_cast<std::int64_t>(send.data.bytes());
    transport_->transfer(sends, receives, operation, stream);
  }

  void barrier(Stream& stream) override {
    const FlatSpan token = barrier_token_.get(stream.device(), Dtype::u8, 2, stream);
    run(barrier_plan(rank(), size()), token, next("barrier", token, -1), stream);
  }

  [[nodiscard]] bool capturable() const noexcept override { return size() == 1 || transport_->capturable(); }
  void replayed(std::int64_t bytes, const Event& begin, const Event& end, Stream& stream) override {
    transport_->watch({"recorded work", ++sequence_, -1, bytes}, begin, end, stream);
  }
  [[nodiscard]] Traffic traffic() const noexcept override {
    const Traffic counted = transport_->traffic();
    return {counted.messages + nominal_messages_.load(), counted.bytes + nominal_bytes_.load()};
  }
  [[nodiscard]] std::unique_ptr<Collectives> duplicate() override {
    return std::make_unique<PlannedCollectives>(transport_->duplicate(), schedule_, topology_);
  }
  [[nodiscard]] std::unique_ptr<Collectives> among(std::vector<int> ranks) override {
    std::unique_ptr<Transport> group = split_transport(*transport_, ranks);
    return std::make_unique<PlannedCollectives>(std::move(group), schedule_, topology_of(ranks, topology_));
  }

 private:
  struct ChunkPlans {
    Plan reduce_scatter, all_gather;
    ChunkLibrary* library = nullptr;
  };

  const ChunkPlans& plans_for(const Chunks& chunks, const FlatSpan& data) {
    if (chunks.size() != size() || std::ssize(chunks.bounds) != size() + 1 ||
        chunks.bounds.back() != data.count) {
      throw Error(Fault::internal, fmt::format("{} chunks do not split {} elements among {} ranks",
                                               chunks.size(), data.count, size()));
    }
    const auto [plans, added] = chunk_plans_.try_emplace(chunks);
    if (added) {
      const bool library = prefers_regular_chunks() && chunks.regular() && size() > 1 && data.count > 0;
      plans->second = {reduce_scatter_plan(rank(), chunks), all_gather_plan(rank(), chunks),
                       library ? transport_->chunk_library() : nullptr};
    }
    return plans->second;
  }

  /// MPI and NCCL do not report what their collectives send, so these count as `passes` around a ring, like
  /// the bus bandwidth of nccl-tests.
  void count_nominal(const FlatSpan& data, std::int64_t passes, Stream& stream) {
    if (data.count == 0) return;
    const std::int64_t messages = passes * (size() - 1);
    note(stream, [this, messages, bytes = messages * static_cast<std::int64_t>(data.bytes()) / size()] {
      nominal_messages_ += messages;
      nominal_bytes_ += bytes;
    });
  }

  Operation next(std::string_view name, const FlatSpan& data, int bucket) {
    return {name, ++sequence_, bucket, static_cast<std::int64_t>(data.bytes())};
  }

  /// Buckets come again every step: their plans are kept.
  const Plan& plan_for(std::int64_t count) {
    const auto found = plans_.find(count);
    if (found != plans_.end()) return found->second;
    return plans_.emplace(count, schedule_->plan(rank(), topology_, count)).first->second;
  }

  void run(const Plan& plan, FlatSpan data, const Operation& operation, Stream& stream) {
    const FlatSpan scratch = scratch_.get(data.device, data.dtype, scratch_elements(plan), stream);
    run_plan(plan, data, scratch, *transport_, operation, stream);
  }

  std::unique_ptr<Transport> transport_;
  std::shared_ptr<const Schedule> schedule_;
  Topology topology_;
  std::map<std::int64_t, Plan> plans_;
  std::map<Chunks, ChunkPlans> chunk_plans_;
  Scratch scratch_;
  Scratch barrier_token_;
  std::int64_t sequence_ = 0;
  std::atomic<std::int64_t> nominal_messages_{0}, nominal_bytes_{0};
};

}  // namespace

std::unique_ptr<Collectives> make_collectives(std::unique_ptr<Transport> transport,
                                              std::shared_ptr<const Schedule> schedule) {
  Topology topology = transport->topology();
  if (schedule->follows_link() && transport->has_unknown_link())
    topology = topology.with_latency_bytes(measure_latency_bytes(*transport));
  return std::make_unique<PlannedCollectives>(std::move(transport), std::move(schedule), topology);
}

}  // namespace lockstep::comm
