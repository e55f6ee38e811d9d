// Shows whether an exchange on a GPU delivered valid data. A host stream stops at a failed exchange, but
// kernels that are already enqueued still run. An aborted NCCL or peer-memory kernel also passes on invalid
// data, with which another rank's exchange can complete without an error. So over these transports ranks
// exchange a vote after the data, which is NaN on a rank that has failed. On the CPU nothing is enqueued.
#pragma once

#include <cstdint>
#include <span>

#include "core/device/memory.h"
#include "trainer/step/context.h"

namespace lockstep::trainer {

/// Ranks that vote together must have made the same number of requests with it.
class Receipt {
 public:
  /// `site` and the step's `scalars` must outlive it.
  Receipt(const StepContext& site, const StepScalars* scalars);

  /// Collective over `among`. Enqueues the vote after the exchanges on `stream`; false if none is needed.
  bool request(comm::Collectives& among, Stream& stream);
  /// The same after point-to-point messages, between these ranks only.
  void request(std::span<const int> sends_to, std::span<const int> receives_from, Stream& stream);
  /// Enqueues *skip = kSkipFailed if a vote is missing or `stream` has failed. It must follow the request.
  void check(std::int32_t* skip, Stream& stream) const;
  /// In device memory.
  [[nodiscard]] Confirmation* confirmation() const noexcept {
    return static_cast<Confirmation*>(confirmation_.span.data);
  }

 private:
  [[nodiscard]] bool needs_votes(const comm::Collectives& among) const noexcept;

  const StepContext* site_;
  const StepScalars* scalars_;
  FlatArray confirmation_;
  FlatArray received_;  ///< one vote per neighbour
};

}  // namespace lockstep::trainer
