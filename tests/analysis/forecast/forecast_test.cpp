// Forecasts: neutral machines cost nothing, known cases follow the formula, and the fastest schedule is found
// without running all of them.
#include "analysis/forecast/forecast.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>

#include "core/error.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::forecast::forecast_test {
namespace {

using namespace trainer;

Config config(const Overrides& overrides = {}) {
  return Config::parse(
      "model: cnn\ndata: {files: [none.h5]}\nbatch: {global: 64}\ntrain: {steps: 1}\nrate: {peak: 0.1}\n",
      "test.yaml", overrides, config_schema());
}

const Overrides kSmallBuckets{"exchange.bucket_mib=0.05", "exchange.first_bucket_mib=0.01"};

Machine machine(double gbit, double latency_s = 2e-6) {
  const comm::Line line{latency_s, 8e-9 / gbit};
  return {.across = line, .inside = line, .compute_s = 0.01};
}

ForecastRow fastest(const StepLoad& load, const Machine& on, int ranks) {
  return forecast(load, on, ranks).front();
}

TEST(StepLoad, holds_all_gradients_in_the_order_of_backward) {
  const StepLoad load = load_of(config(kSmallBuckets));
  ASSERT_GT(load.sums.size(), 3u);
  double bytes = 0, ready = 0;
  for (std::size_t i = 1; i < load.sums.size(); ++i) {
    EXPECT_GE(load.sums[i].ready, ready);
    ready = load.sums[i].ready;
    bytes += load.sums[i].wire.summed;
  }
  EXPECT_DOUBLE_EQ(ready, 1) << "the first layer comes last";
  EXPECT_LT(load.sums[1].ready, 1);
  EXPECT_GE(bytes, 4.0 * static_cast<double>(load.parameters));
  EXPECT_LE(bytes, 4.0 * static_cast<double>(load.parameters) + 256 * 64) << "slots are aligned";
}

TEST(StepLoad, samples_are_those_of_the_data_set_the_user_or_the_model) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Overrides mlp{"model.name=mlp", "model.mlp.hidden=[10]"};
  Overrides with_data = mlp;
  with_data.push_back("data.files=" + scratch.path() + "/images.h5");
  EXPECT_EQ(load_of(config(with_data)).parameters, 36 * 10 + 10 + 10 * 3 + 3);
  EXPECT_EQ(load_of(config(with_data)).note, "");
  EXPECT_EQ(load_of(config(mlp)).parameters, 784 * 10 + 10 + 10 * 10 + 10);
  EXPECT_NE(load_of(config(mlp)).note, "");
  EXPECT_EQ(load_of(config(with_data), {Shape{2, 5, 5}, 7}).parameters, 50 * 10 + 10 + 10 * 7 + 7);
}

TEST(StepLoad, a_detector_needs_no_dataset) {
  EXPECT_GT(load_of(config({"model.name=detector", "loss.name=detection"})).flops_per_sample, 0);
}

/// Sums hide behind the last microbatch alone. A global batch is that of the rank whose time is known.
TEST(StepLoad, counts_the_microbatches_of_a_rank) {
  const StepLoad one = load_of(config(kSmallBuckets));
  Overrides overrides = kSmallBuckets;
  overrides.emplace_back("batch.microbatch=8");
  const StepLoad eight = load_of(config(overrides));
  EXPECT_EQ(eight.batch / eight.microbatch, 8);
  EXPECT_EQ(load_of(config({"batch.microbatch=8", "batch.global=0", "batch.per_rank=16"})).batch, 16);
  EXPECT_GT(fastest(eight, machine(1), 8).step_s, fastest(one, machine(1), 8).step_s);
}

TEST(Forecast, of_one_rank_or_of_a_perfect_link_is_computing_alone) {
  const StepLoad load = load_of(config());
  EXPECT_DOUBLE_EQ(fastest(load, machine(1), 1).step_s, 0.01);
  for (const int ranks : {2, 7, 64}) {
    const ForecastRow row = fastest(load, machine(1e12, 0), ranks);
    EXPECT_NEAR(row.efficiency, 1, 1e-6);
    EXPECT_NEAR(row.speedup, ranks, 1e-3);
    EXPECT_LT(fastest(load, machine(1), ranks).efficiency, 0.99) << "a slow one costs";
  }
}

/// Two ranks, no overlap: the ring sends half of each array twice. Statistics go out before backward.
TEST(Forecast, without_overlap_adds_each_sum_of_gradients_to_the_step) {
  Overrides overrides = kSmallBuckets;
  overrides.emplace_back("exchange.overlap=false");
  const StepLoad load = load_of(config(overrides));
  double wanted = 0.01;
  for (std::size_t i = 1; i < load.sums.size(); ++i)
    wanted += 2 * (2e-6 + load.sums[i].wire.summed / 2 * 8e-9);
  const ForecastRow row = forecast(load, machine(1), 2, {.names = {"ring"}}).front();
  EXPECT_NEAR(row.step_s, wanted, 1e-7);
  EXPECT_NEAR(row.exposed_s, wanted - 0.01, 1e-7);
  const StepLoad hidden = load_of(config(kSmallBuckets));
  EXPECT_LT(forecast(hidden, machine(1), 2, {.names = {"ring"}}).front().step_s, row.step_s);
}

TEST(Forecast, finds_the_fastest_of_all_schedules) {
  const StepLoad load = load_of(config({"exchange.bucket_mib=0.1"}));
  for (const double gbit : {0.1, 10.0, 1000.0}) {
    for (const int ranks : {2, 5, 24}) {
      Machine on = machine(gbit, 1e-5);
      on.ranks_per_node = ranks == 24 ? 4 : 1;
      const auto all = forecast(load, on, ranks, {.all = true});
      EXPECT_GT(all.size(), 5u);
      const auto best = std::ranges::min_element(all, {}, &ForecastRow::step_s);
      EXPECT_DOUBLE_EQ(fastest(load, on, ranks).step_s, best->step_s) << best->schedule;
    }
  }
}

TEST(Forecast, a_faster_link_never_slows_a_step) {
  const StepLoad load = load_of(config());
  double before = 1e9;
  for (const double gbit : {0.1, 0.3, 1.0, 10.0, 100.0}) {
    const double step = fastest(load, machine(gbit), 16).step_s;
    EXPECT_LE(step, before);
    before = step;
  }
}

TEST(Forecast, strong_scaling_divides_the_work) {
  const StepLoad load = load_of(config());
  Machine on = machine(1e12, 0);
  on.scaling = Scaling::strong;
  EXPECT_NEAR(fastest(load, on, 8).step_s, 0.01 / 8, 1e-8);
  EXPECT_NEAR(fastest(load, on, 8).speedup, 8, 1e-3);
  on = machine(1);
  const double weak = fastest(load, on, 8).efficiency;
  on.scaling = Scaling::strong;
  EXPECT_LT(fastest(load, on, 8).efficiency, weak) << "as much to send, less to compute";
}

TEST(Forecast, rules_that_exchange_seldom_expose_less) {
  const Machine slow = machine(0.1);
  const auto exposed = [&](const Overrides& overrides) {
    return fastest(load_of(config(overrides)), slow, 8).exposed_s;
  };
  const double four = exposed({"sync.name=local_sgd", "sync.period=4"});
  EXPECT_NEAR(exposed({"sync.name=local_sgd", "sync.period=8"}), four / 2, 1e-9);
  EXPECT_LT(four, exposed({}));
  EXPECT_LT(exposed({"sync.name=local_sgd", "sync.period=4", "compress.name=int8"}), 0.6 * four);
  EXPECT_LT(exposed({"sync.name=local_sgd", "sync.period=4", "optimizer.sgd.momentum=0"}), 0.6 * four);
  EXPECT_LT(exposed({"sync.name=delayed"}), exposed({"exchange.overlap=false"}));
  EXPECT_DOUBLE_EQ(exposed({"sync.name=delayed", "sync.delayed.steps=0"}), exposed({}));
}

TEST(Forecast, compressors_send_what_they_state) {
  const Machine slow = machine(0.1);
  const double exact = fastest(load_of(config()), slow, 8).exposed_s;
  const double half = fastest(load_of(config({"compress.name=bf16"})), slow, 8).exposed_s;
  const double quarter = fastest(load_of(config({"compress.name=int8"})), slow, 8).exposed_s;
  EXPECT_LT(half, 0.6 * exact);
  EXPECT_LT(quarter, 0.6 * half);
}

TEST(Forecast, variation_costs_as_much_as_the_slowest_rank) {
  EXPECT_NEAR(expected_maximum(1), 0, 1e-9);
  EXPECT_NEAR(expected_maximum(2), 1 / std::sqrt(M_PI), 1e-6);
  EXPECT_NEAR(expected_maximum(1000), 3.2414, 1e-3);
  Machine varying = machine(1e12, 0);
  varying.jitter = 0.1;
  const StepLoad load = load_of(config());
  EXPECT_NEAR(fastest(load, varying, 2).step_s, 0.01 * (1 + 0.1 / std::sqrt(M_PI)), 1e-7);
}

TEST(Forecast, refuses_what_does_not_exist_or_fit) {
  const StepLoad load = load_of(config());
  EXPECT_THROW(static_cast<void>(forecast(load, machine(1), 4, {.names = {"rong"}})), Error);
  EXPECT_THROW(static_cast<void>(forecast(load, machine(1), 4, {.names = {"torus2d:width=3"}})), Error);
  Machine on = machine(1);
  on.fabric = "torus:x=3";
  EXPECT_THROW(static_cast<void>(forecast(load, on, 4)), Error);
}

}  // namespace
}  // namespace lockstep::forecast::forecast_test
