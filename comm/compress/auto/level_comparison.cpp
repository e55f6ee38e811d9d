#include "comm/compress/auto/level_comparison.h"

#include <algorithm>
#include <cassert>
#include <numeric>

namespace lockstep::comm {
namespace {

/// Returns the value that this share of the others precede.
double quantile(std::vector<double> values, double share) {
  std::ranges::sort(values);
  return values.at(static_cast<std::size_t>(share * static_cast<double>(values.size() - 1)));
}

}  // namespace

/// Other programs can only lengthen a step, so a block counts with its lower quartile.
void LevelComparison::add_block(const std::vector<double>& steps_s) {
  blocks_s_.push_back(quantile(steps_s, 0.25));
  if (blocks() == 2) fastest_tried_s_ = std::ranges::min(steps_s);
  spreads_s_.push_back(quantile(steps_s, 0.75) - blocks_s_.back());
}

/// Returns by how much the coarser level was faster, between this block and the one before it.
double LevelComparison::gain_s(int block) const {
  const auto index = static_cast<std::size_t>(block);
  const bool is_coarser = tries_coarser_ == (block % 2 == 1);
  const double shortening_s = blocks_s_.at(index - 1) - blocks_s_.at(index);
  return is_coarser ? shortening_s : -shortening_s;
}

/// Returns by how much noise may have changed a gain: the mean interquartile range of the blocks.
double LevelComparison::doubt_s() const {
  return std::reduce(spreads_s_.begin(), spreads_s_.end()) / blocks();
}

LevelComparison::Verdict LevelComparison::verdict(bool waits_favour_coarser) const {
  assert(blocks() >= 2 && blocks() <= 4);
  // A wrong return to the finer level can cost far more time than a wrong stay, so doubt counts against it.
  const bool has_benefit_of_doubt = waits_favour_coarser || (!tries_coarser_ && blocks() == 2);
  const double enough_s = needed_s_ - (has_benefit_of_doubt ? doubt_s() : 0);
  const Verdict tried = tries_coarser_ ? Verdict::coarser : Verdict::finer;
  const Verdict earlier = tries_coarser_ ? Verdict::finer : Verdict::coarser;
  const auto winner = [&](double gain_s) { return gain_s >= enough_s ? Verdict::coarser : Verdict::finer; };
  // One pair of blocks may have drifted, so it can only confirm what the waits say.
  if (blocks() == 2)
    return winner(gain_s(1)) == tried && waits_favour_coarser == tries_coarser_ ? tried : Verdict::open;
  // A drift cannot make the middle block lose against both of its neighbours. A burst can, so a coarser level
  // that the waits favour gets a second block, and so does a finer one that has had a fast enough step.
  if (blocks() == 3) {
    const bool had_fast_step = fastest_tried_s_ - std::min(blocks_s_[0], blocks_s_[2]) < needed_s_;
    const bool is_favoured = tries_coarser_ ? waits_favour_coarser : had_fast_step;
    const bool has_lost = winner(gain_s(1)) == earlier && winner(gain_s(2)) == earlier;
    return has_lost && !is_favoured ? earlier : Verdict::open;
  }
  // These weights cancel a linear drift, and each level's better block ignores a burst.
  const double mean_s = (gain_s(1) + 2 * gain_s(2) + gain_s(3)) / 4;
  const double shortening_s = std::min(blocks_s_[0], blocks_s_[2]) - std::min(blocks_s_[1], blocks_s_[3]);
  const double undisturbed_s = tries_coarser_ ? shortening_s : -shortening_s;
  return winner(waits_favour_coarser || !tries_coarser_ ? std::max(mean_s, undisturbed_s) : mean_s);
}

}  // namespace lockstep::comm
