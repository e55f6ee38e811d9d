#include "comm/compress/trial.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>
#include <vector>

#include "comm/compress/compression.h"
#include "comm/worlds.h"
#include "core/device/memory.h"
#include "core/device/stopwatch.h"
#include "core/random.h"

namespace lockstep::comm {
namespace {

/// A step after the warm-up of every compressor.
constexpr std::int64_t kAfterWarmUp = 1000000;

void fill(FlatSpan values, std::int64_t seed) {
  const RandomSource source(static_cast<std::uint64_t>(seed), "compression trial", 0);
  std::vector<float> host(static_cast<std::size_t>(values.count));
  for (std::size_t i = 0; i < host.size(); ++i) host[i] = i < 4096 ? source.normal(i) : host[i - 4096];
  copy_from_host(host.data(), values);
}

ExchangeOptions trial_options(const std::string& name, ExchangeOptions options) {
  options.compression.name = name;
  options.compression.exact_steps = 0;  // what is timed is compressed
  options.compression.sample_every = 0;
  options.compression.point_to_point = false;
  return options;
}

}  // namespace

double compression_ratio(const SlotLayout& layout, int ranks, const CompressionOptions& options) {
  const std::int64_t bytes = 4 * layout.stored_count();
  const std::vector<Bucket> buckets = split_into_buckets(layout, bytes, bytes);
  const Compression plan(layout, buckets, ranks, options);
  const auto ring = schedule_called("ring");
  const std::int64_t exact = ring->stated_cost(0, ranks, layout.stored_count()).elements * 4;
  const std::int64_t sent = plan.stated_bytes(buckets.front(), *ring, kAfterWarmUp).value_or(exact);
  return static_cast<double>(exact) / static_cast<double>(sent);
}

TrialExchange::TrialExchange(const std::string& name, const SlotLayout& layout, Collectives& collectives,
                             const ExchangeOptions& options)
    : slots_(static_cast<int>(layout.slots().size())),
      collectives_(collectives),
      gradients_(make_array(options.device, Dtype::f32, layout.stored_count())),
      exchange_(layout, collectives, trial_options(name, options)) {
  fill(gradients_.span, collectives.rank());
}

StepTime TrialExchange::step(const Pass& pass, Stream& compute) {
  const auto step = make_stopwatch(compute.device()), wait = make_stopwatch(compute.device()),
             overlap = make_stopwatch(compute.device());
  bool is_first = true;
  const auto completed = [&](int slots) {
    if (std::exchange(is_first, false)) overlap->start(compute);
    exchange_.complete(slots, compute.record());
  };
  step->start(compute);
  exchange_.begin(gradients_.span, {.step = kAfterWarmUp, .rate = 1, .scale = 1});
  pass(completed);
  wait->start(compute);
  completed(slots_);
  exchange_.finish(compute);
  wait->stop(compute);
  overlap->stop(compute);
  step->stop(compute);
  compute.synchronize();
  return {step->seconds(), wait->seconds(), std::max(overlap->seconds() - wait->seconds(), 0.0), 0};
}

LinkProbe TrialExchange::probe(double share, Stream& compute) {
  const auto timed_s = [&](std::int64_t count) {
    const auto stopwatch = make_stopwatch(compute.device());
    stopwatch->start(compute);
    collectives_.sum(gradients_.span.part(0, count), compute);
    stopwatch->stop(compute);
    compute.synchronize();
    return stopwatch->seconds();
  };
  const auto count = static_cast<std::int64_t>(std::ceil(share * static_cast<double>(gradients_.span.count)));
  const std::int64_t half = (count + 1) / 2;
  timed_s(count);  // aligns the ranks, and uses up the burst of a token bucket
  // A busy machine delays some all-reduces.
  const auto faster_s = [&](std::int64_t values) { return std::min(timed_s(values), timed_s(values)); };
  return {timed_s(1), faster_s(count), faster_s(half), share, share >= 1};
}

CompressorCost compressor_cost(const std::string& name, int ranks, Device device) {
  constexpr std::int64_t kSide = 1024;
  constexpr double kDeadline_s = 60;
  const SlotLayout layout({{"matrix", Shape{kSide, kSide}}});
  const auto alone = make_self_world();
  const auto collectives = make_collectives(alone->transport(kDeadline_s), low_latency_schedule());
  const auto compute = make_stream(device, {.name = "trial"});
  TrialExchange trial(name, layout, *collectives, {.device = device});
  std::array<double, 4> times{};  // the first step allocates
  for (double& each : times) each = trial.step([](const auto&) {}, *compute).step_s;
  return {std::ranges::min(times) / (kSide * kSide),
          compression_ratio(layout, std::max(ranks, 2), {.name = name})};
}

}  // namespace lockstep::comm
