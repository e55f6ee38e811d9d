// The diagnosis of a running job. Each rank adds its steps, and all ranks combine them every few seconds.
// Rank 0 then writes status.json, and reports the verdict after the first minute and whenever it changes.
#pragma once

#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "job/bottleneck/rank_probe.h"
#include "job/bottleneck/verdict.h"

namespace lockstep::trainer {

/// One thread at a time.
class Monitor {
 public:
  /// Collective. `control` must outlive it.
  Monitor(comm::Control& control, const std::string& host);

  /// Adds this rank's next step. Ranks may be at different steps; only those that all have are combined.
  void add(const StepTimes& step);
  /// Collective. Returns the totals of the new steps, the same on all ranks. RankProbe completes `setup`.
  /// Either all ranks pass `code`, or none.
  Totals exchange(RankSetup setup, const std::string& gpu, const std::optional<ObservedCode>& code = {});

  // The following methods are only for rank 0. They fill in `hosts`, `settings` and `compressors` of the
  // facts.

  /// Sets the times, the ranks and the verdict of `status`, from the recent steps.
  void describe(LiveStatus& status, JobFacts facts);
  /// A line for the log if one is due for this verdict of describe(), otherwise empty.
  [[nodiscard]] std::string announce(const Verdict& verdict);
  /// Of all steps.
  [[nodiscard]] RunDiagnosis conclude(JobFacts facts);

 private:
  [[nodiscard]] Verdict judge(const Totals& totals, JobFacts& facts);

  comm::Control& control_;
  std::vector<std::string> hosts_;
  std::vector<std::string> settings_;
  RankProbe probe_;
  std::deque<StepTimes> pending_;
  std::int64_t first_pending_ = 0;  ///< the index of its first step
  Totals whole_;
  std::deque<Totals> recent_;
  std::optional<std::vector<JobFacts::Compressor>> compressors_;  ///< with seconds per value

  double began_s_;
  std::string announced_, candidate_;  ///< causes with their culprits
  double candidate_since_s_ = 0;       ///< in `whole_.seconds`
};

}  // namespace lockstep::trainer
