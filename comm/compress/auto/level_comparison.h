// Compares the whole steps of two levels of compress.name=auto, a *finer* and a *coarser* one. They take
// turns in *blocks* of a few steps, so that a machine or a workload that drifts slows both alike. The first
// block is of the level that was in use, and the second of the *tried* one.
#pragma once

#include <cstdint>
#include <vector>

namespace lockstep::comm {

class LevelComparison {
 public:
  enum class Verdict : std::uint8_t { open, finer, coarser };

  /// The coarser level is worth its rounding if it shortens a step by `needed_s`.
  LevelComparison(bool tries_coarser, double needed_s) : tries_coarser_(tries_coarser), needed_s_(needed_s) {}

  /// Adds the next block, which must have a step.
  void add_block(const std::vector<double>& steps_s);
  [[nodiscard]] int blocks() const { return static_cast<int>(blocks_s_.size()); }
  /// Returns `open` if the other level must run another block. It needs two blocks, and at most four.
  /// `waits_favour_coarser` is the evidence of the waits. They are less noisy than whole steps, but miss
  /// what a level costs the computation, so they decide only what the steps leave in doubt.
  [[nodiscard]] Verdict verdict(bool waits_favour_coarser) const;

 private:
  [[nodiscard]] double gain_s(int block) const;
  [[nodiscard]] double doubt_s() const;

  bool tries_coarser_;
  double needed_s_;
  std::vector<double> blocks_s_, spreads_s_;  ///< each block's typical step, and how its steps vary
  double fastest_tried_s_ = 0;                ///< in the second block
};

}  // namespace lockstep::comm
