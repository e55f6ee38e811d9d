#include "trainer/step/model_update.h"

#include <algorithm>
#include <variant>

namespace lockstep::trainer {

namespace {

constexpr auto kIdleSteps = "idle_steps";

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

std::string sharding_text(const Optimizer& optimizer, const SlotLayout& layout, int ranks) {
  const auto bytes = static_cast<std::size_t>(optimizer.state_bytes_per_parameter());
  const auto whole = static_cast<std::size_t>(layout.stored_count());
  const auto part = static_cast<std::size_t>(largest_part(layout, ranks));
  return "optimizer state: at most " + bytes_text(part * bytes) + " of " + bytes_text(whole * bytes) +
         " per rank, sharded across " + std::to_string(ranks) + " rank(s)";
}

ModelUpdate::ModelUpdate(const StepContext& site, Optimizer& optimizer, const StepReduction& agreement,
                         const StepOptions& options)
    : site_(site),
      optimizer_(optimizer),
      scalars_(agreement.scalars()),
      statistics_(agreement.statistics().part(0, site.replica.store().state().count)),
      ema_(site, options.ema),
      shares_(momentum_of_state(site.replica)) {
  const SlotLayout& layout = site.replica.store().layout();
  const comm::Collectives& ranks = site.collectives;
  if (options.shard && ranks.size() > 1) parts_ = cut_parts(layout, ranks.size());
  optimizer_.allocate_state(parts_.empty() ? whole_of(layout)
                                           : parts_[static_cast<std::size_t>(ranks.rank())]);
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

void ModelUpdate::run(FlatSpan gradients, FlatSpan used, Stream& communication) {
  const bool on_host = site_.replica.device() == Device{};
  if (on_host) site_.compute.host([this] { updating_.acquire(); });
  update(gradients, used, communication);
  if (!on_host) return;
  site_.compute.host([this] {
    if (scalars_->skip != kSkipNonfinite) updates_done_ = scalars_->step + 1;
    updating_.release();
  });
}

void ModelUpdate::update(FlatSpan gradients, FlatSpan used, Stream& communication) {
  ParameterStore& store = site_.replica.store();
  Stream& compute = site_.compute;
  optimizer_.step(store.values(), gradients, scalars_, compute, site_.replica.working(), used);
  if (sharded()) gather_values(communication);
  if (store.state().count > 0)
    site_.kernels.update_state(store.state(), statistics_, shares_.span, scalars_, compute);
  ema_.update(scalars_);
}

/// A skipped step sends what was there: the host decides nothing within a step.
void ModelUpdate::gather_values(Stream& communication) {
  comm::Collectives& ranks = site_.collectives;
  const FlatSpan values = site_.replica.store().values();
  const auto part = [&](int rank) {
    const StateRange& own = parts_[static_cast<std::size_t>(rank)];
    return values.part(own.first, own.count);
  };
  std::vector<comm::Send> sends;
  std::vector<comm::Recv> receives;
  // Rank by rank from the next one on, so that not all send to the same one first.
  for (int i = 1; i < ranks.size(); ++i) {
    const int to = (ranks.rank() + i) % ranks.size();
    const int from = (ranks.rank() + ranks.size() - i) % ranks.size();
    if (part(ranks.rank()).count > 0) sends.push_back({to, part(ranks.rank())});
    if (part(from).count > 0) receives.push_back({from, part(from)});
  }
  communication.wait(site_.compute.record());
  site_.kernels.begin_wait(scalars_, site_.compute);
  ranks.exchange(sends, receives, communication);
  site_.compute.wait(communication.record());
  site_.kernels.end_wait(scalars_, site_.compute);
  site_.replica.refresh_working(values, site_.compute);
}

bool ModelUpdate::between(std::chrono::milliseconds patience,
                          const std::function<void(std::int64_t done)>& look) {
  if (!updating_.try_acquire_for(patience)) return false;
  const std::int64_t done = updates_done_;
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

void ModelUpdate::save(StateWriter& writer) const {
  StateWriter model = writer.scope("model");
  site_.replica.store().save_trained(model);
  if (!sharded()) {
    StateWriter optimizer = writer.scope("optimizer");
    optimizer_.save(optimizer);
  }
  ema_.save(writer);
  if (idle_steps_ > 0) writer.integer(kIdleSteps, idle_steps_);
}

void ModelUpdate::save_own(StateWriter& writer) const {
  if (!sharded()) return;
  StateWriter optimizer = writer.scope("optimizer");
  optimizer_.save(optimizer);
}

void ModelUpdate::load(const StateReader& reader) {
  ParameterStore& store = site_.replica.store();
  store.load_trained(reader.scope("model"));
  optimizer_.load(reader.scope("optimizer"));
  ema_.load(reader);
  idle_steps_ = idle_steps(reader);
  site_.replica.refresh_working(store.values(), site_.compute);
}

}  // namespace lockstep::trainer
