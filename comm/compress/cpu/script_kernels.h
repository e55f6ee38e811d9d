// The fused kernels of a script's integer formats, for CPUs. script_job.h defines their argument. They run
// at once on the calling thread, and any thread may call them.
#pragma once

#include "comm/compress/script_job.h"

namespace lockstep::comm::script {

/// Encodes the pieces or the sum of the received payloads. A job with `bits` has the normalised format, and
/// any other one may have error feedback.
void encode_on_host(const Job& job);

/// Writes the sum of the received payloads into the pieces, and updates the mean squares, if any.
void decode_on_host(const Job& job);

}  // namespace lockstep::comm::script
