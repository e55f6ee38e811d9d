// Cuts the flat gradient array into buckets: runs of whole slots in completion order that are exchanged as
// one unit. Li et al., "PyTorch Distributed", VLDB 2020, for the rule: a small first bucket, so that
// communication starts early.
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "core/tensor/parameters.h"

namespace lockstep::comm {

/// Slots [first_slot, last_slot) and their elements of the flat array.
struct Bucket {
  int index = 0;
  int first_slot = 0;
  int last_slot = 0;
  Range range;
};

/// Cuts `layout` into buckets of at most `bucket_bytes` of fp32 (a larger slot is a bucket of its own); the
/// first takes at most `first_bucket_bytes`. Throws Fault::config for a size below one byte.
[[nodiscard]] std::vector<Bucket> cut_buckets(const SlotLayout& layout, std::int64_t bucket_bytes,
                                              std::int64_t first_bucket_bytes);

}  // namespace lockstep::comm
