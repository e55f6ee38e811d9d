// Saves a run after an error on some rank. A failed exchange never reaches a replica, so each one holds a
// valid model as of its last update, and one rank can save it without the others.
//
// All ranks resume from that replica, with its optimizer and the state that the rule and the compressor keep
// on all ranks. State that only other ranks had, residuals, and data in flight are dropped.
#pragma once

#include "job/files/rescue_token.h"
#include "trainer/run/stop_request.h"

namespace lockstep::trainer {

/// The loop ends with exactly one of the two calls, which both fill in TrainingOptions::status.
class Rescue {
 public:
  /// Collective. Creates the token by which the survivors will choose one of them without communicating.
  Rescue(RunContext& run, Checkpointer& checkpointer, StopRequest& stop);

  /// All ranks have ended together.
  void not_needed();
  /// Call from the catch clause. Saves this replica, or waits while another rank saves its own.
  void after(Fault fault, bool replicas_equal) noexcept;

 private:
  void count_applied_steps() noexcept;
  [[nodiscard]] bool replica_is_valid() noexcept;
  void report_status() const;

  RunContext& run_;
  Checkpointer& checkpointer_;
  StopRequest& stop_;
  RescueToken token_;
};

}  // namespace lockstep::trainer
