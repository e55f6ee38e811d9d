// Tries compressors on the link: how long an exchange of all gradients takes with each. What is timed is the
// exchange alone, with nothing to hide behind, so a difference is the most that compression can save or cost.
#pragma once

#include <string>
#include <vector>

#include "comm/exchange.h"

namespace lockstep::comm {

struct Trial {
  std::string compressor;
  double seconds = 0;           ///< the slowest rank's, median of three
  std::int64_t wire_bytes = 0;  ///< sent by the busiest rank
};

/// Collective, blocking. The exact exchange first, then each of `names`, over gradients of `layout` in the
/// buckets of `options`. The same result on every rank.
[[nodiscard]] std::vector<Trial> try_compressors(const SlotLayout& layout, Collectives& collectives,
                                                 Control& control, const ExchangeOptions& options,
                                                 const std::vector<std::string>& names);

/// The compressor of the trials that pays, or "none", and why in a sentence.
struct CompressorChoice {
  std::string compressor;
  std::string why;
};
[[nodiscard]] CompressorChoice judge_trials(const std::vector<Trial>& trials);

/// What a compressor at its default settings costs and saves.
struct CompressorCost {
  double seconds_per_value = 0;  ///< to encode and decode one gradient value, on one rank
  double ratio = 1;              ///< bytes of an uncompressed all-reduce / bytes that it sends

  /// The time of a compressed exchange of `values`, if the uncompressed one takes `exact_s` on the link.
  [[nodiscard]] double exchange_s(std::int64_t values, double exact_s) const noexcept {
    return static_cast<double>(values) * seconds_per_value + exact_s / ratio;
  }
};

/// Times `name` on this machine for a 1024 x 1024 matrix; the ratio is that on `ranks` ranks. Local: it does
/// not communicate. Blocks for a few tens of milliseconds, so keep the result.
[[nodiscard]] CompressorCost compressor_cost(const std::string& name, int ranks, Device device = {});

}  // namespace lockstep::comm
