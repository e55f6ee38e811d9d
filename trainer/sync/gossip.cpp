// Gossip: in every step a replica mixes its parameters with those of a few neighbours, received during the
// step, and applies its own gradient: x(i) = sum over j of w(i, j) x(j) - lr * g(i). Lian et al., "Can
// Decentralized Algorithms Outperform Centralized Algorithms?", NeurIPS 2017. Neighbours are the ranks at
// fixed distances, with equal weights, so mixing preserves the mean of the replicas.
//
// Other directed graphs use push-sum weights (links.h). A replica divides its learning rate by its weight, so
// that all gradients count equally. Replicas start identical, so the weights can be the stationary ones from
// the first step, and are never sent.
//
// Mixing weights replicas, not samples, so a rank with more samples uses a larger learning rate.
#include <memory>
#include <string>
#include <vector>

#include "core/vector/vector.h"
#include "trainer/sync/choco.h"
#include "trainer/sync/links.h"
#include "trainer/sync/local_steps.h"
#include "trainer/sync/model_copy.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

/// Steps between the small global all-reduces that carry stop requests and NaN or Inf flags.
constexpr std::int64_t kAgreeEvery = 8;

constexpr Setting kGossipSettings[] = {
    {"graph", SettingType::text, "one_peer",
     "gossip topology; one_peer: one peer per step, at distance 1, 2, 4, ... in turn; exponential: all of "
     "those in every step; ring: both neighbours; directed: as in sync.gossip.links",
     "one_peer|exponential|ring|directed"},
    {"links", SettingType::integers, "[]",
     "edges of the directed graph as (sender, receiver) pairs of ranks, such as [0,1, 1,2, 2,0]"},
    {"consensus_rate", SettingType::real, "0",
     "with compression: step size of the averaging (gamma of CHOCO-SGD); 0: derived from the compressor and "
     "the graph",
     "[0,1]"},
};

/// By phase: the distances of the ranks that a rank receives from.
std::vector<std::vector<int>> distances(const std::string& graph, int ranks) {
  if (graph == "ring" && ranks > 2) return {{1, ranks - 1}};
  std::vector<std::vector<int>> phases;
  for (int distance = 1; distance < ranks; distance *= 2) {
    if (phases.empty() || graph == "one_peer") phases.emplace_back();
    phases.back().push_back(distance);
  }
  return phases;
}

class Gossip final : public LocalSteps {
 public:
  Gossip(const Options& options, const SyncContext& site)
      : LocalSteps(site, kAgreeEvery),
        every_(site.options.sync.period),
        receipt_(site.step, site.agreement.scalars()) {
    if (options.text("graph") == "directed")
      follow(read_links(options, "links", site.step.collectives.size()));
    else
      choose_neighbours(options.text("graph"));
    if (site.options.exchange.compression.any()) choco_ = std::make_unique<Choco>(options, site, phases_);
    const auto ranks = static_cast<float>(site.step.collectives.size());
    // On shards, each replica leans towards its own samples, so the model weighs them as the rates do.
    if (!site.options.replica_samples) mean().set_share(weight_ / ranks);
  }
  ~Gossip() override { mixed_by_.wait(); }

  /// The peers change from step to step.
  [[nodiscard]] bool recordable_in(std::int64_t /*step*/) const noexcept override { return false; }
  [[nodiscard]] bool blocks_on_exchange() const noexcept override { return false; }

  [[nodiscard]] std::string text() const override { return choco_ ? choco_->text() : ""; }
  void save(StateWriter& writer) const override {
    if (choco_) choco_->save(writer);
  }
  void load(const StateReader& reader) override {
    if (choco_) choco_->load(reader);
  }

  /// The values stay as they are until the update.
  void begin(const comm::StepNumbers& numbers) override {
    LocalSteps::begin(numbers);
    if (choco_) choco_->begin();
    mixes_ = (numbers.step + 1) % every_ == 0;
    if (!mixes_) return;
    Stream& communication = site().exchange.stream();
    communication.wait(site().step.compute.record());
    if (mixed_.span.count == 0) mixed_ = make_values(site());
    const std::size_t phase = static_cast<std::size_t>(numbers.step / every_) % phases_.size();
    if (choco_)
      choco_->mix(phase, numbers.step, mixed_.span);
    else
      mix(phases_[phase], communication);
    receipt_.request(phases_[phase].sends_to, phases_[phase].receives_from, communication);
    mixed_by_ = communication.record();
  }

 private:
  /// Of this step, in device memory.
  [[nodiscard]] FlatSpan rate() const {
    return {&site().agreement.scalars()->rate, 1, Dtype::f32, site().step.replica.device()};
  }

  /// The factor of the learning rate that gives all samples the same weight.
  [[nodiscard]] float rate_factor() const {
    const StepOptions& options = site().options;
    const auto ranks = static_cast<float>(site().step.collectives.size());
    if (options.replica_samples) return ranks * *options.replica_samples / weight_;
    return ranks * static_cast<float>(options.microbatches) /
           static_cast<float>(options.global_microbatches) / weight_;
  }

  void follow(const Links& links) {
    const comm::Collectives& ranks = site().step.collectives;
    const std::vector<double> weights = push_sum_weights(links);
    phases_ = {neighbours_in(links, weights, ranks.rank())};
    weight_ = static_cast<float>(weights[static_cast<std::size_t>(ranks.rank())]);
  }
  void choose_neighbours(const std::string& graph) {
    const comm::Collectives& ranks = site().step.collectives;
    for (const std::vector<int>& phase : distances(graph, ranks.size()))
      phases_.push_back(neighbours_at(phase, ranks.rank(), ranks.size()));
  }

  /// All messages at once, so that nobody waits for a neighbour's neighbour.
  void mix(const Neighbours& neighbours, Stream& communication) {
    while (received_.size() < neighbours.receives_from.size()) received_.push_back(make_values(site()));
    std::vector<comm::Send> sends;
    std::vector<comm::Recv> receives;
    for (const int rank : neighbours.sends_to) sends.push_back({rank, values()});
    for (const int rank : neighbours.receives_from)
      receives.push_back({rank, received_[receives.size()].span});
    site().step.collectives.exchange(sends, receives, communication);
    vector::cast(values(), mixed_.span, communication);
    vector::scale(neighbours.own, mixed_.span, communication);
    for (std::size_t i = 0; i < receives.size(); ++i)
      vector::axpy(neighbours.weights[i], receives[i].data, mixed_.span, communication);
  }

  void decide(bool agrees) override {
    LocalSteps::decide(agrees);
    if (rate_factor() != 1) vector::scale(rate_factor(), rate(), site().step.compute);
    if (!mixes_) return;
    site().agreement.begin_wait();
    site().model.receive(receipt_, site().exchange.stream());
    site().agreement.end_wait();
    site().model.exclusively([&] {
      site().step.kernels.mix(values(), mixed_.span, 0, site().agreement.scalars(), site().step.compute);
    });
  }

  /// The update renews the working copy after mixing, except in an overflow and for unused parameters.
  void updated(const comm::StepNumbers& /*numbers*/) override {
    if (mixes_ && (site().agreement.rule().scaling.dynamic || site().step.replica.spec().reports_usage))
      site().step.replica.refresh_working(values(), site().step.compute);
  }

  bool meet(const comm::StepNumbers& /*numbers*/) override { return false; }

  std::int64_t every_;
  Receipt receipt_;
  bool mixes_ = false;               ///< in the step that is being enqueued
  std::vector<Neighbours> phases_;   ///< exchanges cycle through them
  std::unique_ptr<Choco> choco_;     ///< null without compression
  float weight_ = 1;                 ///< of this rank
  std::vector<FlatArray> received_;  ///< what neighbours sent
  FlatArray mixed_;                  ///< the weighted mean, once `mixed_by_` is complete
  Event mixed_by_;
};

/// The ranks that rank 0 sends to. Throws Fault::config unless the links connect all ranks.
std::vector<int> directed_peers(const Options& options, int ranks) {
  const Links links = read_links(options, "links", ranks);
  static_cast<void>(push_sum_weights(links));
  return links.front();
}

SyncTraits describe_gossip(const SyncRequest& request) {
  const int ranks = request.ranks;
  if (ranks == 1) return {};
  SyncTraits traits{.payload = SyncTraits::Payload::parameters,
                    .replica_ranks = 1,
                    .capturable = false,
                    .transfers = {{.content = SyncTransfer::Content::loss, .period = kAgreeEvery}}};
  const std::string graph = request.settings.text("graph");
  Links phases = distances("one_peer", ranks);  // what a resumed run falls back to
  try {
    phases = graph == "directed" ? Links{directed_peers(request.settings, ranks)} : distances(graph, ranks);
  } catch (const Error& error) {
    if (request.resumed) {
      traits.adapted = Options::of(kGossipSettings);
      traits.note = std::string(error.what()) + "; resuming with sync.gossip.graph=one_peer";
    } else {
      traits.misfit = error;
    }
  }
  for (const std::vector<int>& phase : phases)
    traits.transfers.push_back({.route = SyncTransfer::Route::neighbours,
                                .content = SyncTransfer::Content::deltas,
                                .period = request.period * std::ssize(phases),
                                .hidden_steps = 1,
                                .distances = phase});
  return traits;
}

}  // namespace

const SyncRegistry::Row kGossip{"gossip",
                                "decentralised SGD: replicas average parameters with their neighbours in "
                                "every step, without a global barrier",
                                kGossipSettings,
                                make_rule<Gossip>,
                                nullptr,
                                {.describe = describe_gossip}};

}  // namespace lockstep::trainer
