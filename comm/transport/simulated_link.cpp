#include "comm/transport/simulated_link.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <map>
#include <mutex>
#include <random>
#include <thread>
#include <utility>
#include <vector>

#include "comm/collectives.h"
#include "comm/link_text.h"
#include "comm/mailbox.h"
#include "comm/traffic_log.h"
#include "core/device/simulated_time.h"
#include "core/error.h"
#include "core/system/launcher.h"

namespace lockstep::comm {
namespace {

/// The monotonic clock is the same in all processes of a host.
std::int64_t link_clock_ns() {
  return std::chrono::nanoseconds(std::chrono::steady_clock::now().time_since_epoch()).count();
}

/// For each simulated node, the time until which its link is busy in each direction.
struct LinkClocks {
  static constexpr std::size_t kMostNodes = 4096;
  struct Ports {
    std::array<std::atomic<std::int64_t>, kMostNodes> out, in;
  };
  Ports real;
  Ports alone;      ///< in the time of ProcessTraffic::link_ns
  Ports simulated;  ///< in that of core/device/simulated_time.h
};

std::string clocks_file(std::int64_t name) { return "/lockstep-link-" + std::to_string(name); }

LinkClocks* map_clocks(std::int64_t name) {
  const int file = ::shm_open(clocks_file(name).c_str(), O_RDWR | O_CREAT, 0600);
  if (file < 0) return nullptr;
  void* const memory = ::posix_fallocate(file, 0, sizeof(LinkClocks)) == 0
                           ? ::mmap(nullptr, sizeof(LinkClocks), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0)
                           : MAP_FAILED;
  ::close(file);
  return memory == MAP_FAILED ? nullptr : static_cast<LinkClocks*>(memory);
}

/// Collective. A process keeps its clocks for good, so that all its groups of ranks share the links.
LinkClocks& shared_clocks(Control& control) {
  static std::atomic<LinkClocks*> kept{nullptr};
  static std::atomic<std::int64_t> kept_name{0};
  LinkClocks* clocks = kept;
  const std::vector<std::int64_t> names = control.gather(kept_name.load());
  if (names.front() != 0 && std::ranges::count(names, names.front()) == control.size()) return *clocks;
  const std::int64_t name = control.gather(std::int64_t{::getpid()} << 32 | std::random_device()()).front();
  clocks = map_clocks(name);
  const bool failed = control.any(clocks == nullptr);
  if (control.rank() == 0) ::shm_unlink(clocks_file(name).c_str());
  if (failed || clocks == nullptr)
    throw Error(Fault::config, "the simulated link cannot create its shared memory",
                "free some space in /dev/shm");
  kept = clocks;
  kept_name = name;
  return *clocks;
}

struct SimulatedNetwork {
  Line link;
  LinkClocks* clocks = nullptr;
  std::vector<int> nodes;  ///< by rank: its node in the whole job
  Topology topology = 1;

  [[nodiscard]] bool crosses(int from, int to) const {
    return topology.node_of(from) != topology.node_of(to);
  }

  /// Occupies both links with a message that was ready at `ready_ns`, and returns when it arrives.
  [[nodiscard]] std::int64_t arrival_ns(LinkClocks::Ports& links, int from, int to, std::int64_t bytes,
                                        std::int64_t ready_ns) const {
    if (!crosses(from, to)) return ready_ns;
    const auto duration_ns = static_cast<std::int64_t>(1e9 * link.s_per_byte * static_cast<double>(bytes));
    const auto occupy = [&](auto& ports, int rank) {
      auto& busy = ports[static_cast<std::size_t>(nodes[static_cast<std::size_t>(rank)]) % ports.size()];
      std::int64_t before = busy.load();
      while (!busy.compare_exchange_weak(before, std::max(before, ready_ns) + duration_ns)) continue;
      return std::max(before, ready_ns) + duration_ns;
    };
    return std::max(occupy(links.out, from), occupy(links.in, to)) +
           static_cast<std::int64_t>(1e9 * link.latency_s);
  }
};

/// The kernel ends a sleep some 50 us late, so the last part of the wait only yields.
void wait_for_arrival(std::int64_t arrival_ns) {
  constexpr std::int64_t kSlack_ns = 100'000;
  std::this_thread::sleep_for(std::chrono::nanoseconds(arrival_ns - kSlack_ns - link_clock_ns()));
  while (link_clock_ns() < arrival_ns) std::this_thread::yield();
}

/// It offers neither shared memory nor the library's all-reduce, which would bypass the links.
class SimulatedTransport final : public Transport {
 public:
  SimulatedTransport(std::unique_ptr<Transport> real, std::shared_ptr<const SimulatedNetwork> network)
      : real_(std::move(real)), network_(std::move(network)) {}

  [[nodiscard]] int rank() const noexcept override { return real_->rank(); }
  [[nodiscard]] int size() const noexcept override { return real_->size(); }
  [[nodiscard]] Topology topology() const override { return network_->topology; }
  [[nodiscard]] std::unique_ptr<Transport> duplicate() override {
    return std::make_unique<SimulatedTransport>(real_->duplicate(), network_);
  }
  [[nodiscard]] Traffic traffic() const noexcept override { return {messages_, bytes_}; }

  /// A message starts when both ends have posted it, as in MPI's rendezvous protocol. So each receiver
  /// also gets the time at which the sender posted.
  void transfer(std::span<const Send> sends, std::span<const Recv> receives, const Operation& operation,
                Stream& stream) override {
    const auto times = std::make_shared<Times>();
    std::map<int, std::int64_t> outgoing;
    Traffic sent;
    for (const Send& send : sends) {
      if (send.data.count == 0) continue;
      sent = {sent.messages + 1, sent.bytes + static_cast<std::int64_t>(send.data.bytes())};
      outgoing[send.to] = 0;
    }
    for (const Recv& receive : receives)
      if (receive.data.count > 0)
        times->incoming[receive.from].bytes += static_cast<std::int64_t>(receive.data.bytes());
    std::vector<Send> all_sends(sends.begin(), sends.end());
    std::vector<Recv> all_receives(receives.begin(), receives.end());
    for (const auto& [peer, unused] : outgoing) all_sends.push_back({peer, stamp(times->posted)});
    for (auto& [peer, each] : times->incoming) all_receives.push_back({peer, stamp(each.posted)});
    stream.host([times] { times->posted = {link_clock_ns(), process_traffic().link_ns, simulated_ns()}; });
    real_->transfer(all_sends, all_receives, operation, stream);
    stream.host([this, times, sent] {
      Stamp last;
      for (const auto& [peer, each] : times->incoming) {
        const auto arrive = [&, from = peer, &message = each](LinkClocks::Ports& links,
                                                              std::int64_t Stamp::*clock) {
          const std::int64_t ready_ns = std::max(message.posted.*clock, times->posted.*clock);
          last.*clock =
              std::max(last.*clock, network_->arrival_ns(links, from, rank(), message.bytes, ready_ns));
        };
        arrive(network_->clocks->real, &Stamp::real_ns);
        arrive(network_->clocks->alone, &Stamp::alone_ns);
        arrive(network_->clocks->simulated, &Stamp::simulated_ns);
      }
      reach_simulated(last.simulated_ns);
      process_traffic().link_ns = std::max(process_traffic().link_ns.load(), last.alone_ns);
      wait_for_arrival(last.real_ns);
      messages_ += sent.messages;
      bytes_ += sent.bytes;
    });
  }

 private:
  struct Stamp {
    std::int64_t real_ns = 0, alone_ns = 0, simulated_ns = 0;
  };
  struct Incoming {
    std::int64_t bytes = 0;
    Stamp posted;
  };
  struct Times {
    Stamp posted;
    std::map<int, Incoming> incoming;  ///< by sender
  };
  static FlatSpan stamp(Stamp& times) {
    return {&times, sizeof(Stamp) / sizeof(std::int64_t), Dtype::i64, Device{}};
  }

  std::unique_ptr<Transport> real_;
  std::shared_ptr<const SimulatedNetwork> network_;
  std::atomic<std::int64_t> messages_{0}, bytes_{0};
};

class SimulatedWorld final : public World {
 public:
  SimulatedWorld(World& real, std::shared_ptr<const SimulatedNetwork> network, std::string text)
      : real_(real), network_(std::move(network)), text_(std::move(text)) {
    const std::vector<int> neighbours = network_->topology.ranks_of(network_->topology.node_of(real.rank()));
    local_rank_ = static_cast<int>(std::ranges::find(neighbours, real.rank()) - neighbours.begin());
    local_size_ = static_cast<int>(neighbours.size());
  }

  [[nodiscard]] int rank() const noexcept override { return real_.rank(); }
  [[nodiscard]] int size() const noexcept override { return real_.size(); }
  [[nodiscard]] int local_rank() const noexcept override { return local_rank_; }
  [[nodiscard]] int local_size() const noexcept override { return local_size_; }
  [[nodiscard]] int processors() const noexcept override { return real_.processors(); }
  [[nodiscard]] std::string host() const override { return real_.host(); }
  [[nodiscard]] std::unique_ptr<Transport> transport(double deadline_s) override {
    return std::make_unique<SimulatedTransport>(real_.transport(deadline_s), network_);
  }
  [[nodiscard]] std::unique_ptr<Mailbox> mailbox(double deadline_s) override {
    std::unique_ptr<Mailbox> made = real_.mailbox(deadline_s);
    made->set_delay(
        {link_clock_ns, [network = network_, me = rank()](const Mail& mail, std::int64_t sent_ns) {
           wait_for_arrival(network->arrival_ns(network->clocks->real, mail.from, me,
                                                8 * std::ssize(mail.words), sent_ns));
         }});
    return made;
  }
  [[nodiscard]] const FaultHandler* fault_handler() const noexcept override { return real_.fault_handler(); }
  [[nodiscard]] bool speaks() const noexcept override { return real_.speaks(); }
  [[nodiscard]] std::string simulated_link() const override { return text_; }
  [[nodiscard]] std::string description() const override {
    return real_.description() + " on a simulated link of " + text_;
  }

 private:
  World& real_;
  std::shared_ptr<const SimulatedNetwork> network_;
  std::string text_;
  int local_rank_ = 0, local_size_ = 1;
};

/// A group of ranks keeps the nodes that its members have in the whole job.
int rank_in_job(const World& world) {
  const Launch launch = read_launch();
  const bool is_process = world.fault_handler() != nullptr;  // otherwise, the ranks are threads
  return is_process && launch.launcher != Launcher::none ? launch.rank : world.rank();
}

}  // namespace

std::string LinkSimulation::text() const {
  return fmt::format("{} with {} rank{} per node", link, ranks_per_node, ranks_per_node == 1 ? "" : "s");
}

std::shared_ptr<World> simulate_link(World& world, const LinkSimulation& simulation, double deadline_s) {
  std::shared_ptr<World> unchanged(std::shared_ptr<World>(), &world);
  if (simulation.link.empty()) return unchanged;
  const auto network = std::make_shared<SimulatedNetwork>(SimulatedNetwork{parse_link(simulation.link)});
  if (world.local_size() != world.size())
    throw Error(Fault::config, "a simulated link needs all ranks on one host",
                "start the ranks on one host, or remove debug.link");
  Control control(world.transport(deadline_s));
  for (const std::int64_t rank : control.gather(std::int64_t{rank_in_job(world)}))
    network->nodes.push_back(static_cast<int>(rank) / simulation.ranks_per_node);
  network->topology =
      Topology(network->nodes).with_latency_bytes(network->link.latency_s / network->link.s_per_byte);
  if (network->topology.nodes() == 1) return unchanged;
  network->clocks = &shared_clocks(control);
  return std::make_shared<SimulatedWorld>(world, network, simulation.text());
}

}  // namespace lockstep::comm
