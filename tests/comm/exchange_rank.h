// One rank's exchange of gradients with its arrays and streams.
#pragma once

#include <algorithm>
#include <memory>
#include <string>
#include <vector>

#include "comm/exchange.h"
#include "core/device/memory.h"
#include "tests/comm/sums.h"

namespace lockstep::comm {

inline SlotLayout layout_of(const std::vector<std::int64_t>& counts) {
  std::vector<SlotSpec> specs;
  for (std::size_t i = 0; i < counts.size(); ++i)
    specs.push_back({"slot" + std::to_string(i), Shape{counts[i]}});
  return SlotLayout(specs);
}

inline constexpr std::int64_t kSlotBytes = kSlotAlignment * 4;

/// One rank's exchange with its arrays and streams.
struct Rank {
  Rank(World& world, const SlotLayout& layout, const ExchangeOptions& options,
       const std::string& schedule = "halving_doubling", double deadline_s = 60)
      : gradients(make_array(Device{}, Dtype::f32, layout.stored_count())),
        collectives(make_collectives(world.transport(deadline_s), schedule_named(schedule))),
        compute(make_stream(Device{})),
        exchange(std::make_unique<BucketExchange>(layout, *collectives, options)) {}

  FlatArray gradients;
  std::unique_ptr<Collectives> collectives;
  std::unique_ptr<Stream> compute;
  std::unique_ptr<BucketExchange> exchange;  // dies first

  std::span<float> values() { return gradients.span.as<float>(); }

  /// One step in which backward completes the slots in the order of `counts`.
  void step(int rank, const std::vector<int>& counts) {
    const auto own = normal_values(rank, gradients.span.count);
    std::copy(own.begin(), own.end(), values().begin());
    exchange->begin(gradients.span);
    for (int slots : counts) exchange->complete(slots, compute->record());
    exchange->finish(*compute);
    compute->synchronize();
  }
};

}  // namespace lockstep::comm
