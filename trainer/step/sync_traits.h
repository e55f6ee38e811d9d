// What a synchronisation rule declares about itself, as a pure function of its settings and the number of
// ranks. Validation, dry runs, forecasts and the step engine read these traits; none of them knows a rule by
// name.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <numeric>
#include <optional>
#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep::trainer {

class WireCosts;

struct SyncRequest {
  Options settings;
  int ranks = 1;
  std::int64_t period = 1;
  int optimizer_buffers = 0;  ///< arrays of optimizer state, each of the model's size
  bool resumed = false;       ///< settings that do not fit the number of ranks are adapted, not rejected
};

/// For forecasts: how often a rule all-reduces, and how much of that overlaps computation.
struct SyncPattern {
  bool with_backward = true;  ///< in every step, during backward; then the other fields are neutral
  std::int64_t period = 1;    ///< steps between exchanges
  double hidden_steps = 0;    ///< steps that compute while an exchange is in flight
  double arrays = 1;          ///< of the model's size in an exchange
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
  std::int64_t fragments = 1;     ///< groups of buckets exchanged in turn within a period
  float residual_decay = 1;       ///< of compressed deltas
  bool scales_deltas = false;     ///< an outer learning rate multiplies all that is compressed
  bool capturable = true;         ///< in a CUDA graph
  bool cpu_only = false;
  std::optional<SyncPattern> rhythm = SyncPattern{};  ///< none: the rule has no forecast model
  /// Bytes that rank 0 sends for a step; null: WireCosts::gradient_step().
  std::function<std::int64_t(const WireCosts&, std::int64_t step)> bytes = {};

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
