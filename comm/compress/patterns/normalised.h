// The normalised format: integers of 2, 4 or 8 bits whose mean is unbiased, so that no residual is needed
// (DRIVE and EDEN: Vargaftik et al., NeurIPS 2021 and ICML 2022). For each block of 256 values:
//
//   1. Divide each value by its *unit*, the root of its running mean square. The rotation spreads the error
//      evenly, so this makes each weight's error proportional to its gradient, as Adam needs it.
//   2. Rotate the block into y, round it to odd integers c, and send them with the scale <y, y> / <y, c>.
//   3. After the exchange, update the mean squares from the decoded sums, which all ranks have.
//
// A square is relative to the largest of its block in that step. So a change of the loss scale changes
// nothing, and a spike counts like any other step. The first exchanges send bfloat16, so the mean squares
// start right, and are zero for weights without a gradient. Such a weight decodes to zero.
//
// A block is *plain* if its units do not fit it: they would enlarge its error, or disagree with its zeros. It
// is then rounded stochastically, to levels that include zero. The state thus affects the precision of a
// step, but never its expected value. codes.h has the formulas, and payload.h the layout.
#pragma once

#include <functional>
#include <memory>

#include "comm/compress/compressor.h"

namespace lockstep::comm {

/// Returns whether these settings of int8 or int4 select the format for gradients.
[[nodiscard]] bool is_normalised(const Options& options);
/// Returns how many first exchanges of gradients send more bytes than the later ones.
[[nodiscard]] std::int64_t fill_steps(const CompressionOptions& options);

using CompressorFactory = std::function<std::unique_ptr<Compressor>(const CompressorContext&)>;

/// `earlier`, unless null, makes the compressor that continues a stored state with residuals.
[[nodiscard]] std::unique_ptr<Compressor> make_normalised(const CompressorContext& context, int bits,
                                                          CompressorFactory earlier);

}  // namespace lockstep::comm
