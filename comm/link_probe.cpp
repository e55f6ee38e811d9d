// The probe is a *shift*: each rank sends one message to the next rank, as in a round of the ring.
#include "comm/link_probe.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <vector>

#include "comm/collectives.h"
#include "core/system/host_clock.h"

namespace lockstep::comm {
namespace {

constexpr std::int64_t kFirstProbeBytes = 16 << 10, kMostProbeBytes = 16 << 20;
/// A shift shows the bandwidth once it takes this long, and so many latencies.
constexpr double kShortestShift_s = 0.005, kLatenciesPerShift = 8;

class Shifts {
 public:
  explicit Shifts(Transport& transport)
      : control_(transport.duplicate()), stream_(make_stream(Device{}, {.name = "link probe"})) {}

  /// Collective. Returns the slowest rank's seconds per shift, for `count` shifts in a row.
  double shift_s(std::int64_t bytes, int count) {
    std::vector<std::byte> sent(static_cast<std::size_t>(bytes)), received(sent.size());
    const int rank = control_.rank(), ranks = control_.size();
    const std::array sends{Send{(rank + 1) % ranks, {sent.data(), bytes, Dtype::u8, Device{}}}};
    const std::array receives{
        Recv{(rank + ranks - 1) % ranks, {received.data(), bytes, Dtype::u8, Device{}}}};
    control_.barrier();
    const double began_s = now_s();
    for (int each = 0; each < count; ++each) control_.collectives().exchange(sends, receives, *stream_);
    stream_->synchronize();
    return control_.maximum(now_s() - began_s) / count;
  }

 private:
  Control control_;
  std::unique_ptr<Stream> stream_;
};

}  // namespace

double measure_latency_bytes(Transport& transport) {
  constexpr int kShiftsInARow = 8, kRepeats = 3;
  Shifts probe(transport);
  double latency_s = HUGE_VAL;
  for (int repeat = 0; repeat < kRepeats; ++repeat)  // the first one also connects the ranks
    latency_s = std::min(latency_s, probe.shift_s(1, kShiftsInARow));

  std::int64_t bytes = kFirstProbeBytes;
  const double long_enough_s = std::max(kShortestShift_s, kLatenciesPerShift * latency_s);
  while (bytes < kMostProbeBytes && probe.shift_s(bytes, 1) < long_enough_s) bytes *= 4;
  // Those shifts have emptied any token bucket that lets a burst pass at once.
  return static_cast<double>(bytes) * latency_s / probe.shift_s(bytes, 1);
}

}  // namespace lockstep::comm
