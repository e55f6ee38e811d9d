#include "trainer/sync/choco.h"

#include <spdlog/fmt/fmt.h>

#include <utility>

#include "core/vector/vector.h"

namespace lockstep::trainer {

Choco::Choco(const Options& options, const SyncContext& site, std::vector<Neighbours> phases)
    : site_(site),
      phases_(std::move(phases)),
      rate_(options.real("consensus_rate")),
      directed_(options.text("graph") == "directed"),
      place_(fmt::format("{} of {} in {}", site.step.collectives.rank(), site.step.collectives.size(),
                         options.text("graph"))),
      channel_(site, site.step.replica.store().layout(), site.exchange.stream()) {
  for (const std::int64_t rank : options.integers("links")) place_ += fmt::format(" {}", rank);
  for (const Neighbours& phase : phases_)
    for (std::size_t i = 0; i <= phase.receives_from.size(); ++i) copies_.emplace_back(site, "copy");
}

void Choco::begin() {
  for (ModelCopy& copy : copies_) copy.begin();
}

/// A copy lags by about (1 - delta) / delta exchanges of its phase, during which the same difference is
/// applied again. gamma = 1 / (1 + lag) keeps that from overshooting. On a directed cycle this is the limit
/// of stability, so there the lag counts twice.
float Choco::gamma(std::int64_t step) const {
  if (rate_ > 0) return static_cast<float>(rate_);
  const double delta = channel_.plan().compresses(step) ? channel_.plan().contraction : 1;
  const double lag = (1 - delta) / delta * static_cast<double>(directed_ ? 2 : phases_.size());
  return static_cast<float>(1 / (1 + lag));
}

void Choco::mix(std::size_t phase, std::int64_t step, FlatSpan mixed) {
  Stream& stream = site_.exchange.stream();
  const Neighbours& neighbours = phases_[phase];
  const std::size_t first = phase * (1 + neighbours.receives_from.size());
  const FlatSpan values = site_.step.replica.store().values(), own = copies_[first].span();
  channel_.begin(step);
  vector::cast(values, mixed, stream);
  channel_.encode_change(mixed, own, channel_.wire(0), site_.step.collectives.rank());
  std::vector<comm::Send> sends;
  std::vector<comm::Recv> receives;
  sends.reserve(neighbours.sends_to.size());
  receives.reserve(neighbours.receives_from.size());
  for (const int rank : neighbours.sends_to) sends.push_back({rank, channel_.wire(0)});
  for (const int rank : neighbours.receives_from)
    receives.push_back({rank, channel_.wire(1 + static_cast<int>(receives.size()))});
  site_.step.collectives.exchange(sends, receives, stream);
  channel_.decode(channel_.wire(0), own, own);
  vector::fill(mixed, 0, stream);
  for (std::size_t i = 0; i < receives.size(); ++i) {
    const FlatSpan theirs = copies_[first + 1 + i].span();
    channel_.decode(receives[i].data, theirs, theirs);
    vector::axpy(gamma(step) * neighbours.weights[i], theirs, mixed, stream);
    vector::axpy(-gamma(step) * neighbours.weights[i], own, mixed, stream);
  }
  vector::add(values, mixed, stream);
}

std::string Choco::text() const {
  return fmt::format(
      "{}; gossip runs as CHOCO-SGD with a consensus rate of {:.3g}, and stores {} copies of the model",
      message_text(site_), gamma(channel_.plan().exact_steps), copies_.size());
}

void Choco::save(StateWriter& writer) const {
  writer.text("place", place_);
  for (std::size_t i = 0; i < copies_.size(); ++i) {
    StateWriter scope = writer.scope(std::to_string(i));
    copies_[i].save(scope);
  }
}

/// Copies that were saved for another rank or graph count as missing.
void Choco::load(const StateReader& reader) {
  const StateMap nothing;
  const StateReader saved =
      reader.has("place") && reader.text("place") == place_ ? reader : StateReader(nothing);
  for (std::size_t i = 0; i < copies_.size(); ++i) copies_[i].load_or_begin(saved.scope(std::to_string(i)));
}

}  // namespace lockstep::trainer
