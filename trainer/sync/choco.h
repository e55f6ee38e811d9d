// Compressed gossip: CHOCO-SGD (Koloskova et al., ICML 2019). A rank and its neighbours hold the same public
// copy h of its parameters, and mix only those, so compression never changes the replica mean:
//
//   h(i) += C(x(i) - h(i));   x(i) += gamma * sum over j of w(i, j) (h(j) - h(i))
//
// A graph that cycles through several phases has separate copies for each, because a neighbour receives only
// the messages of its own phase.
#pragma once

#include <string>
#include <vector>

#include "trainer/sync/delta_channel.h"
#include "trainer/sync/links.h"
#include "trainer/sync/model_copy.h"

namespace lockstep::trainer {

class Choco {
 public:
  /// `options` are the settings of gossip; `phases` are this rank's neighbours in successive exchanges.
  Choco(const Options& options, const SyncContext& site, std::vector<Neighbours> phases);

  /// Call in every step. The first one initialises the copies, while the replicas are identical.
  void begin();
  /// Collective. Enqueues on the exchange stream: updating the copies, and mixed = the new x(i). The copies
  /// also change in a skipped step, of which the neighbours do not know.
  void mix(std::size_t phase, std::int64_t step, FlatSpan mixed);
  [[nodiscard]] std::string text() const;
  void save(StateWriter& writer) const;
  void load(const StateReader& reader);

 private:
  [[nodiscard]] float gamma(std::int64_t step) const;

  SyncContext site_;
  std::vector<Neighbours> phases_;
  double rate_;  ///< 0: automatic
  bool directed_;
  std::string place_;  ///< identifies the rank and the graph in a checkpoint
  DeltaChannel channel_;
  std::vector<ModelCopy> copies_;  ///< by phase: this rank's, then those of the ranks that it receives from
};

}  // namespace lockstep::trainer
