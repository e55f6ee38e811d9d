// Schedules the audits of one model's exchanges, and evaluates them. sample.h defines audits, share.h windows
// and strikes.h strikes. All steps of a new exchange are audited until kAgreeingWindows windows are complete,
// and then only some. An audit is evaluated a few steps later, so that the host does not wait for its sums.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "comm/compress/audit/sample.h"
#include "comm/compress/audit/share.h"
#include "comm/compress/audit/strikes.h"
#include "comm/compress/audit/window.h"

namespace lockstep::comm::audit {

/// The failure of replicas that differ. python/lockstep/_base/audit/audit.py repeats it.
inline constexpr const char* kDifferentValues = "the ranks have decoded different values";

struct AuditedTensor {
  std::string name;
  std::string compressor;  ///< "none" if it is exact
  Tolerance tolerance;
  bool has_running_rms = false;
};

struct AuditedExchange {
  bool compresses = false;
  int fill_steps = 0;                  ///< in which a new running RMS is filled, and 16 bits are sent
  std::vector<AuditedTensor> tensors;  ///< none while the exchange does not exist yet
};

/// Identifies the places of a window.
struct Places {
  std::int64_t window = 0;  ///< it grows with each new window
  std::int64_t seed = 0;    ///< the step at which they were drawn
};

/// Whether the caller has started the all-reduce of a sample in a step, and where its sums are.
enum class Sampled { no, on_host, on_gpu };

/// Equal calls give equal results, so ranks that pass the same sums need no further agreement. It does not
/// communicate or block. Any thread may call it, one at a time.
class Audit {
 public:
  explicit Audit(Members members) : members_(members) {}

  /// Begins with other compressors, and drops the pending audits. A running RMS that the previous exchange
  /// has filled stays filled.
  void restart(const AuditedExchange& exchange);
  /// Adds a tensor to the current exchange, without a running RMS.
  void include(const AuditedTensor& tensor);
  /// Notes that the next exchange has to fill its running RMS anew.
  void forget_rms() { normalised_.clear(); }
  /// Completes the next window without a gap.
  void hurry();

  /// Returns whether the caller should sample this step, at places().
  [[nodiscard]] bool is_due() const;
  [[nodiscard]] Places places() const { return places_; }
  /// Ends a step. If it was sampled, its audit becomes pending.
  void end_step(Sampled sampled);
  /// Returns whether the oldest pending audit is so old that its sums have almost certainly arrived.
  [[nodiscard]] bool has_ripe_audit() const;
  /// Evaluates the oldest pending audit from its summed buffer, and may set failure(). If a window ends with
  /// it, returns the shares of the lossy tensors. Throws Fault::internal, and changes nothing, if no audit is
  /// pending, a tensor is unknown or the buffer has the wrong size.
  [[nodiscard]] std::vector<Share> evaluate(std::span<const float> sums,
                                            std::span<const SampledTensor> tensors);

  /// Returns why the results cannot be trusted, or "". A restart does not clear it.
  [[nodiscard]] const std::string& failure() const { return failure_; }
  /// Returns whether any rank has set its flag in the latest evaluated audit.
  [[nodiscard]] bool any_flag() const { return any_flag_; }
  /// Returns whether this step sends the usual bytes: it is uncompressed, or its exchange is past its first
  /// step, which allocates, and has filled its running RMS.
  [[nodiscard]] bool is_typical() const;
  [[nodiscard]] std::int64_t steps() const { return steps_; }
  [[nodiscard]] std::int64_t evaluated() const { return evaluated_; }
  /// Returns the step from which the running RMS is filled.
  [[nodiscard]] std::int64_t filled_step() const { return filled_step_; }
  /// Returns the names of the tensors with a running RMS.
  [[nodiscard]] const std::set<std::string>& normalised() const { return normalised_; }

 private:
  struct Pending {
    std::int64_t ripe_step = 0;
    std::int64_t window = 0;
    bool ends_window = false;
  };

  void begin_window();
  [[nodiscard]] std::vector<Tolerance> tolerances_of(std::span<const SampledTensor> tensors) const;
  void check_estimate(const Reading& reading, std::span<const Tolerance> tolerances);
  void add_to_window(const Reading& reading, std::int64_t window);
  [[nodiscard]] std::vector<Share> window_shares() const;

  // The exchange.
  Members members_;
  bool compresses_ = false;
  std::map<std::string, AuditedTensor> tensors_;
  std::set<std::string> normalised_;

  // The schedule.
  std::int64_t steps_ = 0, first_step_ = 0, filled_step_ = 0;
  std::int64_t in_a_row_ = 0;  ///< while it is positive, so many further steps are all audited
  Places places_;
  int sampled_ = 0;  ///< the audits at places_
  std::deque<Pending> pending_;

  // The evaluation, which lags behind.
  std::int64_t evaluated_ = 0;
  std::int64_t summed_window_ = 0;
  std::map<std::string, WindowSums> sums_;
  std::vector<std::string> summed_names_;  ///< in the order of the samples, which messages keep
  Strikes strikes_;
  std::string failure_;
  bool any_flag_ = false;
};

}  // namespace lockstep::comm::audit
