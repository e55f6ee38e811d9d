#include "comm/buckets.h"

#include "core/error.h"

namespace lockstep::comm {

std::vector<Bucket> split_into_buckets(const SlotLayout& layout, std::int64_t bucket_bytes,
                                       std::int64_t first_bucket_bytes) {
  if (bucket_bytes < 1 || first_bucket_bytes < 1) {
    throw Error(Fault::config, "the gradient bucket size is less than one byte",
                "increase exchange.bucket_mib or exchange.first_bucket_mib");
  }
  const auto bytes_of = [](Range range) { return range.count * static_cast<std::int64_t>(sizeof(float)); };
  std::vector<Bucket> buckets;
  const auto slots = layout.slots();
  for (std::size_t slot = 0; slot < slots.size(); ++slot) {
    // A slot's gap to the next one travels with it, so that buckets cover the array.
    const std::int64_t end = slot + 1 < slots.size() ? slots[slot + 1].offset : layout.stored_count();
    const Range own{slots[slot].offset, end - slots[slot].offset};
    const std::int64_t limit = buckets.size() <= 1 ? first_bucket_bytes : bucket_bytes;
    if (buckets.empty() || bytes_of(buckets.back().range) + bytes_of(own) > limit) {
      const int first = static_cast<int>(slot);
      buckets.push_back({static_cast<int>(buckets.size()), first, first, {own.first, 0}});
    }
    buckets.back().last_slot = static_cast<int>(slot) + 1;
    buckets.back().range.count += own.count;
  }
  return buckets;
}

}  // namespace lockstep::comm
