// Timings made up so that the right answer is known.
#include "analysis/report/statistics.h"

#include <gtest/gtest.h>

#include <cmath>
#include <numeric>
#include <random>

namespace lockstep::report::statistics_test {
namespace {

constexpr int kTrials = 1000;
/// Four standard deviations of a share of 0.95 in so many trials.
constexpr double kShareError = 0.028;

bool covers(const Estimate& estimate, double truth) {
  return estimate.low <= truth && truth <= estimate.high;
}

/// The share of trials in which the interval that `estimate` finds holds `truth`.
template <class MakeEstimate>
double coverage(double truth, MakeEstimate estimate) {
  std::mt19937 random(1);
  int covered = 0;
  for (int trial = 0; trial < kTrials; ++trial) covered += covers(estimate(random), truth) ? 1 : 0;
  return static_cast<double>(covered) / kTrials;
}

TEST(Statistics, student_limits_are_those_of_the_tables) {
  EXPECT_NEAR(student_limit(1), 12.706, 2e-3);
  EXPECT_NEAR(student_limit(4), 2.776, 1e-3);
  EXPECT_NEAR(student_limit(30), 2.042, 1e-3);
  EXPECT_NEAR(student_limit(1e9), 1.962, 1e-3);
  EXPECT_NEAR(student_tail(2.132, 4), 0.1, 1e-3);
}

TEST(Statistics, quantiles_lie_between_sorted_samples) {
  const std::vector<double> samples{4, 1, 3, 2};
  EXPECT_EQ(median(samples), 2.5);
  EXPECT_EQ(quantile(samples, 0), 1);
  EXPECT_EQ(quantile(samples, 1), 4);
  EXPECT_EQ(median({}), 0);
}

TEST(Statistics, intervals_of_five_launches_hold_the_truth_in_95_of_100_studies) {
  std::lognormal_distribution<double> launch(std::log(80), 0.05);
  const auto five = [&](auto& random) {
    std::vector<double> values(5);
    for (double& value : values) value = launch(random);
    return values;
  };
  EXPECT_NEAR(coverage(80, [&](auto& random) { return geometric_mean(five(random)); }), 0.95, kShareError);
  // Control: the mean of five and the spread of two do not fit together.
  const double wrong = coverage(80, [&](auto& random) {
    const std::vector<double> values = five(random);
    const double middle = geometric_mean(values).value;
    return Estimate{middle, std::min(values[0], values[1]), std::max(values[0], values[1])};
  });
  EXPECT_LT(wrong, 0.95 - 2 * kShareError);
}

/// A machine that others slow down more and more, and two configurations of which one is twice as fast.
TEST(Statistics, ratios_of_neighbours_hold_the_truth_while_the_machine_drifts) {
  std::normal_distribution<double> noise(0, 0.02);
  const auto study = [&](auto& random, int lag) {
    std::vector<double> ratios;
    for (int round = 0; round < 5; ++round)
      ratios.push_back(100 * std::exp(0.2 * (round + lag) + noise(random)) /
                       (50 * std::exp(0.2 * round + noise(random))));
    return geometric_mean(ratios);
  };
  EXPECT_NEAR(coverage(2, [&](auto& random) { return study(random, 0); }), 0.95, kShareError);
  EXPECT_LT(coverage(2, [&](auto& random) { return study(random, 1); }), 0.05);  // control: no neighbours
}

TEST(Statistics, one_launch_has_a_value_and_no_interval) {
  const std::vector<double> one{7};
  EXPECT_NEAR(geometric_mean(one).value, 7, 1e-12);
  EXPECT_TRUE(std::isnan(geometric_mean(one).low));
  EXPECT_TRUE(std::isnan(geometric_mean(std::vector<double>{7, 8}).low));
  EXPECT_TRUE(std::isnan(geometric_mean({}).value));
}

TEST(Statistics, intervals_of_differences_hold_the_truth_on_both_sides_of_zero) {
  std::normal_distribution<double> noise(0, 1);
  for (const double truth : {-0.5, 0.0, 3.0})
    EXPECT_NEAR(coverage(truth,
                         [&](auto& random) {
                           std::vector<double> values(5);
                           for (double& value : values) value = truth + noise(random);
                           return arithmetic_mean(values);
                         }),
                0.95, kShareError);
  EXPECT_TRUE(std::isnan(arithmetic_mean({}).value));
}

/// Three noisy runs against eight quiet ones, 30 % faster.
TEST(Statistics, sides_of_unequal_noise_are_compared_with_95_percent_confidence) {
  const auto runs = [](auto& random, double truth, double noise, std::size_t count) {
    std::lognormal_distribution<double> run(std::log(truth), noise);
    std::vector<double> values(count);
    for (double& value : values) value = run(random);
    return values;
  };
  EXPECT_NEAR(coverage(1.3,
                       [&](auto& random) {
                         return ratio_of_means(runs(random, 100, 0.1, 3), runs(random, 130, 0.01, 8));
                       }),
              0.95, kShareError);
  // Control: one variance for both sides promises too much.
  EXPECT_LT(coverage(std::log(1.3),
                     [&](auto& random) {
                       const Estimate before = geometric_mean(runs(random, 100, 0.1, 3));
                       const Estimate after = geometric_mean(runs(random, 130, 0.01, 8));
                       const double change = std::log(after.value / before.value);
                       const double width = std::log(after.high / after.value);
                       return Estimate{change, change - width, change + width};
                     }),
            0.5);
}

TEST(Statistics, copies_and_single_runs_tell_nothing_of_chance) {
  const std::vector<double> copies{5, 5, 5}, one{7}, two{6, 8};
  EXPECT_EQ(difference_of_means(copies, one).value, 2);
  EXPECT_TRUE(std::isnan(difference_of_means(copies, one).low));
  EXPECT_TRUE(std::isnan(difference_of_means(copies, copies).low));
  EXPECT_TRUE(std::isfinite(difference_of_means(copies, two).low));
  EXPECT_TRUE(std::isnan(difference_of_means({}, two).value));
}

TEST(Statistics, serial_fraction_finds_that_of_amdahl) {
  for (const double serial : {0.0, 0.01, 0.2, 1.0})
    for (const double ranks : {2.0, 8.0, 1000.0})
      EXPECT_NEAR(serial_fraction(1 / (serial + (1 - serial) / ranks), ranks), serial, 1e-12);
  EXPECT_TRUE(std::isnan(serial_fraction(1, 1)));
}

std::vector<double> steps_with(std::size_t cold, std::size_t all) {
  std::vector<double> steps(all, 10);
  for (std::size_t step = 0; step < all; ++step) steps[step] += 0.01 * static_cast<double>(step % 5);
  for (std::size_t step = 0; step < cold; ++step) steps[step] = 30;
  return steps;
}

TEST(Statistics, warm_up_ends_where_steps_stay_alike) {
  EXPECT_EQ(warm_up(steps_with(1, 100)), 10U);
  EXPECT_EQ(warm_up(steps_with(10, 100)), 10U);
  EXPECT_EQ(warm_up(steps_with(30, 100)), 30U);
  EXPECT_EQ(warm_up(steps_with(55, 100)), 50U);  // never more than half
  EXPECT_EQ(warm_up(steps_with(1, 5)), 2U);
  EXPECT_EQ(warm_up({}), 0U);
}

TEST(Statistics, slow_steps_here_and_there_do_not_move_the_median) {
  std::vector<double> steps = steps_with(0, 99);
  for (std::size_t step = 0; step < steps.size(); step += 4) steps[step] *= 20;
  EXPECT_NEAR(median(steps), 10, 0.1);
  EXPECT_GT(std::accumulate(steps.begin(), steps.end(), 0.0) / 99, 50);  // control: the mean does
}

TEST(Statistics, a_disturbed_launch_is_named_and_usual_noise_is_not) {
  const std::vector<double> disturbed{50, 51, 49.5, 50.5, 90}, usual{50, 51, 49.5, 50.5, 52};
  EXPECT_EQ(outliers(disturbed), std::vector<std::size_t>{4});
  EXPECT_TRUE(outliers(usual).empty());
  EXPECT_TRUE(outliers(std::vector<double>{50, 90}).empty());
}

TEST(Statistics, drift_is_found_where_it_is) {
  const Drift slower = drift({{100, 105, 111, 115, 121}, {50, 52.6, 55.2, 57.7, 60.8}});
  EXPECT_NEAR(slower.change, 0.21, 0.02);
  EXPECT_LT(slower.chance, 0.001);
  EXPECT_GT(drift({{100, 103, 99, 101, 100}, {50, 49, 51, 50.5, 49.5}}).chance, 0.05);
  EXPECT_EQ(drift({{100}, {50}}).chance, 1);
}

}  // namespace
}  // namespace lockstep::report::statistics_test
