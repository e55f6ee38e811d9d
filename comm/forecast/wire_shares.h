// The traffic of a compressed exchange, split by communication pattern. It is derived from the bytes that
// compressors report at 2 and 4 ranks with a low-traffic and a high-traffic all-reduce algorithm, so a new
// compressor needs no code here.
#pragma once

#include "comm/buckets.h"
#include "comm/compress/options.h"

namespace lockstep::comm {

struct WireShares {
  double summed = 0;     ///< bytes that are all-reduced
  double scattered = 0;  ///< bytes that are reduce-scattered and then all-gathered (two-shot)
  double gathered = 0;   ///< bytes that every rank sends to every other
  double dense = 0;      ///< bytes that follow payload_algorithm()
};

/// For one bucket of `layout`, after the uncompressed warm-up. Throws Fault::config for `auto`.
[[nodiscard]] WireShares wire_shares(const SlotLayout& layout, const Bucket& bucket,
                                     const CompressionOptions& options);

}  // namespace lockstep::comm
