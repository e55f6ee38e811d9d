// Prints the instruction set, whether Winograd convolution is used, and checksums of kernels on unaligned
// arrays. compilers.sh builds it.
#include <bit>
#include <cstdint>
#include <cstdio>

#include "core/tiled_gemm.h"
#include "models/ops/cpu/attention_loops.cpp"

namespace lockstep::compilers_test {

template <class T>
LOCKSTEP_HOT_LOOP void exponentiate(const T* x, T* y, std::int64_t count) {
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < count; ++i) y[i] = models::cpu::fast_exp(x[i]);
}

std::uint32_t checksum_of_kernels() {
  constexpr std::int64_t kRows = 7, kWidth = 48, kCount = kRows * kWidth;
  alignas(64) float storage[1 + 2 * kCount] = {};
  float log_sums[kRows];
  float *x = storage + 1, *y = x + kCount;
  for (int i = 0; i < kCount; ++i) x[i] = static_cast<float>(i * i % 101) / 64 - 1;
  vectorised<exponentiate<float>>(x, x, kCount);
  on_vectors(16, [&](auto lanes) LOCKSTEP_INLINED {
    for (std::int64_t j = 0; j < kWidth; j += lanes)
      multiply_strip<decltype(lanes)::value, 1, true>({x, kWidth, 1}, {x + j, kWidth}, {y + j, kWidth}, kRows,
                                                      kRows);
  });
  const models::cpu::ScoreBlock block{.scores = x, .first = 30, .rows = kRows, .keys = 37, .stride = kWidth};
  models::cpu::causal_softmax(block, log_sums);
  models::cpu::softmax_gradient(block, y);
  std::uint32_t sum = 0;
  for (const float each : storage) sum = 31 * sum + std::bit_cast<std::uint32_t>(each);
  return sum;
}

}  // namespace lockstep::compilers_test

int main() {
  std::printf("%s %s %08x\n", lockstep::vector_set_name(),
              lockstep::has_wide_vectors() ? "Winograd" : "oneDNN",
              lockstep::compilers_test::checksum_of_kernels());
}
