// Passes a microbatch to a model, either as tensors or as views of device-resident images.
#pragma once

#include "data/loader/loader.h"
#include "models/graph/executor.h"

namespace lockstep::trainer {

/// Asynchronous. The microbatch must stay valid until the stream has consumed it.
inline void feed(models::Executor& executor, const data::Microbatch& batch, Stream& stream) {
  if (batch.images == nullptr) return executor.feed(batch.input, batch.target, stream);
  executor.feed(*batch.images, static_cast<const ImageView*>(batch.input), batch.target, stream);
}

}  // namespace lockstep::trainer
