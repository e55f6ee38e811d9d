// Splits the flat gradient array into buckets: consecutive parameter tensors, in the order in which backward
// completes them, that are all-reduced together. The first bucket is small so that communication starts early
// (Li et al., "PyTorch Distributed", VLDB 2020).
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "core/tensor/parameters.h"

namespace lockstep::comm {

/// Parameter tensors [first_slot, last_slot) and their range in the flat array.
struct Bucket {
  int index = 0;
  int first_slot = 0;
  int last_slot = 0;
  Range range;
};

/// Splits `layout` into buckets of at most `bucket_bytes` of fp32 (a larger tensor gets its own bucket); the
/// first has at most `first_bucket_bytes`. Throws Fault::config for a size below one byte.
[[nodiscard]] std::vector<Bucket> split_into_buckets(const SlotLayout& layout, std::int64_t bucket_bytes,
                                                     std::int64_t first_bucket_bytes);

}  // namespace lockstep::comm
