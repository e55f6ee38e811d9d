// The decisions of compress.name=auto, for `lockstep train`, scripts and own loops. A *level* is an index
// into kAutoLevels. The caller times how long each step waits for the exchange. On request it also times a
// *probe*: exact all-reduces of up to a share of the gradients' bytes, on the idle link. From both,
// AutoChoice predicts the wait at every level. That only proposes a move. Each move is a *trial*, which whole
// steps decide (level_comparison.h). If they contradict the prediction, a *rest* without moves follows.
#pragma once

#include <array>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "comm/compress/auto/level_comparison.h"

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
  bool is_whole = true;   ///< the first step is timed only from its exchange on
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
};

struct AutoDecision {
  std::size_t level = 0;
  double probe_share = 0;  ///< if positive, the caller must add such a probe
  int steps = 1;           ///< until the next decision
  std::string note;        ///< on the latest change, for the log; empty after the first steady decision
  bool is_steady = false;
  bool is_trying = false;  ///< the level has changed within a trial, so the previous note is void
  int parts = 0;           ///< the most that the exchange should have, given the latency; 0 before a probe
};

struct CompressorChoice {
  std::string compressor;
  std::string why;
};

/// Returns the level to use after `current`, given the wait at each level and the rest of a step. It leaves
/// the current level only to save 5 % of a step of `step_s`, or if a finer one suffices at half that margin.
[[nodiscard]] std::size_t best_level(std::size_t current, const std::vector<double>& waits, double compute_s,
                                     double step_s);

/// Follows one exchange. Equal calls give equal decisions.
class AutoChoice {
 public:
  explicit AutoChoice(std::size_t level = 0) : level_(level), probed_best_(level), has_note_(level == 0) {}
  /// A step at the current level.
  void add(const StepTime& step);
  void add(LinkProbe probe);
  /// `levels` are those that may be selected: a prefix of kAutoLevels. While the level is 0 and no probe has
  /// been added, the cost of level 0 suffices.
  [[nodiscard]] AutoDecision decide(const std::vector<LevelCost>& levels);
  [[nodiscard]] std::size_t level() const { return level_; }

 private:
  struct Trial {
    std::size_t earlier = 0, tried = 0;
    LevelComparison steps;
    bool is_review = false;  ///< it repeats a trial that a drift may have decided, and follows no prediction
    double earlier_cost_s = 0, tried_cost_s = 0;  ///< the waits with the encoding, in their latest blocks
    double earlier_work_s = 0;                    ///< the rest of a step, before the trial
    double earlier_link_s = 0;                    ///< the transfers of a step, before the trial
  };
  /// The level that a review will try, and when.
  struct Review {
    std::size_t level = 0;
    std::int64_t step = 0;
  };

  [[nodiscard]] double step_s() const { return compute_s_ + wait_s_; }
  [[nodiscard]] double most_transfer_s(const LevelCost& own) const;
  [[nodiscard]] double link_wait_s(const LevelCost& level, double transfer_s) const;
  [[nodiscard]] std::vector<double> predicted_waits(const std::vector<LevelCost>& levels) const;
  [[nodiscard]] bool confirms(std::size_t best, double gain_s);
  [[nodiscard]] std::int64_t whole_steps(std::int64_t most) const;
  [[nodiscard]] std::vector<double> latest_block() const;
  [[nodiscard]] double latest_work_s() const;
  [[nodiscard]] AutoDecision begin_trial(std::size_t level, const std::vector<LevelCost>& levels,
                                         bool is_review);
  [[nodiscard]] bool has_sped_up(const Trial& trial) const;
  [[nodiscard]] std::optional<std::size_t> winner(const Trial& trial,
                                                  const std::vector<LevelCost>& levels) const;
  [[nodiscard]] std::optional<AutoDecision> continue_trial(Trial trial, const std::vector<LevelCost>& levels);
  void note_outcome(const Trial& trial, std::size_t winner);
  [[nodiscard]] AutoDecision move_to(std::size_t level, const LevelCost& cost, const char* reason);
  [[nodiscard]] double next_probe(const LevelCost& own, bool wants_move);
  [[nodiscard]] int parts(const LevelCost& level) const;
  [[nodiscard]] std::string selection() const;

  std::size_t level_, probed_best_;  ///< the latter by the last probe
  bool has_note_;
  std::string before_, reason_;  ///< the wait at the previous level, and why it has been left
  std::deque<StepTime> steps_;
  std::int64_t count_ = 0, at_level_ = 0;  ///< in steps
  double wait_s_ = 0, compute_s_ = 0;
  LinkProbe probe_;  ///< the latest
  bool has_new_probe_ = false;
  bool is_probe_early_ = false;     ///< a wanted move has caused it, before it was due
  bool is_refuted_ = false;         ///< it has not confirmed that move, so the next one must be due
  bool is_probe_short_ = false;     ///< it has to be repeated with more bytes
  double transfer_s_ = 0;           ///< of all uncompressed gradients; 0 before a probe
  double debt_s_ = 0;               ///< the time of the probes beyond their allowance
  double probed_work_s_ = 0;        ///< a step without its wait, at the latest probe
  std::int64_t probing_until_ = 0;  ///< a probe that has not arrived by then is lost
  std::optional<Trial> trial_;
  std::optional<Review> review_;
  std::int64_t rest_steps_ = 0, rest_until_ = 0;
  double rest_step_s_ = 0;  ///< the rest holds only for steps like this one
};

}  // namespace lockstep::comm
