// DiLoCo: replicas train locally for `period` steps, each with its own optimizer state. Their mean delta is
// the pseudo-gradient of an outer optimizer, from whose model all continue. Douillard et al., "DiLoCo:
// Distributed Low-Communication Training of Language Models", 2023. With outer learning rate 1 and no outer
// momentum, this is local SGD with local momenta. Ranks send deltas, which can be compressed.
//
// Streaming DiLoCo (Douillard et al., 2025) synchronises fragments of the model in turn, each once per
// period. The all-reduce overlaps with the next `delay` steps; `blend` keeps a fraction of the local values.
#include <algorithm>
#include <optional>
#include <string>
#include <vector>

#include "comm/compress/compression.h"
#include "core/vector/vector.h"
#include "trainer/sync/local_steps.h"
#include "trainer/sync/model_copy.h"
#include "trainer/sync/outer_step.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kDilocoSettings[] = {
    {"rate", SettingType::real, "0.7", "learning rate of the outer optimizer", "(0,inf)"},
    {"momentum", SettingType::real, "0.9", "Nesterov momentum of the outer optimizer", "[0,1)"},
    {"fragments", SettingType::integer, "1",
     "number of model fragments that are synchronised in turn (Streaming DiLoCo); must divide sync.period, "
     "and each needs at least one bucket",
     "[1,inf)"},
    {"delay", SettingType::integer, "0",
     "training steps that overlap with a fragment's all-reduce; must be less than sync.period / fragments",
     "[0,inf)"},
    {"blend", SettingType::real, "0",
     "fraction of a replica's local parameters that is kept when a synchronised fragment is merged", "[0,1)"},
    {"residual_decay", SettingType::real, "1",
     "fraction of the compression residual (error feedback) kept between synchronisations; values such as "
     "0.95 decay old errors",
     "(0,1]"},
};

OuterRule outer_rule(const Options& options) {
  return {static_cast<float>(options.real("rate")), static_cast<float>(options.real("momentum"))};
}

std::vector<Error> fragment_conflicts(const Options& options, std::int64_t period) {
  const std::int64_t fragments = options.integer("fragments");
  std::vector<Error> conflicts;
  const auto reject = [&](const std::string& what, const std::string& hint) {
    conflicts.emplace_back(Fault::config, what, hint);
  };
  if (period % fragments != 0)
    reject(options.where("fragments") + ": " + std::to_string(fragments) +
               " fragments do not divide a period of " + std::to_string(period) + " steps",
           "set sync.period to a multiple of " + std::to_string(fragments));
  if (options.integer("delay") >= std::max<std::int64_t>(period / fragments, 1))
    reject(options.where("delay") + ": a fragment must arrive before the next one is sent, " +
               std::to_string(period / fragments) + " steps later",
           "lower sync.diloco.delay");
  return conflicts;
}

class Diloco final : public LocalSteps {
 public:
  Diloco(const Options& options, const SyncContext& site)
      : LocalSteps(site, site.options.sync.period / options.integer("fragments")),
        rule_(outer_rule(options)),
        fragments_(options.integer("fragments")),
        delay_(options.integer("delay")),
        blend_(static_cast<float>(options.real("blend"))),
        anchor_(make_values(site)),
        momentum_(make_values(site)),
        delta_(make_values(site)),
        decision_(make_array(site.step.replica.device(), Dtype::f32, sizeof(StepScalars) / sizeof(float))),
        rejected_(make_array(site.step.replica.device(), Dtype::f32, 2)),
        receipt_(site.step, site.agreement.scalars()) {
    start_here();
    site.step.compute.synchronize();
  }
  ~Diloco() override { await_sent(); }

  [[nodiscard]] bool recordable_in(std::int64_t step) const noexcept override {
    return LocalSteps::recordable_in(step) && !(arriving_ && arriving_->due == step);
  }
  [[nodiscard]] bool blocks_on_exchange() const noexcept override { return fragments_ == 1 && delay_ == 0; }
  [[nodiscard]] std::int64_t overlap_in(std::int64_t /*step*/) const noexcept override { return delay_; }
  [[nodiscard]] std::string text() const override;
  void average_replicas() override;
  void save(StateWriter& writer) const override;
  /// Omits a fragment in flight, whose delta the replica still holds.
  std::int64_t save_alone(StateWriter& writer, std::int64_t steps) const override {
    save_outer_state(writer);
    return steps;
  }
  void load(const StateReader& reader) override;

 private:
  /// A fragment in flight.
  struct Arriving {
    std::int64_t fragment = 0;
    std::int64_t due = 0;  ///< the step whose update it follows
  };

  [[nodiscard]] const SlotLayout& layout() const { return site().step.replica.store().layout(); }
  void start_here() {
    vector::cast(values(), anchor_.span, site().step.compute);
    vector::fill(momentum_.span, 0, site().step.compute);
  }
  [[nodiscard]] std::int64_t bucket_count() const {
    return static_cast<std::int64_t>(site().exchange.buckets().size());
  }
  /// Every fragments-th bucket, so that fragments are about as large and hold layers of all depths.
  [[nodiscard]] std::vector<int> buckets_of(std::int64_t fragment) const {
    std::vector<int> buckets;
    for (std::int64_t i = fragment; i < bucket_count(); i += fragments_)
      buckets.push_back(static_cast<int>(i));
    return buckets;
  }

  bool meet(const comm::StepNumbers& numbers) override;
  void updated(const comm::StepNumbers& numbers) override;
  void send(std::int64_t fragment, std::int64_t step);
  void record_decision();
  void receive();
  void accept_compression();
  void apply(std::int64_t fragment);
  void save_outer_state(StateWriter& writer) const;
  /// Blocks until no message uses the arrays.
  void await_sent() const { sent_.wait(); }
  [[nodiscard]] StepScalars* decision() const { return static_cast<StepScalars*>(decision_.span.data); }

  OuterRule rule_;
  std::int64_t fragments_;
  std::int64_t delay_;
  float blend_;
  FlatArray anchor_;    ///< the model after the last synchronisation
  FlatArray momentum_;  ///< of the outer optimizer
  FlatArray delta_;
  FlatArray decision_;  ///< the StepScalars of the step that sent the fragment
  FlatArray rejected_;  ///< nonzero if that step was skipped; then a constant 0
  std::optional<Arriving> arriving_;
  Receipt receipt_;
  Event sent_;  ///< the end of the last exchange of this process; a loaded fragment has arrived already
};

bool Diloco::meet(const comm::StepNumbers& numbers) {
  mean().average_state();
  const std::int64_t fragment = (numbers.step + 1) / agrees_every() % fragments_;
  send(fragment, numbers.step);
  arriving_ = {fragment, numbers.step + delay_};
  if (delay_ == 0) receive();
  return fragments_ == 1 && delay_ == 0 && blend_ == 0 && site().model.state_buffers().empty() &&
         site().model.ema().values().count == 0;
}

void Diloco::updated(const comm::StepNumbers& numbers) {
  if (!arriving_ || arriving_->due != numbers.step) return;
  site().agreement.begin_wait();
  receive();
  site().agreement.end_wait();
}

/// delta = mean over ranks of (anchor - values). Compression treats it as a gradient at learning rate 1.
void Diloco::send(std::int64_t fragment, std::int64_t step) {
  Stream& compute = site().step.compute;
  comm::BucketExchange& exchange = site().exchange;
  const std::vector<int> chosen = buckets_of(fragment);
  for (const int bucket : chosen) {
    const comm::Range range = exchange.buckets()[static_cast<std::size_t>(bucket)].range;
    const FlatSpan delta = delta_.span.part(range.first, range.count);
    vector::cast(anchor_.span.part(range.first, range.count), delta, compute);
    vector::axpy(-1, values().part(range.first, range.count), delta, compute);
    vector::scale(mean().share(), delta, compute);
  }
  record_decision();
  exchange.begin(delta_.span, {.step = step}, chosen);
  site().agreement.begin_wait();  // a user's compressor blocks here
  exchange.complete(exchange.buckets().back().last_slot, compute.record());
  site().agreement.end_wait();
  receipt_.request(site().step.collectives, exchange.stream());
  sent_ = exchange.stream().record();
}

/// Records the decision of the sending step, on which all ranks agree. A rank that sees NaN or Inf later must
/// still update the anchor like the others. A local overflow skips only its step, not the fragment.
void Diloco::record_decision() {
  Stream& compute = site().step.compute;
  const FlatSpan scalars{site().agreement.scalars(), decision_.span.count, Dtype::f32, decision_.span.device};
  vector::cast(scalars, decision_.span, compute);
  vector::fill(rejected_.span.part(0, 1), 1, compute);
  site().step.kernels.mix(rejected_.span.part(0, 1), rejected_.span.part(1, 1), 0, decision(), compute);
}

void Diloco::accept_compression() {
  Stream& compute = site().step.compute;
  auto* rejected = static_cast<std::int32_t*>(rejected_.span.data);
  site().model.receive(receipt_, site().exchange.stream(), [&] { site().exchange.finish(compute); });
  for (std::int32_t* skip : {&decision()->skip, rejected}) receipt_.check(skip, compute);
  site().exchange.compression().accept_unless(rejected, buckets_of(arriving_->fragment), compute);
}

void Diloco::receive() {
  const Trace::Span span(site().step.trace, "compute", "outer step", site().step.compute);
  accept_compression();
  apply(arriving_->fragment);
  arriving_.reset();
}

void Diloco::apply(std::int64_t fragment) {
  const FlatSpan work = mean().work_space(values().count);
  for (const int bucket : buckets_of(fragment)) {
    const comm::Range range = site().exchange.buckets()[static_cast<std::size_t>(bucket)].range;
    const auto part = [&](FlatSpan array) { return array.part(range.first, range.count); };
    const OuterArrays arrays{part(anchor_.span), part(momentum_.span), part(delta_.span), part(work)};
    outer_step(site().step, rule_, arrays, decision());
    site().step.kernels.mix(part(values()), arrays.anchor, blend_, decision(), site().step.compute);
  }
  site().step.replica.refresh_working(values(), site().step.compute);
}

/// Commits or reverts the compression state of a fragment in flight, so that it can be saved.
void Diloco::average_replicas() {
  if (arriving_) accept_compression();
  LocalSteps::average_replicas();
}

std::string Diloco::text() const {
  const auto bytes = static_cast<std::size_t>(values().count / fragments_) * sizeof(float);
  const std::string sum = "diloco: every " + std::to_string(agrees_every()) +
                          " steps ranks all-reduce their pseudo-gradients, " + bytes_text(bytes) +
                          (site().exchange.compression().any() ? " before compression" : "");
  if (fragments_ == 1 && delay_ == 0) return sum;
  return sum + ", for one of " + std::to_string(fragments_) + " fragments, which is applied " +
         std::to_string(delay_) + " steps later";
}

void Diloco::save_outer_state(StateWriter& writer) const {
  StateWriter anchor = writer.scope("anchor"), momentum = writer.scope("momentum");
  save_slots(anchor, layout(), anchor_.span);
  save_slots(momentum, layout(), momentum_.span);
}

void Diloco::save(StateWriter& writer) const {
  save_outer_state(writer);
  if (!arriving_) return;
  await_sent();
  StateWriter delta = writer.scope("movement");
  save_slots(delta, layout(), delta_.span);
  StepScalars scalars;
  copy_to_host(decision_.span, &scalars);
  const std::int64_t numbers[] = {arriving_->fragment, arriving_->due, fragments_, bucket_count(),
                                  scalars.skip};
  writer.integers("arriving", numbers);
}

/// A run that began under another rule starts from its model. A fragment in flight is dropped if the model
/// was partitioned differently; the replicas still hold their deltas.
void Diloco::load(const StateReader& reader) {
  arriving_.reset();
  if (!reader.scope("anchor").any()) return start_here();
  load_slots(reader.scope("anchor"), layout(), anchor_.span);
  load_slots(reader.scope("momentum"), layout(), momentum_.span);
  if (!reader.has("arriving")) return;
  const std::vector<std::int64_t> numbers = reader.integers("arriving");
  if (numbers.at(2) != fragments_ || (fragments_ > 1 && numbers.at(3) != bucket_count())) return;
  arriving_ = {numbers.at(0), numbers.at(1)};
  load_slots(reader.scope("movement"), layout(), delta_.span);
  StepScalars scalars;
  scalars.skip = static_cast<std::int32_t>(numbers.at(4));
  copy_from_host(&scalars, decision_.span);
  const float rejected = scalars.skip == kSkipNonfinite ? 1.0f : 0.0f;
  copy_from_host(&rejected, rejected_.span.part(0, 1));
}

/// One rank with a neutral outer optimizer is ordinary training.
SyncTraits describe_diloco(const SyncRequest& request) {
  const Options& options = request.settings;
  const std::int64_t fragments = options.integer("fragments"), delay = options.integer("delay");
  // The decay counts as used once exchange_options() has passed it to a compressor.
  SyncTraits traits{.payload = SyncTraits::Payload::deltas,
                    .residual_decay = static_cast<float>(
                        options.used_if(false, "compress.name is none").real("residual_decay")),
                    .scales_deltas = true};
  if (request.ranks == 1 && outer_rule(options).neutral() && delay == 0) return traits;
  const std::int64_t interval = std::max<std::int64_t>(request.period / fragments, 1);
  traits.replica_ranks = 1;
  traits.fragments = fragments;
  traits.capturable = interval > 1;
  traits.transfers = {{.content = SyncTransfer::Content::loss, .period = interval},
                      {.content = SyncTransfer::Content::buffers, .period = interval},
                      {.content = SyncTransfer::Content::deltas,
                       .period = request.period,
                       .hidden_steps = static_cast<double>(delay * fragments)}};
  traits.conflicts = fragment_conflicts(options, request.period);
  return traits;
}

}  // namespace

const SyncRegistry::Row kDiloco{"diloco",
                                "DiLoCo: replicas train locally; every sync.period steps an outer optimizer "
                                "applies their mean pseudo-gradient",
                                kDilocoSettings,
                                make_rule<Diloco>,
                                nullptr,
                                {.describe = describe_diloco, .period = 100}};

}  // namespace lockstep::trainer
