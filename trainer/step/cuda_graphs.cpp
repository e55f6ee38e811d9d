#include "trainer/step/cuda_graphs.h"

namespace lockstep::trainer {

bool CudaGraphs::run(std::int64_t key, const std::function<void()>& work) {
  Recorded& recorded = recorded_[key];
  const bool known = recorded.work != nullptr;
  if (known) {
    sent_bytes_ += recorded.bytes;
    tally_->sent_bytes += recorded.tallied_sent;
    tally_->exact_bytes += recorded.tallied_exact;
  } else {
    const std::int64_t sent = tally_->sent_bytes, exact = tally_->exact_bytes;
    const std::int64_t before = site_.collectives.traffic().bytes;
    recorded.work = record_work(site_.compute, work);
    recorded.bytes = site_.collectives.traffic().bytes - before;  // counted once, while it was recorded
    recorded.tallied_sent = tally_->sent_bytes - sent;
    recorded.tallied_exact = tally_->exact_bytes - exact;
  }
  const Event begin = site_.compute.record();
  recorded.work->run(site_.compute);
  site_.collectives.replayed(recorded.bytes, begin, site_.compute.record(), site_.compute);
  return known;
}

void CudaGraphs::clear() {
  if (!recorded_.empty()) site_.compute.synchronize();
  recorded_.clear();
}

}  // namespace lockstep::trainer
