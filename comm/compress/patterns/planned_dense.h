// Averages dense payloads along the plan of an all-reduce algorithm (coded_plan.h). Values are rounded each
// time a partial sum is sent. With error feedback, the rank that rounds keeps the error in its residual.
#pragma once

#include <memory>

#include "comm/compress/codec.h"
#include "comm/compress/compressor.h"
#include "comm/compress/patterns/coded_plan.h"

namespace lockstep::comm {

[[nodiscard]] Phase phase_of(const CodedStep& step);
/// Enqueues a `copy` or an `exchange` step, of which the latter is collective.
void move_payloads(const CodedStep& step, FlatSpan wires, Collectives& collectives, Stream& stream);

/// Needs the context's algorithm. `plain`: see Compressor::plain().
[[nodiscard]] std::unique_ptr<Compressor> make_planned_dense(const CompressorContext& context,
                                                             const CodecSpec& spec, bool feedback,
                                                             bool plain);

}  // namespace lockstep::comm
