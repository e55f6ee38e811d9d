// The arithmetic of the audit: reading a sample, strikes, and the sums of a window.
#include <gtest/gtest.h>

#include <cmath>
#include <limits>

#include "comm/compress/audit/strikes.h"
#include "comm/compress/audit/window.h"
#include "core/error.h"
#include "tests/comm/compress/audit_samples.h"

namespace lockstep::comm::audit::audit_sample_test {
namespace {

using samples::Sums, samples::Tensor, samples::values, samples::wave;
using Names = std::vector<std::string>;

constexpr double kNan = std::numeric_limits<double>::quiet_NaN();
constexpr double kInf = std::numeric_limits<double>::infinity();
constexpr std::size_t kInputSquares = 1 + kHashBits, kResultSquares = kInputSquares + 1;  // of one tensor
constexpr Tolerance kBounded{.error = 0.4}, kRelated{.cosine = 0.2};

Measurement first_of(const Sums& sums, Members members = {}) {
  return read_sample(sums.buffer, sums.tensors, members).value().tensors.at(0);
}

/// Returns the number of the audit at which equal ones of these tensors show a fault, or 0 if none does.
int fails_at(const std::vector<Tensor>& tensors, Tolerance tolerance) {
  const Sums sums(tensors);
  const Reading reading = read_sample(sums.buffer, sums.tensors, {}).value();
  Strikes strikes;
  for (int audit = 1; audit <= 10; ++audit) {
    if (!strikes.add(reading.tensors, std::vector(tensors.size(), tolerance)).empty()) return audit;
  }
  return 0;
}

Share share_of(const Measurement& found, bool has_running_rms = false) {
  WindowSums sums;
  for (int audit = 0; audit < kWindowAudits; ++audit) sums.add(found);
  return sums.share(has_running_rms);
}

TEST(AuditSample, values_are_in_units_of_the_root_mean_square) {
  Sums sums({{.decoded = wave(256), .exact = wave(1024)}});
  sums.tensors[0].factor = 0.5;
  sums.tensors[0].underflow = 1.0 / (1 << 20);
  const Measurement found = first_of(sums);
  EXPECT_EQ(found.scale, 512 * 512);
  EXPECT_EQ(found.exact, wave(1));
  EXPECT_EQ(found.decoded, wave(0.5));
  EXPECT_EQ(found.resolution, std::pow(2, -58));
}

TEST(AuditSample, the_scale_is_the_largest_of_inputs_result_and_sample) {
  Sums sums({{}});
  sums.buffer[kResultSquares] = 36 * kSampledValues;
  for (const int ranks : {1, 2, 3, 4}) {
    EXPECT_EQ(first_of(sums, {.ranks = ranks}).scale, 36 / ranks) << "each replica has added the result";
    EXPECT_EQ(first_of(sums, {.ranks = ranks, .is_sharded = true}).scale, 36);
  }
  sums.buffer[kInputSquares] = 49 * kSampledValues;
  EXPECT_EQ(first_of(sums).scale, 49);
  sums.tensors[0].size = 1'000'003;
  EXPECT_EQ(first_of(sums).scale, 1);
}

TEST(AuditSample, nan_or_inf_outside_the_sample_spoils_it) {
  EXPECT_TRUE(is_finite(first_of(Sums({{.decoded = {}, .exact = {}}}))));
  for (const std::size_t norm : {kInputSquares, kResultSquares}) {
    for (const double value : {kNan, kInf}) {
      Sums sums({{}});
      sums.buffer[norm] = static_cast<float>(value);
      EXPECT_FALSE(is_finite(first_of(sums))) << norm << " " << value;
    }
  }
}

TEST(AuditSample, only_a_gradient_that_has_become_zero_is_empty) {
  EXPECT_TRUE(first_of(Sums({{.decoded = {}}})).is_empty);
  EXPECT_FALSE(first_of(Sums({{.decoded = {}, .exact = {}}})).is_empty);
  EXPECT_FALSE(first_of(Sums({{}})).is_empty);
}

TEST(AuditSample, only_replicas_must_have_the_same_hash) {
  Sums sums({{}});
  sums.buffer[kHashBits] = 3;
  EXPECT_TRUE(read_sample(sums.buffer, sums.tensors, {.ranks = 3}));
  EXPECT_FALSE(read_sample(sums.buffer, sums.tensors, {.ranks = 4}));
  EXPECT_TRUE(read_sample(sums.buffer, sums.tensors, {.ranks = 4, .is_sharded = true}));
}

TEST(AuditSample, a_buffer_of_another_size_is_refused) {
  Sums sums({{}});
  sums.buffer.push_back(0);
  EXPECT_THROW(first_of(sums), Error);
}

TEST(AuditStrikes, four_large_or_biased_errors_in_a_row_are_a_fault) {
  EXPECT_EQ(fails_at({{.decoded = wave(1, 1.5)}}, kBounded), 4);
  EXPECT_EQ(fails_at({{.decoded = wave(2)}}, kBounded), 4) << "its error is within the bound";
  EXPECT_EQ(fails_at({{.decoded = wave(1, 0.5)}}, kBounded), 0);
  EXPECT_EQ(fails_at({{.decoded = wave(kNan)}}, kBounded), 0);
}

TEST(AuditStrikes, a_single_value_does_not_decide) {
  Tensor spiked;
  spiked.decoded[5] = 1000;
  EXPECT_EQ(fails_at({spiked}, kBounded), 0);
}

TEST(AuditStrikes, three_wrong_audits_or_a_fading_error_are_no_fault) {
  Strikes strikes;
  const auto add = [&](double decoded, double exact) {
    const std::vector found{first_of(Sums({{.decoded = wave(decoded), .exact = wave(exact)}}))};
    return strikes.add(found, std::vector{kBounded});
  };
  for (int audit = 1; audit <= 12; ++audit) {
    const bool is_wrong = audit % 4 != 0;
    EXPECT_EQ(add(is_wrong ? 2 : 1, 1), Names());
    EXPECT_EQ(strikes.any(), is_wrong);
  }
  for (int power = 8; power > 0; --power) EXPECT_EQ(add(2 * std::pow(3, power), std::pow(3, power)), Names());
}

TEST(AuditStrikes, a_compressor_without_a_bound_fails_only_if_it_is_no_estimate) {
  const Tensor unrelated{.decoded = wave(0, 1)};
  EXPECT_EQ(fails_at({unrelated}, kRelated), 8);
  EXPECT_EQ(fails_at({{.decoded = {}}}, kRelated), 8);
  EXPECT_EQ(fails_at({{.decoded = wave(1.0 / 127)}}, kRelated), 8);
  EXPECT_EQ(fails_at({{.decoded = wave(1.5)}}, kRelated), 0);
  EXPECT_EQ(fails_at({{.decoded = wave(0, 9)}}, kRelated), 0) << "a sketch is longer";
  EXPECT_EQ(fails_at({{.decoded = wave(-0.7, 0.7)}}, kRelated), 0) << "it is sparse";
  EXPECT_EQ(fails_at({unrelated, {.name = "b"}}, kRelated), 0);
  EXPECT_EQ(fails_at({{.name = "b"}, unrelated}, kRelated), 0);
}

TEST(AuditStrikes, a_tensor_with_a_bound_does_not_excuse_the_others) {
  const Sums sums({{.name = "bias"}, {.name = "a", .decoded = {}}, {.name = "b", .decoded = {}}});
  const Reading reading = read_sample(sums.buffer, sums.tensors, {}).value();
  const std::vector tolerances{kBounded, kRelated, kRelated};
  Strikes strikes;
  for (int audit = 1; audit < 8; ++audit) EXPECT_EQ(strikes.add(reading.tensors, tolerances), Names());
  EXPECT_TRUE(strikes.any());
  EXPECT_EQ(strikes.add(reading.tensors, tolerances), Names({"a", "b"}));
}

TEST(AuditWindow, the_share_has_the_error_beyond_that_of_the_type) {
  Measurement found{.exact = wave(1), .decoded = wave(1, 0.5)};
  EXPECT_EQ(share_of(found).error, 0.2);
  EXPECT_EQ(share_of(found).seen, 1);
  found.resolution = 0.5;
  EXPECT_EQ(share_of(found).error, 0);
}

TEST(AuditWindow, zeros_are_counted_and_noise_on_them_drowns_nothing) {
  const Share noisy = share_of({.exact = wave(1, 1), .decoded = wave(1.125, 1)});
  EXPECT_EQ(noisy.zeros, 0.5);
  EXPECT_EQ(noisy.lost, 0);
  EXPECT_EQ(share_of({}).error, 0);
}

TEST(AuditWindow, few_drowned_weights_count_only_without_a_running_rms) {
  const auto drowning = [](std::size_t count) {
    return Measurement{.exact = values([&](std::size_t i) { return i < count ? 1.0 / 1024 : 1; }),
                       .decoded = values([&](std::size_t i) { return i < count ? 9.0 / 1024 : 1; })};
  };
  EXPECT_EQ(share_of(drowning(5)).tail, 0);
  EXPECT_EQ(share_of(drowning(6)).tail, 64);
  EXPECT_EQ(share_of(drowning(6)).lost, 6.0 / kSampledValues);
  EXPECT_EQ(share_of(drowning(6), true).tail, 0);
  EXPECT_EQ(share_of(drowning(6), true).lost, 0);
}

TEST(AuditWindow, a_weight_that_is_decoded_as_zero_is_lost_unless_its_type_underflows) {
  Measurement found{.exact = wave(1), .decoded = {}};
  EXPECT_EQ(share_of(found).tail, std::numeric_limits<double>::max()) << "JSON has no infinity";
  found.resolution = 1;
  EXPECT_EQ(share_of(found).tail, 0);
}

}  // namespace
}  // namespace lockstep::comm::audit::audit_sample_test
