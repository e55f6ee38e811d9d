#include "analysis/bench/bench_compress.h"

#include <algorithm>
#include <cmath>

#include "comm/bench/bench_sweep.h"
#include "comm/compress/compression.h"
#include "comm/compress/compressor.h"
#include "comm/exchange.h"
#include "comm/named.h"
#include "core/config/setting_value.h"
#include "core/error.h"
#include "core/random.h"
#include "core/system/host_clock.h"

namespace lockstep::bench {
namespace {

void add_layer(std::vector<SlotSpec>& specs, const std::string& name, Shape weight) {
  const std::int64_t outputs = weight[0];
  specs.push_back({name + ".weight", std::move(weight)});
  specs.push_back({name + ".bias", {outputs}});
}

/// As backward completes them: the last layer first.
SlotLayout vgg16() {
  std::vector<SlotSpec> specs;
  const std::int64_t widths[] = {3, 64, 64, 128, 128, 256, 256, 256, 512, 512, 512, 512, 512, 512};
  add_layer(specs, "classifier", {10, 512});
  for (int i = 13; i > 0; --i)
    add_layer(specs, "features." + std::to_string(i), {widths[i], widths[i - 1], 3, 3});
  return SlotLayout(std::move(specs));
}

SlotLayout gpt() {
  constexpr std::int64_t kWidth = 384;
  std::vector<SlotSpec> specs;
  for (int layer = 5; layer >= 0; --layer) {
    const std::string block = "h." + std::to_string(layer);
    add_layer(specs, block + ".mlp.c_proj", {kWidth, 4 * kWidth});
    add_layer(specs, block + ".mlp.c_fc", {4 * kWidth, kWidth});
    add_layer(specs, block + ".attn.c_proj", {kWidth, kWidth});
    add_layer(specs, block + ".attn.c_attn", {3 * kWidth, kWidth});
  }
  specs.push_back({"wpe.weight", {256, kWidth}});
  specs.push_back({"wte.weight", {65, kWidth}});
  return SlotLayout(std::move(specs));
}

void fill_gradients(FlatSpan gradients, int rank) {
  const RandomSource source(1, "compress bench", static_cast<std::uint64_t>(rank));
  std::vector<float> x(static_cast<std::size_t>(gradients.count));
  for (std::size_t i = 0; i < x.size(); ++i) x[i] = i < 100003 ? source.normal(i) : x[i - 100003];
  copy_from_host(x.data(), gradients);
}

/// Measures one compressor over one schedule.
CompressRow compressor_row(comm::World& world, const CompressBench& options,
                           const comm::BenchSchedule& schedule, const std::string& compressor) {
  const comm::AllreduceBench link{
      .deadline_s = options.deadline_s, .device = options.device, .transport = options.transport};
  const auto collectives =
      comm::make_collectives(comm::transport_of(world, link, *schedule.schedule), schedule.schedule);
  comm::Control control(world.transport(options.deadline_s));
  const SlotLayout layout = gradient_layout(options.gradients);
  const FlatArray gradients = make_array(options.device, Dtype::f32, layout.stored_count());
  const FlatArray given = make_array(options.device, Dtype::f32, layout.stored_count());
  const FlatArray skip = make_array(options.device, Dtype::i32, 1);  // 0: every step counts
  const auto compute = make_stream(options.device, {.name = "bench"});
  comm::ExchangeOptions how{.bucket_bytes = options.bucket_bytes, .device = options.device};
  const auto [name, settings] = comm::part_called(comm::compressors(), compressor);
  how.compression.name = name;
  how.compression.algorithm = schedule.schedule;
  how.compression.momentum.share = 0.9f;
  how.compression.settings = [part = settings](std::string_view) { return part; };
  comm::BucketExchange exchange(layout, *collectives, how);
  fill_gradients(given.span, world.rank());

  std::vector<double> times;
  for (int step = 0; step < options.warmup + options.iterations; ++step) {
    copy(given.span, gradients.span, *compute);
    compute->synchronize();
    control.barrier();
    const double start = now_s();
    // 10^6: behind every warm-up that a compressor may have.
    exchange.begin(gradients.span,
                   {.step = 1000000 + step, .rate = 0.1f, .scale = 1.0f / static_cast<float>(world.size())});
    exchange.complete(static_cast<int>(layout.slots().size()), compute->record());
    exchange.finish(*compute);
    exchange.compression().accept_unless(static_cast<const std::int32_t*>(skip.span.data), *compute);
    compute->synchronize();
    const double slowest = control.maximum(now_s() - start);
    if (step >= options.warmup) times.push_back(slowest);
  }

  CompressRow row{.dense_bytes = layout.canonical_count() * 4};
  const comm::TimeSummary time = comm::summary_of(std::move(times));
  row.median_s = time.median_s;
  row.min_s = time.min_s;
  row.spread = time.spread;
  const comm::ExchangeReport report = exchange.report();
  row.wire_bytes = static_cast<std::int64_t>(control.maximum(static_cast<double>(report.wire_bytes)));
  for (const comm::BucketReport& bucket : report.compressed) {
    row.encode_s += bucket.times.encode_s;
    row.wire_s += bucket.times.wire_s;
    row.decode_s += bucket.times.decode_s;
  }
  return row;
}

std::vector<std::string> wanted(const CompressBench& options) {
  std::vector<std::string> names{"none"};
  for (const std::string& each : options.compressors) {
    if (each != "none") names.push_back(each);
  }
  if (!options.compressors.empty()) return names;
  for (const auto& row : comm::compressors().rows()) {
    if (row.name != "none" && row.name != "auto") names.emplace_back(row.name);
  }
  return names;
}

}  // namespace

SlotLayout gradient_layout(const std::string& name) {
  if (name == "vgg16") return vgg16();
  if (name == "gpt") return gpt();
  constexpr double kMost = 1e15;
  const double factor = name.ends_with('M') ? 1e6 : name.ends_with('K') ? 1e3 : 1;
  const double number = read_real(name.substr(0, name.size() - (factor > 1 ? 1 : 0))).value_or(0);
  if (number * factor < 1 || number * factor > kMost) {
    throw Error(Fault::config, "unknown gradient set '" + name + "'",
                "use vgg16, gpt, or a number of elements such as 16M");
  }
  const auto side = std::max<std::int64_t>(1, std::llround(std::sqrt(number * factor)));
  return SlotLayout({{"matrix.weight", {side, side}}});
}

void check_bench(const CompressBench& options) {
  if (options.iterations < 1 || options.warmup < 0)
    throw Error(Fault::config, std::to_string(options.iterations) + " iterations are too few for a benchmark",
                "use at least 1 iteration");
  static_cast<void>(gradient_layout(options.gradients));
  for (const std::string& compressor : wanted(options))
    static_cast<void>(comm::part_called(comm::compressors(), compressor));
}

std::vector<CompressRow> bench_compress(comm::World& world, const CompressBench& options) {
  check_bench(options);
  std::vector<CompressRow> rows;
  for (const comm::BenchSchedule& schedule : options.schedules) {
    double exact_s = 0;
    for (const std::string& compressor : wanted(options)) {
      CompressRow row = compressor_row(world, options, schedule, compressor);
      row.compressor = compressor;
      row.schedule = schedule.name;
      if (compressor == "none") exact_s = row.median_s;
      row.speedup = exact_s / row.median_s;
      rows.push_back(std::move(row));
    }
  }
  return rows;
}

}  // namespace lockstep::bench
