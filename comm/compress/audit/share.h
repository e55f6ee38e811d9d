// What the audit reports about a tensor, and when that is harmful. A *window* is kWindowAudits audits at the
// same places (sample.h). A tensor's *error share* is the squared error of those weights in a window, divided
// by that plus their squared gradients.
#pragma once

#include <span>
#include <string>

namespace lockstep::comm::audit {

inline constexpr int kWindowAudits = 6;
/// So many windows in a row must agree before anything follows from them.
inline constexpr int kAgreeingWindows = 3;
/// A weight is *lost*, and no longer learns, if its squared error is this many times its signal.
inline constexpr double kLostRatio = 10;
/// This fraction of a tensor's weights may be lost. Its error share does not show them.
inline constexpr double kLostFraction = 0.04;
/// Four bits add up to half of this to the sparse gradients of ReLU layers, which keep their loss.
inline constexpr double kLargestShare = 0.2;

/// The compression error of a tensor in a window.
struct Share {
  std::string name;
  std::string compressor;
  double error = 0;  ///< its error share
  double tail = 0;   ///< the squared error over the signal that kLostFraction of its weights exceed
  double lost = 0;   ///< the fraction of its weights that are lost
  double zeros = 0;  ///< the fraction of its gradients that are zero
  double seen = 1;   ///< the mean square of the sampled gradients, relative to that of all
};

/// Returns the harm that `growth` times the squared errors would do, as a clause for the log, or "" if there
/// is none. `largest_share` is the largest harmless error share.
[[nodiscard]] std::string harm(const Share& share, double largest_share = kLargestShare, double growth = 1);

/// Returns the first four names in quotes, and the number of the others.
[[nodiscard]] std::string listing(std::span<const std::string> names);

}  // namespace lockstep::comm::audit
