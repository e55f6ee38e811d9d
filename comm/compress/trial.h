// Times exchanges of random gradients with a compressor, alone or behind a backward pass.
#pragma once

#include <functional>
#include <string>

#include "comm/compress/auto/auto_choice.h"
#include "comm/exchange.h"

namespace lockstep::comm {

/// An exchange of random gradients of `layout`, with the compressor `name` from its first step on.
class TrialExchange {
 public:
  /// Enqueues a forward and a backward pass, which reports how many slots are complete.
  using Pass = std::function<void(const std::function<void(int slots)>& completed)>;

  /// Collective. `layout` and `collectives` must outlive it.
  TrialExchange(const std::string& name, const SlotLayout& layout, Collectives& collectives,
                const ExchangeOptions& options);
  /// Collective, blocks. Returns this rank's times of `pass` on `compute` and the exchange together.
  [[nodiscard]] StepTime step(const Pass& pass, Stream& compute);
  /// Collective, blocks. Returns this rank's times of a probe.
  [[nodiscard]] LinkProbe probe(double share, Stream& compute);

 private:
  int slots_;
  Collectives& collectives_;
  FlatArray gradients_;
  BucketExchange exchange_;
};

/// Returns the bytes of an uncompressed all-reduce, divided by those that rank 0 sends with `options`.
[[nodiscard]] double compression_ratio(const SlotLayout& layout, int ranks,
                                       const CompressionOptions& options);

/// What a compressor at its default settings costs and saves.
struct CompressorCost {
  double seconds_per_value = 0;  ///< to encode and decode one gradient value, on one rank
  double ratio = 1;              ///< bytes of an uncompressed all-reduce / bytes that it sends
};

/// Times `name` on this machine for a 1024 x 1024 matrix; the ratio is that on `ranks` ranks. Local: it does
/// not communicate. Blocks for a few tens of milliseconds, so keep the result.
[[nodiscard]] CompressorCost compressor_cost(const std::string& name, int ranks, Device device = {});

}  // namespace lockstep::comm
