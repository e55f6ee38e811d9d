// The lossless code of comm/copies/difference_format.h, on the CPU.
#include <gtest/gtest.h>

#include <bit>
#include <cstring>
#include <memory>
#include <numeric>
#include <random>
#include <vector>

#include "comm/copies/host_codec.h"

namespace lockstep::comm::copies::codec_test {
namespace {

using Bytes = std::vector<std::uint8_t>;
constexpr Layout kLayouts[] = {Layout::bf16, Layout::f16, Layout::f32};

Bytes random_bytes(std::size_t size, std::mt19937& generator) {
  Bytes bytes(size);
  for (std::uint8_t& each : bytes) each = static_cast<std::uint8_t>(generator());
  return bytes;
}

std::uint64_t checksum_of(const Job& job, std::int64_t size) {
  return std::accumulate(job.sums, job.sums + tiles_in(size), std::uint64_t{0});
}

struct Trip {
  std::int64_t length = 0;
  bool is_restored = false, checksums_agree = false;
};

/// Sends `now` to a keeper whose copy is `kept`, from a source whose copy is `old`.
Trip send(Bytes now, Bytes old, Bytes kept, Layout layout) {
  const std::int64_t size = std::ssize(now);
  Bytes code(static_cast<std::size_t>(longest_code(size) + kCodeSlack)), result(now.size());
  Header header{};
  const auto job = std::make_unique<Job>();
  survey_on_host({.jobs = job.get(), .values = now.data(), .size = size});
  const std::uint64_t checksum = checksum_of(*job, size);
  job->part = {now.data(), size, &header, code.data(), longest_code(size)};
  job->header.layout = layout;
  job->copy = old.data();
  job->is_filled = 1;
  encode_on_host(*job);
  job->part.values = result.data();
  job->copy = kept.data();
  decode_on_host(*job);
  return {header.length, result == now && kept == now && old == now, checksum_of(*job, size) == checksum};
}

std::int64_t round_trip(const Bytes& now, const Bytes& old, Layout layout) {
  const Trip trip = send(now, old, old, layout);
  EXPECT_TRUE(trip.is_restored && trip.checksums_agree);
  return trip.length;
}

/// Returns bf16 weights before and after updates of this size.
std::pair<Bytes, Bytes> trained(std::size_t count, float update) {
  std::mt19937 generator(4);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  std::normal_distribution<float> normal;
  std::pair<Bytes, Bytes> versions;
  const auto append = [](Bytes& bytes, float value) {
    const std::uint32_t bits = std::bit_cast<std::uint32_t>(value) + 0x8000;
    bytes.insert(bytes.end(), {static_cast<std::uint8_t>(bits >> 16), static_cast<std::uint8_t>(bits >> 24)});
  };
  for (std::size_t i = 0; i < count; ++i) {
    const float weight = 0.02F * normal(generator);
    append(versions.first, weight);
    append(versions.second, weight + update * normal(generator));
  }
  return versions;
}

TEST(Differences, any_change_of_any_bytes_is_restored) {
  std::mt19937 generator(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  for (const std::size_t blocks : {1U, 2U, 3U, 127U, 128U, 129U, 1009U}) {
    for (const Layout layout : kLayouts) {
      for (const std::size_t changes : {0U, 1U, 7U, 60U, 600U}) {
        const Bytes old = random_bytes(blocks * kBlockBytes, generator);
        Bytes now = old;
        for (std::size_t i = 0; i < changes * blocks; ++i)
          now[generator() % now.size()] ^= static_cast<std::uint8_t>(1 << generator() % 8);
        EXPECT_LE(round_trip(now, old, layout), longest_code(std::ssize(now)));
      }
    }
  }
}

TEST(Differences, every_short_word_is_restored_after_every_size_of_change) {
  std::vector<std::uint16_t> words(1 << 16);
  Bytes old(2 * words.size()), now(old.size());
  std::iota(words.begin(), words.end(), 0);
  std::memcpy(old.data(), words.data(), old.size());
  for (const Layout layout : kLayouts) {
    for (int shift = 0; shift < 16; ++shift) {
      std::vector<std::uint16_t> changed = words;
      for (std::size_t i = 0; i < words.size(); ++i)
        changed[i] +=
            static_cast<std::uint16_t>((i % 2 == 0 ? 1 : -1) * static_cast<int>((i * 7919 % 65536) >> shift));
      std::memcpy(now.data(), changed.data(), now.size());
      round_trip(now, old, layout);
    }
  }
}

TEST(Differences, equal_arrays_cost_nothing_and_unrelated_ones_only_their_directory_more) {
  std::mt19937 generator(2);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  const Bytes first = random_bytes(1 << 17, generator), second = random_bytes(1 << 17, generator);
  for (const Layout layout : kLayouts) {
    EXPECT_EQ(round_trip(first, first, layout), 0);
    EXPECT_EQ(round_trip(first, second, layout), std::ssize(first) + 16);
  }
}

/// An update of 1e-4 is about a unit in the last place, and has an entropy of some 2.8 bits.
TEST(Differences, the_exponent_predicts_the_size_of_an_update) {
  constexpr std::size_t kWeights = 1 << 17;
  const auto bits = [](const std::pair<Bytes, Bytes>& versions, Layout layout) {
    return 8.0 * static_cast<double>(round_trip(versions.second, versions.first, layout)) / kWeights;
  };
  EXPECT_LT(bits(trained(kWeights, 1e-4F), Layout::bf16), 3.3);
  EXPECT_LT(bits(trained(kWeights, 7e-6F), Layout::bf16), 1.5);
  EXPECT_GT(bits(trained(kWeights, 1e-4F), Layout::f16), 3.5);
}

TEST(Differences, pruned_weights_and_unchanged_rows_cost_little) {
  auto [old, now] = trained(1 << 16, 1e-4F);
  const std::int64_t dense = round_trip(now, old, Layout::bf16);
  for (std::size_t i = 0; i < now.size(); i += 4) now[i] = now[i + 1] = old[i] = old[i + 1] = 0;
  EXPECT_LT(round_trip(now, old, Layout::bf16), dense * 3 / 4);
  for (std::size_t i = 0; i < now.size(); ++i) now[i] = i / 128 % 16 == 0 ? now[i] : old[i];
  EXPECT_LT(round_trip(now, old, Layout::bf16), dense / 8);
}

TEST(Differences, a_damaged_copy_shows_in_the_checksum) {
  std::mt19937 generator(5);  // NOLINT(cert-msc32-c,cert-msc51-cpp)
  const auto [old, now] = trained(1 << 15, 1e-4F);
  for (int trial = 0; trial < 200; ++trial) {
    Bytes kept = trial % 10 == 0 ? random_bytes(old.size(), generator) : old;
    kept[generator() % kept.size()] ^= static_cast<std::uint8_t>(1 << generator() % 8);
    const Trip trip = send(now, old, kept, Layout::bf16);
    EXPECT_EQ(trip.checksums_agree, trip.is_restored);
    EXPECT_FALSE(trial % 10 == 0 && trip.is_restored);
  }
}

TEST(Differences, the_checksum_depends_on_the_order) {
  EXPECT_NE(checksum_term(1, 0) + checksum_term(0, 1), checksum_term(0, 0) + checksum_term(1, 1));
}

}  // namespace
}  // namespace lockstep::comm::copies::codec_test
