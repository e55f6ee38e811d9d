// What a synchronisation rule declares about itself, as a pure function of its settings and the number of
// ranks. Validation, dry runs, forecasts and the step engine read these traits; none of them knows a rule by
// name.
#pragma once

#include <algorithm>
#include <cstdint>
#include <numeric>
#include <optional>
#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

struct SyncRequest {
  Options settings;
  int ranks = 1;
  std::int64_t period = 1;
  int optimizer_buffers = 0;  ///< arrays of optimizer state, each of the model's size
  bool resumed = false;       ///< settings that do not fit the number of ranks are adapted, not rejected
};

/// For forecasts: one kind of communication of a rule. A group is the ranks of one replica.
struct SyncTransfer {
  enum class Route : std::uint8_t {
    all_reduce,        ///< over all ranks
    group_all_reduce,  ///< within each group, uncompressed
    cross_all_reduce,  ///< among the ranks that have the same position in their groups
    doubling,          ///< whole messages between pairs of ranks at distance 1, 2, 4, ...
    neighbours,        ///< a whole message to the rank at each of `distances`
    owners,   ///< each rank owns a shard: deltas go to it, and new values return and are broadcast in each
              ///< group
    servers,  ///< a group's first rank exchanges all shards with parameter servers, then broadcasts them
  };
  enum class Content : std::uint8_t {
    gradients,        ///< with the loss and batch statistics
    deltas,           ///< of all trainable parameters
    optimizer_state,  ///< `arrays` uncompressed arrays; sent less often if deltas are compressed
    buffers,          ///< running statistics
    loss,
  };
  Route route = Route::all_reduce;
  Content content = Content::gradients;
  std::int64_t period = 1;  ///< steps between two transfers
  /// Steps that compute while it is in flight. With 0, gradients overlap the backward pass and all else
  /// blocks.
  double hidden_steps = 0;
  int arrays = 1;
  std::vector<int> distances = {};
};

/// The defaults describe bulk-synchronous training, which is also what a rule is at its neutral setting.
struct SyncTraits {
  /// Gradients and deltas are all-reduced. Parameters, or their compressed changes, are sent point to point.
  enum class Payload : std::uint8_t { gradients, parameters, deltas };

  Payload payload = Payload::gradients;
  /// Ranks that compute one gradient together where replicas update themselves; 0: all replicas stay
  /// identical.
  int replica_ranks = 0;
  /// If replicas differ in size: the rank after the last one of each. `replica_ranks` is then the largest
  /// size.
  std::vector<int> replica_ends = {};
  int server_ranks = 0;       ///< the last ranks of the job, which take no steps
  bool asynchronous = false;  ///< replicas take different numbers of steps, so no step may involve all ranks
  std::int64_t delay = 0;     ///< steps between a gradient and its update
  std::int64_t lead = 0;      ///< steps that a rank may run ahead of the slowest
  std::int64_t warmup_steps = 0;  ///< first steps without delay
  bool predicts = false;          ///< each step also estimates an update in flight
  std::int64_t arrays = 0;        ///< of the model's size, that a delay needs
  std::int64_t fragments = 1;     ///< groups of buckets exchanged in turn within a period
  float residual_decay = 1;       ///< of compressed deltas
  bool scales_deltas = false;     ///< an outer learning rate multiplies all that is compressed
  bool capturable = true;         ///< in a CUDA graph
  bool cpu_only = false;
  /// Whether it works on shards that differ in kind: it weighs replicas by their samples, and keeps them
  /// close.
  bool joins_shards = true;
  std::vector<SyncTransfer> transfers = {SyncTransfer{}};  ///< all that the rule sends

  std::vector<Error> conflicts = {};    ///< among its own settings
  std::optional<Error> misfit = {};     ///< conflict of its settings with the number of ranks
  std::optional<Options> adapted = {};  ///< the settings to use instead, in a resumed run
  std::string note = {};                ///< what was adapted

  [[nodiscard]] bool local() const noexcept { return replica_ranks > 0; }
  [[nodiscard]] bool bulk() const noexcept { return !local() && delay == 0; }
  /// Under a local rule: the consecutive ranks that share a replica with `rank`.
  [[nodiscard]] std::vector<int> replica_of(int rank) const {
    int first = rank / replica_ranks * replica_ranks, end = first + replica_ranks;
    if (!replica_ends.empty()) {
      const auto found = std::ranges::upper_bound(replica_ends, rank);
      if (found == replica_ends.end()) return {rank};
      first = found == replica_ends.begin() ? 0 : *(found - 1);
      end = *found;
    }
    std::vector<int> ranks(static_cast<std::size_t>(end - first));
    std::iota(ranks.begin(), ranks.end(), first);
    return ranks;
  }
};

}  // namespace lockstep::trainer
