#include "analysis/bench/bench_network.h"

#include <algorithm>
#include <array>
#include <functional>
#include <optional>
#include <set>

#include "analysis/bench/bench_compress.h"
#include "comm/autotune/sweep.h"
#include "comm/bench/bench_pattern.h"
#include "comm/message/message_codec.h"
#include "core/device/memory.h"
#include "core/device/stopwatch.h"
#include "core/vector/vector.h"
#include "job/settings/network.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/placement.h"

namespace lockstep::bench {

namespace {

constexpr std::int64_t kSmallestSwap = 16, kLargestSwap = 16 << 20;
/// Above MPI's usual eager limits. From this size on, a slow link ends the measurement early.
constexpr std::int64_t kLongSwap = 256 << 10;
constexpr double kSlowSwap_s = 0.05;
/// Elements at which additions and codecs are timed.
constexpr std::int64_t kSmallBuffer = 256 << 10, kLargeBuffer = 2 << 20;

/// Sizes double in the range in which MPI libraries change their protocol.
std::int64_t next_swap(std::int64_t bytes) { return bytes < 2048 ? 2048 : 2 * bytes; }

class NetworkBench {
 public:
  NetworkBench(const Config& config, comm::World& world, Device device)
      : config_(config),
        device_(device),
        topology_(world.transport(config.section("run").real("deadline_s"))->topology()),
        control_(trainer::host_collectives(config, world)),
        ranks_(trainer::connect(
            config, world, device_,
            trainer::make_schedule(config, device_, trainer::on_one_node(world), world.size()))),
        stream_(make_stream(device_, {.name = "network"})),
        stopwatch_(make_stopwatch(device_)),
        out_(make_array(device_, Dtype::f32, kLargestSwap / 4)),
        in_(make_array(device_, Dtype::f32, kLargestSwap / 4)) {}

  NetworkTimes measure() {
    NetworkTimes times{.ranks = topology_.ranks(), .nodes = topology_.nodes()};
    for (int node = 0; node < times.nodes; ++node)
      times.ranks_per_node = std::max(times.ranks_per_node, topology_.size_of(node));
    if (times.ranks_per_node > 1) times.inside = link(comm::link_partner(topology_, control_.rank(), false));
    if (times.nodes > 1) {
      times.across = link(comm::link_partner(topology_, control_.rank(), true));
      times.across.sharing = std::min(topology_.size_of(0), topology_.size_of(1));
    }
    times.all_reduce_s = mean_s(true, 6, [&] { ranks_->sum(out_.span.part(0, 4), *stream_); });
    const TimedSize small = time_add(kSmallBuffer);
    times.add_s_per_byte = marginal_s_per_byte(small, time_add(kLargeBuffer));
    for (const std::string& name : std::set<std::string>{"bf16", "int8", config_.part_name("compress")})
      if (name != "none") add_codec(name == "auto" ? "int4" : name, times);
    return times;
  }

 private:
  /// The median over three rounds of `repeats` calls, averaged over the active ranks. An even number of swaps
  /// cancels the difference between the partners' start times.
  double mean_s(bool active, int repeats, const std::function<void()>& work) {
    std::array<double, 3> rounds{};
    control_.barrier();
    for (double& seconds : rounds) {
      stopwatch_->start(*stream_);
      for (int i = 0; i < repeats; ++i) work();
      stopwatch_->stop(*stream_);
      stream_->synchronize();
      seconds = stopwatch_->seconds() / repeats;
    }
    std::ranges::sort(rounds);
    std::array<double, 2> sums{active ? rounds[1] : 0, active ? 1.0 : 0};
    control_.sum(sums);
    return sums[0] / sums[1];
  }

  double swap_s(int peer, std::int64_t bytes, int messages, int repeats) {
    std::vector<comm::Send> sends;
    std::vector<comm::Recv> receives;
    const std::int64_t count = bytes / 4;
    for (int i = 0; i < messages && peer >= 0; ++i) {
      sends.push_back({peer, out_.span.part(i * count, count)});
      receives.push_back({peer, in_.span.part(i * count, count)});
    }
    return mean_s(peer >= 0, repeats, [&] { ranks_->exchange(sends, receives, *stream_); });
  }

  LinkTimes link(int peer) {
    constexpr int kBurst = 9;
    constexpr double kShort_s = 1e-3;
    LinkTimes times;
    double last_s = swap_s(peer, kSmallestSwap, 1, 2);  // opens the connection
    const auto repeats = [&] { return last_s < kShort_s ? 8 : 2; };
    const double burst_s = swap_s(peer, kSmallestSwap, kBurst, repeats());
    for (std::int64_t bytes = kSmallestSwap; bytes <= kLargestSwap; bytes = next_swap(bytes)) {
      last_s = swap_s(peer, bytes, 1, repeats());
      times.swaps.emplace_back(static_cast<double>(bytes), last_s);
      if (bytes >= kLongSwap && last_s > kSlowSwap_s) break;
    }
    times.gap_s = std::max(0.0, (burst_s - times.swaps.front().second) / (kBurst - 1));
    return times;
  }

  TimedSize time_add(std::int64_t count) {
    const FlatSpan left = out_.span.part(0, count), right = in_.span.part(0, count);
    return {static_cast<double>(left.bytes()),
            mean_s(true, 2, [&] { vector::sum(left, right, right, *stream_); })};
  }

  void add_codec(const std::string& name, NetworkTimes& times) {
    const std::optional<TimedSize> small = time_codec(name, kSmallBuffer),
                                   large = time_codec(name, kLargeBuffer);
    if (small && large) times.encode_s_per_byte[name] = marginal_s_per_byte(*small, *large);
  }

  std::optional<TimedSize> time_codec(const std::string& name, std::int64_t count) {
    comm::CompressionOptions options = trainer::exchange_options(config_).compression;
    options.name = name;
    options.rules.clear();
    options.exact_steps = 0;
    const SlotLayout layout = gradient_layout(std::to_string(count >> 10) + "K");
    std::unique_ptr<comm::MessageCodec> codec;
    try {
      codec = comm::make_message_codec(layout, device_, options);
    } catch (const Error& error) {
      if (error.fault() != Fault::config) throw;
      return std::nullopt;  // it compresses an optimizer's momentum, so only training can time it
    }
    const FlatArray host = make_array({}, Dtype::f32, layout.stored_count());
    comm::fill_with_values(host.span, comm::values_of(0));
    const FlatSpan values = out_.span.part(0, host.span.count);
    copy_from_host(host.span.data, values);
    const FlatArray wire = make_array(device_, Dtype::u8, codec->bytes(0));
    const double seconds = mean_s(true, 1, [&] {
      codec->encode(values, wire.span, 0, 0, *stream_);
      codec->add(wire.span, values, 0, *stream_);
    });
    return TimedSize{static_cast<double>(values.bytes()), seconds};
  }

  const Config& config_;
  Device device_;
  comm::Topology topology_;
  comm::Control control_;
  std::unique_ptr<comm::Collectives> ranks_;
  std::unique_ptr<Stream> stream_;
  std::unique_ptr<Stopwatch> stopwatch_;
  FlatArray out_, in_;
};

}  // namespace

double marginal_s_per_byte(const TimedSize& small, const TimedSize& large) {
  const double slope = (large.seconds - small.seconds) / (large.bytes - small.bytes);
  return slope > 0 ? slope : large.seconds / large.bytes;
}

NetworkTimes bench_network(const Config& config, comm::World& world) {
  return NetworkBench(config, *trainer::network_of(config, world), trainer::device_of(config, world))
      .measure();
}

static void list_fields(trainer::JsonFields& field, LinkTimes& self) {
  LOCKSTEP_REQUIRED_FIELDS(swaps, gap_s, sharing);
  field.check(self.sharing > 0 && self.gap_s >= 0 && (self.swaps.empty() || self.swaps.size() > 2));
  for (std::size_t i = 0; i < self.swaps.size(); ++i)
    field.check(self.swaps[i].second > 0 && self.swaps[i].first > (i == 0 ? 0 : self.swaps[i - 1].first));
}

void list_fields(trainer::JsonFields& field, NetworkTimes& self) {
  LOCKSTEP_REQUIRED_FIELDS(ranks, nodes, ranks_per_node, inside, across, all_reduce_s, add_s_per_byte,
                           encode_s_per_byte);
  field.check(std::min({self.ranks, self.nodes, self.ranks_per_node}) > 0);
}

}  // namespace lockstep::bench
