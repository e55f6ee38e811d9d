#include "trainer/step/overlapped_traffic.h"

#include <utility>

#include "comm/note.h"

namespace lockstep::trainer {

void OverlappedTraffic::begin_step() {
  const auto bytes = std::make_shared<std::int64_t>(0);
  comm::note(stream_, [bytes, &collectives = collectives_] { *bytes = collectives.traffic().bytes; });
  counts_.push_back({.bytes = bytes, .counted = {}});
}

void OverlappedTraffic::end_step() {
  Count& count = counts_.back();
  comm::note(stream_, [bytes = count.bytes, &collectives = collectives_] {
    *bytes = collectives.traffic().bytes - *bytes;
  });
  count.counted = stream_.record();
}

std::optional<std::int64_t> OverlappedTraffic::collect(std::int64_t lag) {
  if (collected_ < lag) {
    ++collected_;
    return std::nullopt;
  }
  const Count oldest = std::move(counts_.front());
  counts_.pop_front();
  oldest.counted.wait();
  return *oldest.bytes;
}

std::int64_t OverlappedTraffic::unreported() const {
  std::int64_t bytes = 0;
  for (const Count& count : counts_) {
    count.counted.wait();
    bytes += *count.bytes;
  }
  return bytes;
}

}  // namespace lockstep::trainer
