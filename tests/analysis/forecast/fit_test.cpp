// Forecasts from measurements that are computed by formula, so that the right answer is known.
#include "analysis/forecast/fit.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <fstream>

#include "comm/link_text.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/config_schema.h"

namespace lockstep::forecast::forecast_fit_test {
namespace {

using namespace trainer;

constexpr comm::Line kLink{1e-3, 1e-8};

StepLoad ring_load(const std::vector<std::string>& overrides = {}) {
  return load_of(
      Config::parse("model: mlp\ndata: {files: []}\nbatch: {global: 64}\ntrain: {steps: 1}\nallreduce: ring\n"
                    "exchange: {first_bucket_mib: 25}\n",
                    "test.yaml", overrides, config_schema()));
}

bench::LinkTimes swaps_of(const comm::Line& line, int sharing = 1) {
  bench::LinkTimes times{.sharing = sharing};
  for (const double bytes : {1e-9, 1e3, 1e5, 1e6}) times.swaps.emplace_back(bytes, line.at(sharing * bytes));
  return times;
}

double compute_s(double batch) { return 0.02 + 0.002 * batch; }

/// Nothing overlaps. The loss and the gradients each take 2 (p - 1) rounds.
double step_s(const StepLoad& load, int ranks, double batch) {
  return compute_s(batch) + 2 * (ranks - 1) * (kLink.latency_s + kLink.at(load.sums[1].wire.summed / ranks));
}

/// Weak scaling on 1, 2 and 4 nodes, with `extra_s` on 4.
Measurements on_nodes(const StepLoad& load, double extra_s = 0) {
  Measurements measured{.network = bench::NetworkTimes{.ranks = 4, .nodes = 4, .across = swaps_of(kLink)}};
  for (const int batch : {1, 2, 64}) measured.curve.set(batch, compute_s(batch));
  for (const int ranks : {1, 2, 4})
    measured.points.push_back({.ranks = ranks,
                               .nodes = ranks,
                               .batch = std::int64_t{64} * ranks,
                               .step_s = step_s(load, ranks, 64) + (ranks == 4 ? extra_s : 0),
                               .backward = 0});
  return measured;
}

ForecastRow row_at(const Forecaster& forecaster, const StepLoad& load, int ranks,
                   Scaling scaling = Scaling::weak) {
  return forecaster.forecast(load, scaling, ranks, {.configured = true}, true).front();
}

bool says(const Forecaster& forecaster, const ForecastRow& row, const std::string& part) {
  return std::ranges::any_of(forecaster.notes({row}),
                             [&](const auto& note) { return note.find(part) != std::string::npos; });
}

TEST(ForecastFit, recovers_the_machine_that_produced_the_measurements) {
  const StepLoad load = ring_load();
  const Forecaster forecaster(load, on_nodes(load), {});
  ASSERT_EQ(forecaster.checks().size(), 2U);
  for (const PointCheck& check : forecaster.checks()) EXPECT_NEAR(check.error(), 0, 1e-3);
  const ForecastRow weak = row_at(forecaster, load, 37),
                    strong = row_at(forecaster, load, 16, Scaling::strong);
  EXPECT_NEAR(weak.step_s, step_s(load, 37, 64), 1e-4);
  EXPECT_NEAR(strong.step_s, step_s(load, 16, 4), 1e-4);
  EXPECT_EQ(weak.nodes, 37);
  EXPECT_LT(weak.speedup_low, weak.speedup);
  EXPECT_GT(weak.speedup_high, weak.speedup);
  EXPECT_LT(weak.speedup_high / weak.speedup_low, 1.3);
  EXPECT_TRUE(says(forecaster, weak, "between nodes 800 Mbit/s and 1 ms"));
  EXPECT_FALSE(says(forecaster, weak, "a link of"));
  EXPECT_FALSE(says(forecaster, weak, "cannot explain"));
}

TEST(ForecastFit, a_point_that_it_cannot_explain_is_reported_and_widens_the_range) {
  const StepLoad load = ring_load();
  const Measurements measured = on_nodes(load, 0.1);
  const Forecaster forecaster(load, measured, {});
  EXPECT_NEAR(row_at(forecaster, load, 4).step_s, measured.points.back().step_s, 1e-9);
  const ForecastRow row = row_at(forecaster, load, 16);
  EXPECT_GT(row.step_s, step_s(load, 16, 64) + 0.1);
  EXPECT_GT(row.speedup_high / row.speedup_low, 2);
  EXPECT_TRUE(says(forecaster, row, "cannot explain the measurement on 4 ranks"));
}

TEST(ForecastFit, is_tested_only_on_a_point_that_it_was_not_fitted_to) {
  const StepLoad load = ring_load();
  Measurements measured = on_nodes(load);
  const Forecaster exact(load, measured, {});
  EXPECT_TRUE(says(exact, row_at(exact, load, 16), "2 multi-rank points that it was fitted to"));
  EXPECT_TRUE(says(exact, row_at(exact, load, 16), "0.0 %."));
  measured.points.back().step_s *= 2;
  const Forecaster surprised(load, measured, {});
  EXPECT_TRUE(says(surprised, row_at(surprised, load, 16),
                   "on 4 ranks from at most 2 ranks with an error of -50.0 %"));
}

TEST(ForecastFit, more_ranks_are_not_more_efficient_than_the_measured_ones) {
  const StepLoad load = ring_load();
  for (const int nodes : {0, 1, 3}) {
    const Measurements measured{
        .points = {{.ranks = 1, .nodes = 1, .batch = 64, .step_s = 0.87, .work_s = 0.87},
                   {.ranks = 6, .nodes = nodes, .batch = 384, .step_s = 1}}};
    const Forecaster forecaster(load, measured, {});
    const ForecastRow row = row_at(forecaster, load, 1024);
    EXPECT_LE(row.efficiency, 0.87 + 1e-9);
    EXPECT_TRUE(
        says(forecaster, row, nodes == 1 ? "because the measurement used one node" : "was not calibrated"));
    EXPECT_EQ(row.nodes, nodes == 0 ? 1024 : nodes == 1 ? 171 : 512);
  }
}

TEST(ForecastFit, a_weight_prediction_costs_one_measured_update) {
  const StepLoad bulk = ring_load();
  StepLoad delayed = bulk;
  delayed.config = std::make_shared<const Config>(
      Config::parse(bulk.config->resolved(), "delayed", {"sync.name=delayed"}, bulk.config->schema()));
  const Measurements measured{.points = {{.batch = 64, .step_s = 1, .work_s = 1, .update_s = 0.1}}};
  const Forecaster of_bulk(bulk, measured, {}), of_delayed(delayed, measured, {});
  EXPECT_NEAR(row_at(of_bulk, delayed, 2).compute_s, 1.1, 1e-9);
  EXPECT_NEAR(row_at(of_delayed, delayed, 2).compute_s, 1, 1e-9);
  EXPECT_NEAR(row_at(of_delayed, bulk, 2).compute_s, 0.9, 1e-9);
}

TEST(ForecastFit, overrides_replace_what_was_measured) {
  const StepLoad load = ring_load();
  const Forecaster fast(load, on_nodes(load), {.across = comm::Line{0, 1e-15}});
  EXPECT_NEAR(row_at(fast, load, 64).efficiency, 1, 1e-3);
  EXPECT_NEAR(fast.checks().back().error(), 0, 1e-3) << "measured points keep the measured link";
  EXPECT_TRUE(says(fast, row_at(fast, load, 64), "as specified"));
  const Forecaster other(load, on_nodes(load), {.ranks_per_node = 4, .node_flops = 1e9});
  EXPECT_DOUBLE_EQ(row_at(other, load, 64).compute_s, 64 * load.flops_per_sample / 0.25e9);
  EXPECT_EQ(row_at(other, load, 64).nodes, 16);
}

/// A run on one rank.
Measurements alone(std::int64_t batch, double seconds) {
  return {.points = {{.ranks = 1, .nodes = 1, .batch = batch, .step_s = seconds, .work_s = seconds}}};
}

TEST(ForecastFit, the_range_of_a_default_link_covers_a_slow_one) {
  const StepLoad load = ring_load();
  const Forecaster unknown(load, alone(64, 0.01), {}),
      slow(load, alone(64, 0.01), {.across = comm::parse_link(kSlowLink)}),
      given(load, alone(64, 0.01), {.across = comm::parse_link(kAssumedLink)});
  const ForecastRow row = row_at(unknown, load, 64);
  EXPECT_LT(row.speedup_low, row_at(slow, load, 64).speedup);
  EXPECT_GT(row_at(given, load, 64).speedup_low, row_at(slow, load, 64).speedup);
  EXPECT_TRUE(says(unknown, row, "covers links down to 10 Gbit/s"));
}

TEST(ForecastFit, the_range_above_the_measured_batch_covers_constant_and_proportional_time) {
  const StepLoad load = ring_load();
  const MachineOverrides perfect{.across = comm::Line{0, 1e-15}};
  const ForecastRow linear = row_at(Forecaster(load, alone(8, 1), perfect), load, 8, Scaling::strong);
  EXPECT_NEAR(linear.speedup, 8, 1e-3);
  EXPECT_LT(linear.speedup_low, 1);
  Measurements flat = alone(8, 1);
  for (const int batch : {1, 2, 8}) flat.curve.set(batch, 1);
  const ForecastRow constant = row_at(Forecaster(load, flat, perfect), load, 8, Scaling::strong);
  EXPECT_NEAR(constant.speedup, 1, 1e-3);
  EXPECT_NEAR(constant.speedup_high, 8, 1e-3);
}

TEST(ForecastFit, a_partly_filled_node_does_not_lower_the_ranks_per_node) {
  const StepLoad load = ring_load();
  Measurements measured = alone(64, 1);
  measured.points.push_back({.ranks = 6, .nodes = 2, .batch = 384, .step_s = 1.1});
  measured.network = bench::NetworkTimes{.ranks = 6, .nodes = 2, .ranks_per_node = 4};
  EXPECT_EQ(row_at(Forecaster(load, measured, {}), load, 24).nodes, 6);
}

TEST(ForecastFit, another_compute_time_keeps_the_error_of_the_communication) {
  const StepLoad load = ring_load();
  const MachineOverrides faster{.compute_s = 0.01};
  const Forecaster exact(load, on_nodes(load), faster), wrong(load, on_nodes(load, 0.1), faster);
  const ForecastRow row = row_at(wrong, load, 16);
  EXPECT_GT(row.step_s, 1.5 * row_at(exact, load, 16).step_s);
  EXPECT_GT(row.speedup_high / row.speedup_low, 2);
  EXPECT_TRUE(says(wrong, row, "cannot explain"));
}

TEST(ForecastFit, encoding_is_counted_for_the_forecast_compressor_or_listed_as_an_assumption) {
  const StepLoad int8 = ring_load({"compress.name=int8"});
  Measurements measured = alone(64, 1);
  measured.points[0].work_s = 0.8;
  measured.points[0].encoding_s = 0.2;
  const Forecaster forecaster(int8, measured, {});
  for (const std::string name : {"int8", "none", "topk"}) {
    const ForecastRow row = row_at(forecaster, ring_load({"compress.name=" + name}), 1);
    EXPECT_NEAR(row.efficiency, 1, 1e-9) << name;
    EXPECT_EQ(says(forecaster, row, "encoding and decoding add nothing"), name == "topk") << name;
  }
}

TEST(ForecastFit, links_count_as_measured_only_for_the_calibrated_transport) {
  scaling::Study study;
  study.curves.resize(3);
  study.curves[1].settings = {"allreduce.name=ring"};
  study.curves[2].settings = {"transport.name=nccl"};
  const Calibration calibration{.networks = {{.ranks = 2, .nodes = 2, .across = swaps_of(kLink)}}};
  for (const std::size_t i : {0U, 1U, 2U})
    EXPECT_EQ(study_measurements(study, study.curves[i], calibration).network.value().across.swaps.empty(),
              i == 2);
}

TEST(Calibration, takes_few_steps_of_a_slow_model) {
  EXPECT_EQ(calibration_steps(1e-3), 60);
  EXPECT_EQ(calibration_steps(0.3), 8);
  EXPECT_EQ(calibration_steps(25), 3);
}

TEST(Calibration, a_fixed_cost_is_not_charged_per_byte) {
  EXPECT_DOUBLE_EQ(bench::marginal_s_per_byte({1, 102}, {8, 116}), 2);
  EXPECT_DOUBLE_EQ(bench::marginal_s_per_byte({1, 20}, {8, 16}), 2);
}

TEST(ForecastFit, another_model_than_the_measured_one_is_rejected) {
  const StepLoad load = ring_load();
  Measurements measured = on_nodes(load);
  measured.parameters = load.parameters + 1;
  EXPECT_THROW(Forecaster(load, measured, {}), Error);
}

TEST(Calibration, compute_time_is_interpolated_and_keeps_its_fixed_cost) {
  ComputeCurve curve;
  curve.set(8, compute_s(8));
  EXPECT_DOUBLE_EQ(curve.at(2), compute_s(8) / 4);
  curve.set(2, compute_s(2));
  EXPECT_NEAR(curve.fixed_s(), compute_s(0), 1e-12);
  for (const int batch : {1, 2, 5, 8, 97}) EXPECT_NEAR(curve.at(batch), compute_s(batch), 1e-12);
}

TEST(Calibration, batch_sizes_can_be_trained) {
  using Sizes = std::vector<std::int64_t>;
  EXPECT_EQ(calibration_batches(1, 0), Sizes{1});
  EXPECT_EQ(calibration_batches(64, 0), (Sizes{64, 16, 4, 2, 1}));
  EXPECT_EQ(calibration_batches(7, 7), (Sizes{7, 2, 1}));
  EXPECT_EQ(calibration_batches(43, 8), (Sizes{40, 8, 2, 1}));
  EXPECT_EQ(calibration_batches(11, 8), (Sizes{8, 2, 1}));
}

TEST(Calibration, a_link_belongs_to_the_node_and_keeps_a_change_of_protocol) {
  bench::LinkTimes times = swaps_of(kLink, 4);
  for (std::size_t i = 1; i < times.swaps.size(); ++i) times.swaps[i].second += 2e-3;
  const FittedLink link = fit_link(times);
  EXPECT_NEAR(link.line.s_per_byte, kLink.s_per_byte, 1e-15);
  EXPECT_NEAR(link.line.latency_s, kLink.latency_s, 1e-12);
  EXPECT_NEAR(link.costs.extra_s(1e9), 2e-3, 1e-9);
  EXPECT_NEAR(link.costs.extra_s(0), 0, 1e-9);
}

TEST(Calibration, survives_its_file_and_a_damaged_file_is_rejected) {
  const ScratchDirectory scratch;
  EXPECT_TRUE(read_calibration(scratch.path()).networks.empty());
  save_calibration(
      {{{{"train.precision=bf16"}, 3, 0.5, 0.01}}, {{.ranks = 2, .nodes = 2, .across = swaps_of(kLink)}}},
      scratch.path());
  const Calibration back = read_calibration(scratch.path());
  EXPECT_EQ(back.compute.at(0).step_s, 0.5);
  EXPECT_EQ(back.networks.at(0).across.swaps, swaps_of(kLink).swaps);
  std::ofstream(scratch.path() + "/calibration.json") << "{";
  EXPECT_THROW(static_cast<void>(read_calibration(scratch.path())), Error);
}

}  // namespace
}  // namespace lockstep::forecast::forecast_fit_test
