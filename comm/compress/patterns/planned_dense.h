// Averages dense payloads along the plan of an all-reduce algorithm (coded_plan.h). Values are rounded each
// time a partial sum is sent. With error feedback, the rank that rounds keeps the error in its residual.
#pragma once

#include <memory>

#include "comm/compress/codec.h"
#include "comm/compress/compressor.h"

namespace lockstep::comm {

/// Needs the context's algorithm. `plain`: see Compressor::plain().
[[nodiscard]] std::unique_ptr<Compressor> make_planned_dense(const CompressorContext& context,
                                                             const CodecSpec& spec, bool feedback,
                                                             bool plain);

}  // namespace lockstep::comm
