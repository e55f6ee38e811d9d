#include "comm/forecast/wire_shares.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/compress/rules.h"
#include "core/error.h"

namespace lockstep::comm {
namespace {

/// Beyond all starts, and no step that a compressor sums exactly to refresh what it measured.
constexpr std::int64_t kStep = 1'000'000'007;
/// To the next one that is asked about. Prime: ranks that lead in turn all do so once.
constexpr std::int64_t kStride = 10'007;

/// Makes one compressor at several numbers of ranks and asks for its bytes.
class Probe {
 public:
  Probe(std::string name, const CompressionOptions& options, Group group)
      : name_(std::move(name)), options_(options), group_(std::move(group)) {}

  /// With n, m and g for what is summed, scattered and gathered, two ranks send n + m + g, four 3/2 n + 3/2 m
  /// + 3 g by two shots and 3 n + 3/2 m + 3 g by one.
  [[nodiscard]] WireShares shares() const {
    const double two = bytes(2, "two_shot"), four = bytes(4, "two_shot"), most = bytes(4, "one_shot");
    WireShares shares;
    shares.summed = std::max(0.0, (most - four) / 1.5);
    shares.gathered = std::max(0.0, (four - 1.5 * two) / 1.5);
    shares.scattered = std::max(0.0, two - shares.summed - shares.gathered);
    // Two-shot compressors cut a bucket at block boundaries. The excess of the largest chunk is no
    // all-gather.
    constexpr double kMostExcess = 1024;  // two blocks of 16-bit values
    if (shares.gathered < std::min(kMostExcess, shares.scattered))
      shares.scattered += std::exchange(shares.gathered, 0);
    return shares;
  }

 private:
  [[nodiscard]] double bytes(int ranks, const char* schedule) const {
    const CompressorContext context{.group = group_,
                                    .ranks = ranks,
                                    .momentum = options_.momentum,
                                    .residual_decay = options_.residual_decay,
                                    .accepted = std::make_shared<FlatArray>(make_array({}, Dtype::i32, 1)),
                                    .of_deltas = options_.of_deltas};
    const Options settings =
        options_.settings ? options_.settings(name_) : Options::of(compressors().row(name_).settings);
    const auto compressor = compressors().create(name_, settings, context);
    double sum = 0;
    for (int i = 0; i < ranks; ++i)
      sum += static_cast<double>(compressor->stated_bytes(*schedule_called(schedule), kStep + i * kStride));
    return sum / ranks;
  }

  std::string name_;
  const CompressionOptions& options_;
  Group group_;
};

}  // namespace

WireShares wire_shares(const SlotLayout& layout, const Bucket& bucket, const CompressionOptions& options) {
  constexpr double kBytes = sizeof(float);
  if (!options.any()) return {.summed = kBytes * static_cast<double>(bucket.range.count)};
  if (uses_own_compressor(options))
    throw Error(Fault::config, "cannot forecast your own compressor, whose bytes are unknown in advance",
                "measure it with `lockstep scale`");
  if (options.name == "auto")
    throw Error(Fault::config, "cannot forecast compressor 'auto', which needs to benchmark a real link",
                "choose a specific compressor, for example --set compress.name=int8");
  const auto slots = layout.slots().subspan(static_cast<std::size_t>(bucket.first_slot),
                                            static_cast<std::size_t>(bucket.last_slot - bucket.first_slot));
  WireShares all;
  for (const auto& [name, members] : SlotRules(options).deal(slots)) {
    if (name == "none") {
      for (const Slot* slot : members) all.summed += kBytes * static_cast<double>(slot->stored_count);
      continue;
    }
    const WireShares own = Probe(name, options, make_group(bucket.index, members)).shares();
    all.summed += own.summed;
    const bool is_dense = compressors().row(name).traits.pattern == PayloadPattern::any_plan;
    (is_dense ? all.dense : all.scattered) += own.scattered;
    all.gathered += own.gathered;
  }
  return all;
}

}  // namespace lockstep::comm
