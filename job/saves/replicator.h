// Gives each file of the latest save a replica on the next disk, while the script trains. The keepers work in
// *rounds*. A round's *cost* is its CPU time, plus the time for which its bytes would fill the link. All
// costs together stay within a share of the run's time, and a save that does not fit is skipped.
#pragma once

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "job/saves/keeper.h"

namespace lockstep::trainer::saves {

struct RoundRequest {
  bool has_news = false;  ///< this disk has new or unfinished files
  double listing_s = 0;   ///< the CPU time that it has taken to find that out
  /// On the first disk: the name of a save of the series from which the script would resume, or "".
  std::string series = {};
  bool is_directory = false;
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(RoundRequest, has_news, listing_s, series, is_directory)

struct RoundResult {
  std::int64_t step = kNoStep;  ///< of the latest save that would survive the loss of any disk
  /// The times of files are too coarse to tell very short steps apart, so it may be as early as this.
  std::int64_t earliest_step = kNoStep;
  std::string name = {};    ///< of that save; empty if there is none
  bool is_settled = false;  ///< no finished save waits for its replicas
  double pause_s = 0;       ///< before the next round may begin
  std::string warning = {};
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(RoundResult, step, earliest_step, name, is_settled, pause_s,
                                                warning)

class Replicator {
 public:
  explicit Replicator(Keeper& keeper) : keeper_(keeper) {}
  /// Collective, while the link is idle. Measures its bandwidth, with at most a few megabytes.
  void measure_link();
  /// Collective. It ends early once the catalog is cancelled on any disk.
  RoundResult round(const RoundRequest& request);

 private:
  using Clock = std::chrono::steady_clock;
  [[nodiscard]] double credit_s() const;
  /// Returns the latest recorded save of the series on this disk.
  [[nodiscard]] std::optional<Seed> latest_of(const RoundRequest& request) const;
  void protect(const Seed& seed);
  /// Collective. Replicates the files up to this size, and returns whether that has succeeded.
  bool replicate(const Seed& seed, std::int64_t most_bytes);
  /// Returns the previous disk's files that have no replica, and this disk's own if they may vanish.
  [[nodiscard]] std::vector<Order> orders_for(const SaveManifest& manifest, std::int64_t most_bytes) const;
  /// Returns whether the replicas leave space for two more saves of this disk.
  [[nodiscard]] bool has_room(const std::vector<Order>& orders, const SaveManifest& manifest) const;
  void remove_older(const SaveManifest& manifest);
  /// Collective. Returns whether all keepers have the time for this many more bytes.
  bool goes_on(std::int64_t bytes);
  /// Warns once if no save is safe, and this many bytes must wait long for their share of the time.
  void report_delay(std::int64_t bytes);

  Keeper& keeper_;
  Clock::time_point began_ = Clock::now();
  double spent_s_ = 0;
  double bytes_per_s_ = 1;  ///< the highest that has been seen
  bool is_pending_ = true;  ///< the last round has left something to do
  std::string series_;      ///< of the last round
  bool has_reported_delay_ = false;
  /// The script destroys a save before the next is replicated, so each disk also keeps a copy of its own
  /// part.
  bool keeps_own_ = false;
  std::optional<Seed> exposed_;  ///< the save of `result_`, if it needs originals of several disks
  RoundResult result_;
};

}  // namespace lockstep::trainer::saves
