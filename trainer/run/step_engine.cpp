#include "trainer/run/step_engine.h"

#include <utility>

#include "core/device/event_state.h"
#include "trainer/device/backends.h"
#include "trainer/sync/async/asynchronous_rule.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {

namespace {

/// Bytes of staging memory for the StepScalars at the end of a step, and at its start.
constexpr std::size_t kBeforeNorm = 256;
static_assert(2 * sizeof(StepScalars) <= kBeforeNorm);

}  // namespace

/// What the streams fill in while a step is in flight.
struct StepEngine::Record {
  StepResult result;
  Memory scalars;  ///< where the device's StepScalars are copied to, followed by what LocalNorm measured
  [[nodiscard]] StepScalars* at_start() const { return static_cast<StepScalars*>(scalars.data()) + 1; }
  [[nodiscard]] void* own_norm() const { return static_cast<std::byte*>(scalars.data()) + kBeforeNorm; }
  std::int64_t overlap = 0;  ///< see Synchroniser::overlap_in()
  bool finished = false;
};

struct StepEngine::Flight {
  std::shared_ptr<Record> record;
  Event done;
};

namespace {

/// Distinguishes the CUDA graph of a step without all-reduce.
constexpr std::int64_t kUnsent = std::int64_t{1} << 40;

/// Some compressors apply momentum before the all-reduce, so the optimizer must not apply it again.
Optimizer& without_compressor_momentum(const comm::Compression& compression, Optimizer& optimizer) {
  using comm::MomentumKind;
  const MomentumKind kind = compression.momentum();
  if (kind != MomentumKind::none) {
    optimizer.take_momentum(kind == MomentumKind::heavy_ball ? 0 : compression.exact_steps(),
                            kind == MomentumKind::refreshed);
  }
  return optimizer;
}

}  // namespace

StepEngine::StepEngine(Replica& replica, Optimizer& optimizer, comm::Collectives& collectives,
                       const StepOptions& options, Stream& compute)
    : context_{replica, collectives, compute, *device_kernels(replica.device()).step},
      options_(options),
      exchange_(replica.store().layout(), collectives, options.exchange),
      reduction_(context_, options.rule),
      model_(context_, without_compressor_momentum(exchange_.compression(), optimizer), reduction_, options),
      synchroniser_(make_synchroniser(options_, context_, exchange_, reduction_, model_)),
      labels_(options.mask.host != nullptr ? std::make_unique<LabelCounts>(context_, options_, *synchroniser_)
                                           : nullptr),
      own_norm_(options.own_norm ? std::make_unique<LocalNorm>(context_) : nullptr),
      microbatches_(context_, reduction_, own_norm_.get(), labels_.get(), options_),
      graphs_(context_, options.exchange.compression.tally),
      overlapped_(collectives, exchange_.stream()) {
  choose_graph_mode();  // before anything is enqueued: it may throw
  std::vector<int> bucket_ends;
  for (const comm::Bucket& bucket : buckets()) bucket_ends.push_back(bucket.last_slot);
  replica.module().set_bucket_ends(bucket_ends);
  model_.begin();
}

StepEngine::~StepEngine() {
  try {
    context_.compute.synchronize();
  } catch (const Error&) {  // collect() reports it
  }
}

void StepEngine::choose_graph_mode() {
  if (options_.record == StepOptions::Record::never) return;
  if (!can_record(context_.replica.device())) {
    why_not_recorded_ = "the device does not support graph capture";
  } else if (!context_.replica.spec().capturable) {
    why_not_recorded_ = "the module does not support capture";
  } else if (!context_.collectives.capturable()) {
    why_not_recorded_ = "communication is staged through host memory";
  } else if (!options_.sync.traits.capturable || (options_.sync.traits.bulk() && !compression().plain())) {
    why_not_recorded_ = "compression or synchronisation needs values from the host in each step";
  }
  if (options_.record == StepOptions::Record::always && !why_not_recorded_.empty()) {
    throw Error(Fault::config, "device.cuda.graph is on, but " + why_not_recorded_,
                "set device.cuda.graph to auto");
  }
  uses_graphs_ = why_not_recorded_.empty();
}

std::shared_ptr<StepEngine::Record> StepEngine::open_record(const StepOpening& opening,
                                                            const StepRequests& requests) {
  auto record = std::make_shared<Record>();
  record->result.step = opening.step;
  record->result.rate = opening.rate;
  record->result.agreed = synchroniser_->agrees_in(opening.step);
  record->result.sent = exchange_.sends();
  record->overlap = synchroniser_->overlap_in(opening.step);
  if (record->overlap > 0) overlapped_.begin_step();
  if (staging_.empty())
    staging_.push_back(
        allocate_staging(context_.replica.device(), kBeforeNorm + (own_norm_ ? own_norm_->bytes() : 0)));
  record->scalars = std::move(staging_.back());
  staging_.pop_back();
  reduction_.open(opening, requests.stop);
  if (own_norm_) reduction_.read(record->at_start());  // the norm includes this loss scale
  return record;
}

void StepEngine::close_record(const std::shared_ptr<Record>& record) {
  if (record->overlap > 0) overlapped_.end_step();
  record->result.reported = record->result.step - synchroniser_->reports_age();
  record->result.staleness = synchroniser_->staleness();
  reduction_.read(static_cast<StepScalars*>(record->scalars.data()));
  if (own_norm_) own_norm_->read(record->own_norm());
  context_.kernels.note(context_.compute, [this, record, delayed = synchroniser_->delayed_reports()] {
    StepResult& result = record->result;
    const std::int64_t sent = sent_bytes();
    result.wire_bytes = result.new_bytes = sent - std::exchange(counted_bytes_, sent);
    if (result.agreed) result.compressed = delayed ? *delayed : exchange_.report().compressed;
    record->finished = true;
  });
  flights_.push_back({record, context_.compute.record()});
}

void StepEngine::enqueue(std::int64_t step, float rate, data::Loader& loader, const StepRequests& requests) {
  // A launcher may kill the ranks within 1 s, so a CPU step polls for a stop just before its all-reduce.
  const bool polls_late = context_.replica.device() == Device{};
  const bool stop = !polls_late && requests.stop && requests.stop();
  const std::int64_t not_taken = asynchronous() != nullptr ? step - asynchronous()->local_steps() : 0;
  const StepOpening opening{.step = step,
                            .rate = rate,
                            .mean = 1.0f / static_cast<float>(synchroniser_->averaged_microbatches()),
                            .asks = (stop ? kAskStop : 0) + (requests.save ? kAskSave : 0),
                            .idle_steps = model_.idle_steps() + not_taken};
  if (context_.trace != nullptr) context_.trace->enter(step);
  if (enqueued_ == 0)  // bytes sent during start-up belong to no step
    context_.kernels.note(context_.compute, [this] { counted_bytes_ = sent_bytes(); });
  const auto record = open_record(opening, polls_late ? requests : StepRequests{});
  const std::vector<LossWeight> weights =
      labels_ && !labels_->late() ? labels_->weights(step, loader, reduction_) : std::vector<LossWeight>();
  const std::size_t per_microbatch = weights.size() / static_cast<std::size_t>(options_.microbatches);
  for (std::int64_t j = 0; j < options_.microbatches; ++j) {
    microbatches_.feed(loader, step, model_.ema().values());
    microbatches_.weigh(
        std::span(weights).subspan(static_cast<std::size_t>(j) * per_microbatch, per_microbatch));
    microbatch(j, opening);
  }
  close_record(record);
  ++enqueued_;
}

void StepEngine::set_share(const StepShare& share) {
  options_.microbatches = share.own.front();
  options_.replica_microbatches = share.replica;
  if (labels_) labels_->expect(share.own);
  if (!share.recapture) return;
  graphs_.clear();
  eager_step_ = enqueued_;
}

void StepEngine::microbatch(std::int64_t j, const StepOpening& opening) {
  const auto work = [&] { microbatches_.run(j, opening, *synchroniser_); };
  // The first step cannot be captured: libraries initialise and scratch memory grows.
  const bool first = enqueued_ == eager_step_;
  if (!uses_graphs_ || context_.trace != nullptr || first || !synchroniser_->recordable_in(opening.step))
    return work();
  const std::int64_t key = microbatches_.recording_key(j) + (exchange_.sends() ? 0 : kUnsent);
  if (!graphs_.run(key, work)) return;
  exchange_.replayed();
  synchroniser_->replayed();
}

std::int64_t StepEngine::sent_bytes() const {
  return context_.collectives.traffic().bytes + synchroniser_->sent_bytes() + graphs_.sent_bytes();
}

StepResult StepEngine::collect() {
  Flight flight = std::move(flights_.front());
  flights_.pop_front();
  flight.done.wait();
  StepResult& result = flight.record->result;
  const auto& scalars = *static_cast<const StepScalars*>(flight.record->scalars.data());
  // On a GPU the event also carries the failures of later steps, so only the scalars show whether this
  // step was applied.
  const auto failure = flight.done.state()->failure();
  const bool intact = !failure || (saves_alone() && failure->fault() == Fault::communication);
  if (!flight.record->finished || !intact || scalars.step != result.step || scalars.skip == kSkipFailed) {
    context_.compute.synchronize();
    throw Error(Fault::communication, "step " + std::to_string(result.step) + " failed on another rank",
                "check the other ranks' logs for a failed rank or network link");
  }
  if (flight.record->overlap > 0) {
    const auto bytes = overlapped_.collect(flight.record->overlap);
    result.wire_bytes = bytes.value_or(0);
    result.bytes_pending = !bytes;
  }
  result.loss = scalars.loss;
  if (own_norm_) {
    const double unscaled = 1 / static_cast<double>(flight.record->at_start()->loss_scale);
    result.own_square = own_norm_->sum(flight.record->own_norm()) * unscaled * unscaled;
  }
  result.gradient_norm = scalars.gradient_norm;
  result.skipped = scalars.skip == kSkipNonfinite;
  result.overflowed = scalars.skip == kSkipOverflow;
  result.loss_scale = scalars.loss_scale;
  result.stop = result.agreed && asks_to_stop(scalars.asked);
  result.save = result.agreed && asks_to_save(scalars.asked);
  result.ended_s = 1e-9 * static_cast<double>(scalars.wait_ended_ns);
  result.exposed_comm_s = static_cast<double>(scalars.waited_s);
  const auto phase_s = [&](StepPhase phase) {
    return static_cast<double>(scalars.phase_s[static_cast<int>(phase)]);
  };
  result.forward_s = phase_s(StepPhase::forward);
  result.backward_s = phase_s(StepPhase::backward);
  result.update_s = phase_s(StepPhase::update);
  staging_.push_back(std::move(flight.record->scalars));
  return result;
}

int StepEngine::in_flight() const noexcept { return static_cast<int>(flights_.size()); }

void StepEngine::set_trace(Trace* trace) noexcept {
  context_.trace = trace;
  exchange_.set_trace(trace);
}

void StepEngine::acknowledge() {
  reduction_.acknowledge();
  synchroniser_->skipped();
}

void StepEngine::average_replicas() {
  if (!synchroniser_->out_of_sync() || !own_model_.entries.empty()) return;
  StateWriter own(own_model_);
  save_replica(own);
  model_.save_shard(own);
  exchange_.stream().synchronize();
  const std::int64_t of_steps = sent_bytes();
  synchroniser_->average_replicas();
  context_.compute.synchronize();
  counted_bytes_ += sent_bytes() - of_steps;
}

void StepEngine::restore_local() {
  if (own_model_.entries.empty()) return;
  load_replica(StateReader(own_model_));
  own_model_.entries.clear();
}

std::int64_t StepEngine::drain() {
  if (enqueued_ == 0) return 0;
  exchange_.stream().synchronize();
  const std::int64_t sent = sent_bytes();
  return sent - std::exchange(counted_bytes_, sent);
}

void StepEngine::save(StateWriter& writer) const {
  save_replica(writer);
  StateWriter model = writer.scope("model");
  context_.replica.store().save_frozen(model);
}

void StepEngine::synchronize() {
  exchange_.stream().record().wait();
  context_.compute.synchronize();
}

std::int64_t StepEngine::save_alone(StateWriter& writer) const {
  const std::int64_t applied = model_.applied().steps;
  if (applied == 0) return 0;
  StateWriter rule = writer.scope("sync"), model = writer.scope("model");
  const std::int64_t step = synchroniser_->save_alone(rule, applied);
  model_.save_alone(writer, step);
  reduction_.save(writer);
  context_.replica.store().save_frozen(model);
  return step;
}

void StepEngine::load(const StateReader& reader) {
  context_.compute.synchronize();
  context_.replica.store().load_frozen(reader.scope("model"));
  load_replica(reader);
}

void StepEngine::save_replica(StateWriter& writer) const {
  model_.save(writer);
  reduction_.save(writer);
  StateWriter rule = writer.scope("sync");
  synchroniser_->save(rule);
}

void StepEngine::load_replica(const StateReader& reader) {
  context_.compute.synchronize();  // what the constructor enqueued would overwrite what is loaded
  reduction_.load(reader);
  model_.load(reader);
  synchroniser_->load(reader.scope("sync"));
  context_.compute.synchronize();
}

bool StepEngine::load_own(const StateReader& reader) {
  synchroniser_->load_own(reader.scope("sync"));
  const StateReader replica = reader.scope(kReplicaScope);
  if (keeps_one_model() || !replica.any() || !synchroniser_->same_groups(replica.scope("sync"))) return false;
  load_replica(replica);
  synchroniser_->skipped();
  return true;
}

void StepEngine::save_own(StateWriter& writer) const {
  StateWriter compression_state = writer.scope("compression");
  compression().save(compression_state);
  model_.save_own(writer);
  StateWriter rule = writer.scope("sync");
  synchroniser_->save_own(rule);
  writer.scope(kReplicaScope).all_of(own_model_);
}

std::string overflow_text(const StepResult& result) {
  return "step " + std::to_string(result.step) + " overflowed f16 and was skipped: the loss scale is now " +
         std::to_string(static_cast<std::int64_t>(result.loss_scale));
}

}  // namespace lockstep::trainer
