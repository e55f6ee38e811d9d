// Momentum between meetings of replicas.
#include <gtest/gtest.h>

#include <cmath>
#include <limits>
#include <vector>

#include "tests/trainer/sync/rule_bench.h"

namespace lockstep::trainer::slowmo_test {
namespace {

constexpr int kSlow = 4, kSlowSteps = 8;

float slow_start(int /*rank*/) { return 1; }

/// What every rank has after each step, in step order: rank r's minimum lies at r.
std::vector<float> values_of(const Overrides& overrides, const std::vector<float>& rates) {
  std::vector<float> values;
  on_benches(kSlow, overrides, slow_start, [&](RuleBench& bench, int rank) {
    for (const float rate : rates) {
      bench.step(rate, 0.5f, static_cast<float>(rank));
      if (rank == 0) values.push_back(bench.value());
    }
  });
  return values;
}

/// The rule's own equations, in double.
std::vector<double> slowmo_equations(double beta, double alpha, const std::vector<float>& rates) {
  std::vector<double> first, replicas(kSlow, 1.0);
  double from = 1, momentum = 0;
  for (std::size_t step = 0; step < rates.size(); ++step) {
    const double rate = static_cast<double>(rates[step]);
    double mean = 0;
    for (int rank = 0; rank < kSlow; ++rank) {
      double& x = replicas[static_cast<std::size_t>(rank)];
      x -= rate * 0.5 * (x - rank);
      mean += x / kSlow;
    }
    if (step % 2 == 1) {
      momentum = beta * momentum + (from - mean) / rate;
      from -= alpha * rate * momentum;
      replicas.assign(kSlow, from);
    }
    first.push_back(replicas[0]);
  }
  return first;
}

Overrides slowmo(const char* beta, const char* alpha) {
  return {"sync.name=slowmo", "sync.period=2", std::string("sync.slowmo.beta=") + beta,
          std::string("sync.slowmo.alpha=") + alpha};
}

void expect_near(const std::vector<float>& values, const std::vector<double>& others) {
  ASSERT_EQ(values.size(), others.size());
  for (std::size_t i = 0; i < values.size(); ++i)
    EXPECT_NEAR(static_cast<double>(values[i]), others[i], 1e-5) << "step " << i;
}

TEST(SlowMo, follows_its_equations_at_changing_rates) {
  const std::vector<float> rates{0.5f, 0.5f, 0.5f, 0.5f, 0.25f, 0.25f, 0.125f, 0.125f};
  expect_near(values_of(slowmo("0.5", "1"), rates), slowmo_equations(0.5, 1, rates));
  expect_near(values_of(slowmo("0.75", "0.5"), rates), slowmo_equations(0.75, 0.5, rates));
}

TEST(SlowMo, without_momentum_is_local_sgd) {
  const std::vector<float> rates(kSlowSteps, 0.5f);
  const std::vector<float> local = values_of({"sync.name=local_sgd", "sync.period=2"}, rates);
  expect_near(values_of(slowmo("0", "1"), rates), {local.begin(), local.end()});
  EXPECT_GT(std::abs(values_of(slowmo("0.5", "1"), rates).back() - local.back()), 1e-2f);  // negative control
}

/// A period of another rate that ends with a number that is not finite.
TEST(SlowMo, forgets_the_rate_of_a_meeting_that_was_refused) {
  const auto value = [](bool refuses) {
    float last = 0;
    on_benches(2, slowmo("0.5", "1"), slow_start, [&](RuleBench& bench, int rank) {
      const auto period = [&](float rate, float curvature) {
        for (int step = 0; step < 2; ++step) bench.step(rate, curvature, static_cast<float>(rank));
      };
      period(0.5f, 0.5f);
      if (refuses) {
        period(0.125f, std::numeric_limits<float>::quiet_NaN());
        bench.agreement().acknowledge();
        bench.rule().skipped();
      }
      period(0.5f, 0.5f);
      if (rank == 0) last = bench.value();
    });
    return last;
  };
  EXPECT_EQ(value(true), value(false));
}

/// Rates may end at 0.
TEST(SlowMo, keeps_what_replicas_learned_when_they_meet_at_rate_zero) {
  const std::vector<float> rates{0.5f, 0, 0.5f, 0.5f};
  const std::vector<float> values = values_of(slowmo("0.5", "1"), rates);
  EXPECT_NEAR(values[1], 1.125f, 1e-6f);
  EXPECT_TRUE(std::isfinite(values[3]));
}

}  // namespace
}  // namespace lockstep::trainer::slowmo_test
