// The decisions of compress.name=auto, for `lockstep train`, scripts and own loops. A *level* is an index
// into kAutoLevels. The caller times how long each step waits for the exchange. On request it also times a
// *probe*: exact all-reduces of up to a share of the gradients' bytes, on the idle link. From both,
// AutoChoice predicts the wait at every level, so it never compares whole steps of different times.
#pragma once

#include <array>
#include <cstdint>
#include <deque>
#include <string>
#include <vector>

namespace lockstep::comm {

/// These train like uncompressed gradients, without a warm-up or other learning rates. The last one needs the
/// audit of a script.
inline constexpr std::array<const char*, 4> kAutoLevels{"none", "int8", "int4", "int2"};

/// The times of the rank that waits least, so that a straggler does not count.
struct StepTime {
  double step_s = 0;
  double wait_s = 0;      ///< of the compute stream, for the exchange
  double hidden_s = 0;    ///< the computation after the first bucket is ready
  double last_share = 1;  ///< of the bytes; the last bucket overlaps nothing
};

struct LevelCost {
  double share = 1;  ///< of the uncompressed bytes
  double encode_s = 0;
  bool overlaps = true;  ///< the backward pass
};

struct LinkProbe {
  double latency_s = 0;  ///< an all-reduce of one value
  double bulk_s = 0;
  double half_s = 0;  ///< then of half as many values; the faster of two, because a busy machine delays some
  double share = 1;
  bool is_largest = true;  ///< no larger probe is possible
  int ranks = 2;
  std::vector<LevelCost> levels{};  ///< those that may be selected, from the first one on
};

struct AutoDecision {
  std::size_t level = 0;
  double probe_share = 0;  ///< if positive, the caller must add such a probe
  int steps = 1;           ///< until the next decision
  std::string note;        ///< on the latest change, for the log; empty after the first steady decision
  bool is_steady = false;
};

struct CompressorChoice {
  std::string compressor;
  std::string why;
};

/// Follows one exchange. Equal calls give equal decisions.
class AutoChoice {
 public:
  explicit AutoChoice(std::size_t level = 0) : level_(level), wanted_(level), has_note_(level == 0) {}
  /// A step at the current level. The first one is soon dropped, because it connects and allocates.
  void add(const StepTime& step);
  void add(LinkProbe probe);
  [[nodiscard]] AutoDecision decide();
  [[nodiscard]] std::size_t level() const { return level_; }

 private:
  /// The part of a level's measured wait that the link does not explain, and the conditions at that time.
  struct Excess {
    double seconds = 0, transfer_per_compute = 0;
    std::int64_t step = 0;
  };

  [[nodiscard]] double most_transfer_s() const;
  [[nodiscard]] double link_wait_s(const LevelCost& level, double transfer_s) const;
  [[nodiscard]] std::vector<double> predicted_waits();
  [[nodiscard]] bool changes_level();
  [[nodiscard]] double next_probe() const;
  [[nodiscard]] std::string selection() const;

  std::size_t level_, wanted_;  ///< wanted_: by the previous probe
  bool has_note_;
  std::string before_;  ///< the wait at the previous level, as text
  std::deque<StepTime> steps_;
  std::int64_t count_ = 0, at_level_ = 0, probed_at_ = 0;  ///< in steps
  double wait_s_ = 0, compute_s_ = 0, wait_at_probe_s_ = 0, compute_at_probe_s_ = 0;
  LinkProbe probe_;
  double sufficient_share_ = 0;     ///< of the last probe that was long enough
  double debt_ = 0;                 ///< the time of the probes beyond their allowance, in steps
  std::int64_t probing_until_ = 0;  ///< a probe that has not arrived by then is lost
  bool has_new_probe_ = false;
  std::array<Excess, kAutoLevels.size()> excess_{};
};

}  // namespace lockstep::comm
