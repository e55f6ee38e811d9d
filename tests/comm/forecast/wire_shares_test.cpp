// Compressors at numbers of ranks that were never asked for: what is foretold from 2 and 4 ranks is what they
// state at 8 and 64.
#include "comm/forecast/wire_shares.h"

#include <gtest/gtest.h>

#include "comm/compress/compressor.h"
#include "core/error.h"

namespace lockstep::comm::wire_shares_test {
namespace {

/// Beyond exact starts, and not a step that refreshes what was measured; then steps in which every rank
/// leads.
constexpr std::int64_t kLateStep = 2'000'000'011, kStride = 10'007;

SlotLayout one_matrix() { return SlotLayout({{"weight", {512, 512}}}); }

WireShares shares_of(std::string_view name) {
  const SlotLayout layout = one_matrix();
  return wire_shares(layout, split_into_buckets(layout, 1 << 30, 1 << 30).front(),
                     {.name = std::string(name)});
}

/// The mean over steps.
double stated(const CompressorRegistry::Row& row, int ranks) {
  const SlotLayout layout = one_matrix();
  const CompressorContext context{.group = make_group(0, {&layout.slots()[0]}),
                                  .ranks = ranks,
                                  .accepted = std::make_shared<FlatArray>(make_array({}, Dtype::i32, 1))};
  const auto compressor = compressors().create(row.name, Options::of(row.settings), context);
  double sum = 0;
  for (int i = 0; i < ranks; ++i)
    sum +=
        static_cast<double>(compressor->stated_bytes(*schedule_called("two_shot"), kLateStep + i * kStride));
  return sum / ranks;
}

/// What a rank sends by two shots.
double foretold(const WireShares& shares, int ranks) {
  const double others = ranks - 1;
  return 2 * others / ranks * (shares.summed + shares.scattered + shares.dense) + others * shares.gathered;
}

TEST(WireShares, foretell_the_bytes_of_every_compressor_at_other_numbers_of_ranks) {
  for (const auto& row : compressors().rows()) {
    if (row.name == "none" || row.name == "auto") continue;
    const WireShares shares = shares_of(row.name);
    for (const int ranks : {8, 64})
      EXPECT_NEAR(foretold(shares, ranks) / stated(row, ranks), 1, 0.05) << row.name << ", " << ranks;
  }
}

TEST(WireShares, of_exact_sums_are_the_whole_array) {
  EXPECT_DOUBLE_EQ(shares_of("none").summed, 4.0 * 512 * 512);
  EXPECT_DOUBLE_EQ(shares_of("none").scattered + shares_of("none").gathered, 0);
  EXPECT_LT(shares_of("int8").summed, 4.0 * 512 * 512) << "another compressor, other bytes";
  EXPECT_THROW(static_cast<void>(shares_of("auto")), Error);
}

}  // namespace
}  // namespace lockstep::comm::wire_shares_test
