#include "comm/compress/revertible_state.h"

#include "comm/compress/kernels.h"

namespace lockstep::comm {

RevertibleState::RevertibleState(AcceptedFlag accepted, Dtype dtype, std::int64_t count)
    : accepted_(std::move(accepted)),
      committed_(make_array(accepted_->span.device, dtype, count)),
      current_(make_array(accepted_->span.device, dtype, count)) {}

void RevertibleState::commit_or_restore(Stream& stream) {
  if (committed_.span.count == 0) return;
  compress_kernels(stream.device())
      .commit_or_restore(committed_.span, current_.span, accepted_->span, stream);
}

FlatSpan RevertibleState::valid_copy() const {
  if (committed_.span.count == 0) return {};
  std::int32_t accepted = 0;
  copy_to_host(accepted_->span, &accepted);
  return accepted != 0 ? current_.span : committed_.span;
}

}  // namespace lockstep::comm
