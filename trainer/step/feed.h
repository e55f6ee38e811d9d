// Feeds a model what a loader deals, be it numbers or views of images that lie on the device.
#pragma once

#include "data/loader/loader.h"
#include "models/graph/executor.h"

namespace lockstep::trainer {

/// Enqueues. The microbatch must stay valid until the stream passed.
inline void feed(models::Executor& executor, const data::Microbatch& batch, Stream& stream) {
  if (batch.images == nullptr) return executor.feed(batch.input, batch.target, stream);
  executor.feed(*batch.images, static_cast<const ImageView*>(batch.input), batch.target, stream);
}

}  // namespace lockstep::trainer
