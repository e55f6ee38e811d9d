#include "trainer/step/model_update.h"

#include <algorithm>

namespace lockstep::trainer {

namespace {

constexpr auto kIdleSteps = "idle_steps";

const char* scope_of(const Optimizer& optimizer) {
  return optimizer.opaque() ? kOpaqueOptimizer : "optimizer";
}

/// Share of new statistics per element of the state array: the momentum of the batch norm that owns it.
FlatArray momentum_of_state(const Replica& replica) {
  const SlotLayout& layout = replica.store().state_layout();
  std::vector<float> shares(static_cast<std::size_t>(layout.stored_count()), 0.0f);
  for (std::size_t i = 0; i < layout.slots().size(); ++i) {
    const Slot& slot = layout.slots()[i];
    std::fill_n(shares.begin() + slot.offset, slot.stored_count, replica.spec().buffer_momenta[i]);
  }
  FlatArray array = make_array(replica.device(), Dtype::f32, static_cast<std::int64_t>(shares.size()));
  copy_from_host(shares.data(), array.span);
  return array;
}

}  // namespace

ModelUpdate::ModelUpdate(const StepContext& site, Optimizer& optimizer, const StepReduction& agreement,
                         const StepOptions& options)
    : site_(site),
      optimizer_(optimizer),
      scalars_(agreement.scalars()),
      statistics_(agreement.statistics().part(0, site.replica.store().state().count)),
      shards_(site.replica.store().layout(), options, site.collectives.rank(), site.collectives.size(),
              site.collectives.prefers_regular_chunks()),
      group_(&site.collectives),
      ema_(site, options.ema),
      shares_(momentum_of_state(site.replica)),
      counts_(site.replica.device() == Device{} || !options.sync.traits.bulk() ||
              options.exchange.compression.any()),
      applied_(make_array(site.replica.device(), Dtype::i64, sizeof(AppliedUpdates) / sizeof(std::int64_t))) {
  if (sharded()) {
    optimizer_.allocate_shard(shards_.ranges(), shards_.scope());
  } else {
    optimizer_.allocate_state(whole_of(site.replica.store().layout()));
  }
  if (site.replica.spec().reports_usage) optimizer_.track_usage();
  if (!options.sync.traits.local() && options.exchange.compression.any()) optimizer_.update_once_used();
}

void ModelUpdate::begin() {
  ema_.begin();
  site_.replica.refresh_working(site_.replica.store().values(), site_.compute);
}

void ModelUpdate::idle(std::int64_t step) noexcept {
  if (step <= last_idle_) return;
  last_idle_ = step;
  ++idle_steps_;
}

std::int64_t ModelUpdate::idle_steps(const StateReader& saved) {
  return saved.has(kIdleSteps) ? saved.integer(kIdleSteps) : 0;
}

void ModelUpdate::add_idle_steps(StateMap& saved, std::int64_t steps) {
  const std::int64_t before = idle_steps(StateReader(saved));
  saved.entries.erase(kIdleSteps);
  StateWriter(saved).integer(kIdleSteps, before + steps);
}

void ModelUpdate::run(FlatSpan gradients, FlatSpan used, Stream& communication) {
  exclusively([&] {
    update(gradients, used, communication);
    if (counts_)
      site_.kernels.count(static_cast<AppliedUpdates*>(applied_.span.data), scalars_, site_.compute);
  });
}

void ModelUpdate::exclusively(const std::function<void()>& work) {
  if (exclusive_ || site_.replica.device() != Device{}) return work();
  site_.compute.host([this] { updating_.acquire(); });
  exclusive_ = true;
  work();
  exclusive_ = false;
  site_.compute.host([this] { updating_.release(); });
}

void ModelUpdate::receive(const Receipt& receipt, Stream& communication, const std::function<void()>& first) {
  if (exclusive_) site_.compute.host([this] { updating_.release(); });
  if (first) first();
  site_.compute.wait(communication.record());
  if (exclusive_) site_.compute.host([this] { updating_.acquire(); });
  receipt.check(&scalars_->skip, site_.compute);
}

AppliedUpdates ModelUpdate::applied() const {
  AppliedUpdates on_host;
  copy_to_host(applied_.span, &on_host);
  return on_host;
}

void ModelUpdate::update(FlatSpan gradients, FlatSpan used, Stream& communication) {
  ParameterStore& store = site_.replica.store();
  Stream& compute = site_.compute;
  if (shards_.reduces_norms()) {
    const FlatSpan squares = optimizer_.measure_norms(store.values(), gradients, scalars_, compute, used);
    count_wait([&] {
      communication.wait(compute.record());
      group_->sum(squares, communication);
      compute.wait(communication.record());
    });
  }
  // First, because the hooks of a PyTorch optimizer may read and change the state.
  if (store.state().count > 0)
    site_.kernels.update_state(store.state(), statistics_, shares_.span, scalars_, compute);
  optimizer_.step(store.values(), gradients, scalars_, compute, site_.replica.working(), used);
  if (sharded()) {  // also in a skipped step, because the host decides nothing within a step
    if (sends_) count_wait([&] { all_gather(store.values(), communication); });
    site_.replica.refresh_working(store.values(), compute);
  }
  ema_.update(scalars_);
}

void ModelUpdate::count_wait(const std::function<void()>& work) {
  site_.kernels.begin_wait(scalars_, site_.compute);
  work();
  site_.kernels.end_wait(scalars_, site_.compute);
}

void ModelUpdate::reduce_scatter(const comm::Bucket& bucket, FlatSpan gradients, Stream& communication) {
  for (const auto& [index, range, chunks] : shards_.sections())
    if (index == bucket.index)
      group_->reduce_scatter(gradients.part(range.first, range.count), chunks, communication, index);
}

void ModelUpdate::all_gather(FlatSpan array, Stream& communication) {
  communication.wait(site_.compute.record());
  for (const ShardPlan::Section& section : shards_.sections())
    group_->all_gather(array.part(section.range.first, section.range.count), section.chunks, communication);
  site_.compute.wait(communication.record());
}

bool ModelUpdate::between(std::chrono::milliseconds patience,
                          const std::function<void(std::int64_t done)>& look) {
  // Nothing pauses the updates of a GPU, so a copy would mix steps.
  if (site_.replica.device() != Device{} || !updating_.try_acquire_for(patience)) return false;
  const std::int64_t done = applied().steps;
  try {
    if (done > 0) look(done);
  } catch (...) {
    updating_.release();
    throw;
  }
  updating_.release();
  return done > 0;
}

bool ModelUpdate::hold() {
  if (site_.replica.device() != Device{}) return false;
  updating_.acquire();
  return true;
}

void ModelUpdate::save(StateWriter& writer) const { save(writer, idle_steps_); }

/// The count is negative for an asynchronous group that has taken more steps than the run.
void ModelUpdate::save_alone(StateWriter& writer, std::int64_t steps) const {
  save(writer, steps - applied().updates);
}

void ModelUpdate::save(StateWriter& writer, std::int64_t idle_count) const {
  StateWriter model = writer.scope("model");
  site_.replica.store().save_trained(model);
  StateWriter optimizer = writer.scope(scope_of(optimizer_));
  optimizer_.save(optimizer);
  ema_.save(writer);
  if (idle_count != 0) writer.integer(kIdleSteps, idle_count);
}

void ModelUpdate::save_shard(StateWriter& writer) const {
  StateWriter optimizer = writer.scope("optimizer");
  optimizer_.save_shard(optimizer);
}

void ModelUpdate::save_own(StateWriter& writer) const {
  if (shards_.first_replica()) save_shard(writer);
}

void ModelUpdate::load(const StateReader& reader) {
  ParameterStore& store = site_.replica.store();
  store.load_trained(reader.scope("model"));
  optimizer_.load(reader.scope(scope_of(optimizer_)));
  ema_.load(reader);
  idle_steps_ = idle_steps(reader);
  site_.replica.refresh_working(store.values(), site_.compute);
}

}  // namespace lockstep::trainer
