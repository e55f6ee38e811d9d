#include "analysis/bench/bench_step.h"

#include <algorithm>
#include <deque>
#include <functional>
#include <limits>

#include "analysis/bench/bench_families.h"
#include "analysis/bench/bench_rig.h"
#include "core/error.h"

namespace lockstep::bench {
namespace {

/// A step this long averages out short disturbances, and repeating it would take minutes.
constexpr double kLongStep_s = 1;

/// Returns the shortest time of some repetitions.
double fastest_s(int repetitions, const std::function<double()>& timed) {
  double best = std::numeric_limits<double>::infinity();
  for (int i = 0; i < repetitions; ++i) best = std::min(best, timed());
  return best;
}

using Series = std::vector<double>;  ///< one time per round

/// All kernels of one executor, forward and backward.
struct KernelSeries {
  std::vector<Series> forward, backward;
  double (Rig::*run)(int, bool) = &Rig::kernel;
  explicit KernelSeries(Rig& rig)
      : forward(static_cast<std::size_t>(rig.executor().kernels())), backward(forward.size()) {}
  void round(Rig& rig, int repetitions) {
    const auto kernel_s = [&](std::size_t k, bool is_backward) {
      return fastest_s(repetitions, [&] { return (rig.*run)(static_cast<int>(k), is_backward); });
    };
    for (std::size_t k = 0; k < forward.size(); ++k) forward[k].push_back(kernel_s(k, false));
    for (std::size_t k = forward.size(); k-- > 0;) backward[k].push_back(kernel_s(k, true));
    rig.step();  // kernels that overwrite gradients get fresh ones for the next round
  }
  [[nodiscard]] double seconds(std::size_t k) const { return median(forward[k]) + median(backward[k]); }
  [[nodiscard]] double seconds_in(std::size_t round, std::size_t k) const {
    return forward[k][round] + backward[k][round];
  }
};

/// Whole steps: forward, backward and update.
struct StepSeries {
  Series forward, backward, update;
  std::vector<double> steps;
  void round(Rig& rig, int repetitions) {
    forward.push_back(fastest_s(repetitions, [&] { return rig.forward(); }));
    backward.push_back(fastest_s(repetitions, [&] { return rig.forward(), rig.backward(); }));
    update.push_back(fastest_s(repetitions, [&] { return rig.update(); }));
    steps.push_back(forward.back() + backward.back() + update.back());
  }
  void report_to(StepBench& bench) const {
    bench.step_s = median(steps);
    bench.forward_s = median(forward);
    bench.backward_s = median(backward);
    bench.update_s = median(update);
    bench.step_min_s = *std::ranges::min_element(steps);
    bench.step_max_s = *std::ranges::max_element(steps);
  }
};

/// Kernels one operation each, so that each kind can be summed.
void measure_alone(StepBench& bench, const std::vector<models::NodeReport>& report,
                   const KernelSeries& series, const KernelSeries& products) {
  for (std::size_t k = 0; k < report.size(); ++k) {
    const OpKind kind = kind_of(report[k].op);
    if (kind == OpKind::convolution) bench.convolutions_s += series.seconds(k);
    if (kind == OpKind::product) bench.products_s += series.seconds(k);
    if (kind == OpKind::norm) bench.norms_s += series.seconds(k);
    if (kind == OpKind::attention) bench.products_s += products.seconds(k);
  }
}

/// What StepBench::ratio says.
double median_ratio(const std::vector<double>& steps, const std::vector<models::NodeReport>& report,
                    const KernelSeries& series, const KernelSeries& products) {
  std::vector<double> ratios;
  for (std::size_t round = 0; round < steps.size(); ++round) {
    double alone = 0;
    for (std::size_t k = 0; k < report.size(); ++k) {
      const OpKind kind = kind_of(report[k].op);
      if (kind == OpKind::other) continue;
      alone += (kind == OpKind::attention ? products : series).seconds_in(round, k);
    }
    ratios.push_back(steps[round] / alone);
  }
  return median(ratios);
}

bool on_gpu(const models::Backend& backend) { return backend.device().kind == DeviceKind::cuda; }

/// The best rate of square matrix products, large enough to fill the device.
double measure_peak(models::Backend& backend, const StepBenchOptions& options) {
  double peak = 0;
  using Sizes = std::vector<std::int64_t>;
  for (std::int64_t size : on_gpu(backend) ? Sizes{8192} : Sizes{512, 1024}) {
    models::GraphBuilder builder(size);
    const int x = builder.linear(builder.input({size}, Dtype::f32), "left",
                                 {.out_features = size, .bias = false}, models::Init::normal(0.02F));
    builder.predict(
        builder.linear(x, "right", {.out_features = size, .bias = false}, models::Init::normal(0.02F)));
    builder.loss(models::MeanSquaredError{});
    const models::Graph graph = std::move(builder).finish();
    Rig rig(graph, backend, options, {.fuse = false, .reuse_memory = false});
    const double seconds = fastest_s(2 * options.repetitions + 2, [&] { return rig.kernel(1, false); });
    peak = std::max(peak, rig.executor().report()[1].work.forward_flops / seconds);
  }
  return peak;
}

void check_step_options(const models::Graph& graph, const StepBenchOptions& options) {
  if (graph.loss() < 0)
    throw Error(Fault::config, "a training step needs a loss", "set loss.name, or use a task with labels");
  if (options.rounds < 1 || options.repetitions < 1)
    throw Error(Fault::config, "cannot benchmark with 0 rounds", "use at least 1 round");
}

}  // namespace

StepBench bench_step(const models::Graph& graph, models::Backend& backend, const StepBenchOptions& options) {
  check_step_options(graph, options);
  StepBench bench;
  bench.peak_flops_per_s = measure_peak(backend, options);

  // On a CPU all executors take turns, so that a busy machine disturbs them alike. A GPU has room for one at
  // a time, and nobody else runs there.
  std::deque<Rig> rigs;
  std::vector<std::function<void()>> turns;
  const auto run_rounds = [&] {
    for (int round = 0; round < options.rounds; ++round)
      for (const auto& turn : turns) turn();
    turns.clear();
    rigs.clear();
  };
  const auto add_rig = [&](const Rig::Settings& settings) -> Rig& {
    if (on_gpu(backend)) run_rounds();
    return rigs.emplace_back(graph, backend, options, settings);
  };

  Rig& whole = add_rig({.fuse = options.fuse, .reuse_memory = true});
  bench.arena_bytes = whole.executor().arena_bytes();
  const double forward_s = whole.forward();
  const int repetitions = forward_s + whole.backward() < kLongStep_s ? options.repetitions : 1;
  StepSeries steps;
  turns.emplace_back([&] { steps.round(whole, repetitions); });

  Rig& fused = add_rig({.fuse = options.fuse, .reuse_memory = false});
  const std::vector<models::NodeReport> report = fused.executor().report();
  if (options.sustain_s > 0) bench.pieces = measure_pieces(fused, options.sustain_s);
  KernelSeries kernels(fused);
  turns.emplace_back([&] { kernels.round(fused, repetitions); });

  Rig& unfused = add_rig({.fuse = false, .reuse_memory = false});
  const std::vector<models::NodeReport> alone = unfused.executor().report();
  KernelSeries single(unfused), products(unfused);
  products.run = &Rig::products;
  turns.emplace_back([&] { single.round(unfused, repetitions); });
  turns.emplace_back([&] { products.round(unfused, repetitions); });
  run_rounds();

  steps.report_to(bench);
  for (std::size_t k = 0; k < report.size(); ++k) {
    bench.kernels.push_back({report[k], median(kernels.forward[k]), median(kernels.backward[k])});
    bench.step_flops += report[k].work.forward_flops + report[k].work.backward_flops;
  }
  measure_alone(bench, alone, single, products);
  bench.ratio = median_ratio(steps.steps, alone, single, products);
  return bench;
}

}  // namespace lockstep::bench
