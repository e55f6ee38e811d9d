// Decides when a rank is lost, and which survivor reports it. A process that exits is lost at once. A host
// that stops answering the lifeline is only suspected, because MPI may use another network: it is lost if it
// does not answer over MPI either while a collective waits. Includes mpi.h.
#pragma once

#include <mpi.h>

#include <array>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "comm/failure/lifeline.h"
#include "comm/transport.h"
#include "core/error.h"

namespace lockstep::comm {

class Heartbeat {
 public:
  /// Collective over at least two ranks. Rank 0's LOCKSTEP_HEARTBEAT_TIMEOUT applies; throws Fault::config if
  /// it is invalid. `lost` is called at most once, from another thread.
  Heartbeat(MPI_Comm comm, Topology topology, std::function<void(const RankFailure&)> lost);

  /// Call several times per second, from one thread, with the age of the oldest unfinished transfer.
  void poll(double waited_s);
  /// See Lifeline::leave().
  void leave(bool failed);

  /// True on the lowest rank that is likely to have survived, or on a rank that reports its own error.
  [[nodiscard]] bool reports(const RankFailure& loss) const;
  [[nodiscard]] Error error(const RankFailure& loss) const;
  /// Also says what this rank was doing.
  [[nodiscard]] Error error(const RankFailure& loss, const Operation& operation) const;
  [[nodiscard]] std::string host_of(int rank) const;
  /// "n2, process 4711".
  [[nodiscard]] std::string place_of(int rank) const;

 private:
  using HostName = std::array<char, 64>;
  enum class Suspicion { none, pinged, cleared };

  void gather_places();
  void signal(int to, int tag) const;
  [[nodiscard]] bool signalled(int from, int tag) const;

  MPI_Comm comm_;
  Topology topology_;
  int rank_ = 0, ranks_ = 1, previous_ = 0, next_ = 0;
  int timeout_s_ = 0;
  double pinged_s_ = 0;
  std::vector<HostName> hosts_;            ///< by node
  std::vector<int> processes_;             ///< by rank
  Suspicion suspicion_ = Suspicion::none;  ///< against the previous rank
  std::optional<Lifeline> lifeline_;       ///< empty if the heartbeat is off
};

}  // namespace lockstep::comm
