#include "analysis/doctor/speed.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <ctime>

#include "analysis/bench/bench_rig.h"
#include "analysis/doctor/gpus.h"
#include "core/system/host_clock.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"

namespace lockstep::doctor {
namespace {

using Clock = std::chrono::steady_clock;

/// Rounds far enough apart that a burst of other work does not fill two of them; the median counts.
constexpr int kRounds = 3;
/// What is slow is measured again: a burst of other work is over by then, a throttled core is not.
constexpr int kAttempts = 3;
constexpr std::chrono::milliseconds kRound{200}, kPause{100};

/// Its second node is a square matrix product large enough to fill the device. Little goes in and out: a rank
/// draws every random number of samples and weights by itself, and has a few seconds for all.
models::Graph product_graph(bool gpu) {
  constexpr std::int64_t kEnds = 16;
  const std::int64_t size = gpu ? 4096 : 512;
  models::GraphBuilder builder(size);
  const auto weight = models::Init::normal(0.02F);
  const auto linear = [&](int from, const char* name, std::int64_t width) {
    return builder.linear(from, name, {.out_features = width, .bias = false}, weight);
  };
  const int left = linear(builder.input({kEnds}, Dtype::f32), "left", size);
  builder.predict(linear(linear(left, "right", size), "last", kEnds));
  builder.loss(models::MeanSquaredError{});
  return std::move(builder).finish();
}

Speed round(bench::Rig& rig, double flops, bool gpu) {
  const double worked = cpu_time_s(CLOCK_PROCESS_CPUTIME_ID);
  const auto start = Clock::now();
  int products = 0;
  for (; Clock::now() - start < kRound; ++products) static_cast<void>(rig.kernel(1, false));
  const double seconds = std::chrono::duration<double>(Clock::now() - start).count();
  return {.flops_per_s = products * flops / seconds,
          .share = gpu ? 1 : std::min(1.0, (cpu_time_s(CLOCK_PROCESS_CPUTIME_ID) - worked) / seconds)};
}

Speed measure(const std::string& backend_name, const models::BackendOptions& options) {
  const bool gpu = options.device.kind == DeviceKind::cuda;
  const models::Graph graph = product_graph(gpu);
  const auto backend = models::make_backend(backend_name, options);
  bench::Rig rig(graph, *backend, {.threads = options.threads}, {.fuse = false, .reuse_memory = false});
  const double flops = rig.executor().report()[1].work.forward_flops;
  std::vector<Speed> rounds;
  for (int i = 0; i < kRounds; ++i) {
    rounds.push_back(round(rig, flops, gpu));
    std::this_thread::sleep_for(kPause);
  }
  std::ranges::sort(rounds, {}, &Speed::flops_per_s);
  return rounds[kRounds / 2];
}

/// The upper median: with one slow rank of two it is the other one.
Speed typical_speed(const std::vector<Answer<Speed>>& speeds) {
  std::vector<Speed> all;
  for (const auto& answer : speeds) all.push_back(answer.facts);
  std::ranges::sort(all, {}, &Speed::flops_per_s);
  return all[all.size() / 2];
}

bool disturbed(const Speed& speed) { return speed.share < kOwnShare; }

std::string speed_hint(const Speed& speed, bool crowded) {
  if (crowded) return "there are more ranks than cores: start fewer ranks";
  if (disturbed(speed)) return "other processes are using the rank's core: stop them, or exclude the node";
  return "the processor is throttled or faulty: exclude the node and report it to the administrators";
}

}  // namespace

Finding assess_speed(const std::vector<Answer<Speed>>& speeds, const Places& places, bool crowded) {
  const Speed most = typical_speed(speeds);
  // Where the median rank gets half of its core, chance alone makes others twice as slow.
  const double least = kSlowRank * std::min(1.0, most.share / kOwnShare) * most.flops_per_s;
  Finding found{.state = disturbed(most) ? State::note : State::ok,
                .value = fmt::format("{:.3g} GFLOP/s per rank in a GEMM, with {:.0f} % of its core",
                                     most.flops_per_s * 1e-9, 100 * most.share),
                .limit = fmt::format("{:.3g} GFLOP/s, based on the median", least * 1e-9),
                .cure = disturbed(most) ? speed_hint(most, crowded) : ""};
  for (int rank = 0; rank < places.ranks(); ++rank) {
    const auto& [speed, late, error] = speeds[static_cast<std::size_t>(rank)];
    const std::string reached =
        fmt::format("{:.3g} GFLOP/s with {:.0f} % of its core", speed.flops_per_s * 1e-9, 100 * speed.share);
    found.details.push_back(places.name(rank) + ": " + (error.empty() ? reached : error));
    if (error.empty() && (speed.flops_per_s >= least || crowded)) continue;
    if (found.state != State::bad) {
      found.value = found.details.back() + fmt::format("; the median is {:.3g}", most.flops_per_s * 1e-9);
      found.cure = speed_hint(speed, crowded);
    }
    found.state = State::bad;
    found.avoid.push_back(places.host(rank));
  }
  if (std::ranges::none_of(speeds, [](const auto& each) { return each.error.empty(); })) {
    found.avoid.clear();
    found.cure = "it fails on every rank: check the config and the installation";
  }
  return found;
}

Finding check_speed(Job& job) {
  const Device device = own_device(job);
  const std::string backend = trainer::backend_on(device, job.config);
  const auto options = trainer::module_options(job.config, device, 1, false).backend_options;
  const bool crowded = job.control.any(job.world.local_size() > job.world.processors());
  std::vector<Answer<Speed>> best;
  Finding found;
  for (int pass = 0; pass < kAttempts; ++pass) {
    job.control.barrier();  // all work at once, as in training
    const auto speeds = ask(job, CheckScope::ranks, [=] { return measure(backend, options); });
    if (best.empty()) best = speeds;
    for (std::size_t rank = 0; rank < speeds.size(); ++rank)
      if (speeds[rank].facts.flops_per_s > best[rank].facts.flops_per_s) best[rank] = speeds[rank];
    found = assess_speed(best, job.places, crowded);
    if (found.state != State::bad) break;
  }
  return found;
}

}  // namespace lockstep::doctor
