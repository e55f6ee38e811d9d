// The lossless code of comm/compress/cpu/differences.h.
#include "comm/compress/cpu/differences.h"

#include <gtest/gtest.h>

#include <random>
#include <vector>

namespace lockstep::comm {
namespace {

using Bytes = std::vector<std::byte>;

Bytes random_bytes(std::size_t size, std::mt19937& generator) {
  Bytes bytes(size);
  for (std::byte& each : bytes) each = static_cast<std::byte>(generator());
  return bytes;
}

/// Returns the size of the code, after checking that it turns `old` into `now`.
std::size_t round_trip(const Bytes& now, Bytes old, int width) {
  Bytes code(now.size() + kDifferenceSlack);
  const std::size_t size = encode_difference(now, old.data(), width, code.data());
  if (size == now.size()) return size;
  if (size > 0) apply_difference(code.data(), width, old);
  EXPECT_EQ(old, now);
  return size;
}

TEST(Differences, any_change_of_any_bytes_is_restored) {
  std::mt19937 generator(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  for (const std::size_t blocks : {1U, 31U, 32U, 33U, 64U, 1009U}) {
    for (const int width : {2, 4}) {
      for (const std::size_t changes : {0U, 1U, 7U, 60U}) {
        const Bytes old = random_bytes(blocks * kDifferenceBlock, generator);
        Bytes now = old;
        for (std::size_t i = 0; i < changes * blocks; ++i)
          now[generator() % now.size()] ^= static_cast<std::byte>(1 << generator() % 8);
        EXPECT_LT(round_trip(now, old, width), now.size());
        EXPECT_EQ(copy_checksum(now) == copy_checksum(old), now == old);
      }
    }
  }
}

TEST(Differences, dense_changes_of_every_length_are_restored) {
  std::mt19937 generator(3);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  for (const int width : {2, 4}) {
    const Bytes old = random_bytes(131 * kDifferenceBlock, generator);
    Bytes now = old;
    for (std::size_t first = 0; first < now.size(); first += static_cast<std::size_t>(width)) {
      const std::size_t byte = generator() % static_cast<std::size_t>(width);
      if (generator() % 2 == 0) now[first + byte] ^= static_cast<std::byte>(1 << generator() % 8);
    }
    EXPECT_LT(round_trip(now, old, width), now.size());
  }
}

TEST(Differences, equal_arrays_cost_nothing_and_unrelated_ones_no_more_than_their_size) {
  std::mt19937 generator(2);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  const Bytes first = random_bytes(1 << 17, generator), second = random_bytes(1 << 17, generator);
  for (const int width : {2, 4}) {
    EXPECT_EQ(round_trip(first, first, width), 0U);
    EXPECT_EQ(round_trip(first, second, width), first.size());
  }
}

TEST(Differences, a_step_of_one_in_every_word_costs_five_bits) {
  const Bytes old(8192, std::byte{0xFF}), now(8192, std::byte{0});
  EXPECT_EQ(round_trip(now, old, 2), 8 + 4096 * 5 / 8U);
}

TEST(Differences, the_checksum_depends_on_the_order) {
  Bytes first(kDifferenceBlock), second(kDifferenceBlock);
  first[0] = second[8] = std::byte{1};
  EXPECT_NE(copy_checksum(first), copy_checksum(second));
}

}  // namespace
}  // namespace lockstep::comm
