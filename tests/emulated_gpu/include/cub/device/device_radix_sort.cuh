// A stable sort in place of cub's.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <numeric>
#include <vector>

#include "tests/simulated_gpu/runtime/streams.h"

namespace cub {

struct DeviceRadixSort {
  template <class Key, class Value>
  static cudaError_t SortPairs(void* room, std::size_t& bytes, const Key* keys, Key* sorted_keys,
                               const Value* values, Value* sorted_values, std::int64_t count,
                               int /*first_bit*/ = 0, int /*end_bit*/ = 0, cudaStream_t stream = nullptr) {
    bytes = 1;
    if (room == nullptr) return cudaSuccess;
    simulated_gpu::enqueue(stream, [=] {
      std::vector<std::int64_t> order(static_cast<std::size_t>(count));
      std::iota(order.begin(), order.end(), 0);
      std::ranges::stable_sort(order, {}, [&](std::int64_t i) { return keys[i]; });
      for (std::int64_t i = 0; i < count; ++i) {
        const std::int64_t from = order[static_cast<std::size_t>(i)];
        sorted_keys[i] = keys[from];
        sorted_values[i] = values[from];
      }
    });
    return cudaSuccess;
  }
};

}  // namespace cub
