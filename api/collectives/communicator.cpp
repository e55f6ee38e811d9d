#include "api/collectives/communicator.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <future>
#include <mutex>
#include <set>
#include <vector>

#include "cli/loop_rule.h"
#include "core/device/backends.h"
#include "core/device/event_state.h"
#include "core/random.h"
#include "job/settings/network.h"
#include "launch/script/loop_settings.h"

namespace lockstep::api {
namespace {

constexpr double kYear_s = 365.0 * 24 * 3600;
constexpr const char* kStuck = "an earlier collective timed out or was mismatched";

Config with_setting_list(const Config& base, const char* const* settings) {
  std::vector<std::string> overrides;
  for (; settings != nullptr && *settings != nullptr; ++settings) overrides.emplace_back(*settings);
  return launch::with_loop_settings(base, overrides);
}

}  // namespace

Config process_config(const char* const* settings) {
  static const Config& defaults = *new Config(cli::default_loop_config());  // outlives exit handlers
  return with_setting_list(defaults, settings);
}

bool is_new_note(const std::string& text) {
  static std::mutex mutex;
  static auto& noted = *new std::set<std::string>;
  const std::lock_guard lock(mutex);
  return noted.insert(text).second;
}

Communicator::Communicator(comm::World& world, const char* const* settings)
    : world_(world),
      config_(process_config(settings)),
      deadline_s_(std::min(config_.section("run").real("deadline_s"), kYear_s)),
      control_(world.transport(kYear_s)),
      matcher_(make_stream(Device{}, {.name = "match calls"})) {
  compare(fmt::format("init with settings {:x}", config_.fingerprint()));
}

Config Communicator::configure(const char* const* settings) const {
  return with_setting_list(config_, settings);
}

void Communicator::note(const std::string& text) const {
  if (quiet_ || rank() != 0 || !is_new_note(text)) return;
  std::fprintf(stderr, "lockstep: %s%s\n", text.starts_with("warning: ") ? "" : "note: ", text.c_str());
}

void Communicator::note_unused(const Config& config) const {
  for (const UnusedSetting& each : config.unused())
    if (!each.is_default) note(each.note());
}

void Communicator::compare(const std::string& call) {
  const auto hashes = control_.gather(static_cast<std::int64_t>(name_hash(call)));
  const auto other = std::ranges::find_if(hashes, [&](std::int64_t hash) { return hash != hashes.front(); });
  if (other == hashes.end()) return;
  const auto rank = static_cast<std::size_t>(other - hashes.begin());
  const std::vector<std::string> calls = control_.gather(call);
  throw Error(
      Fault::config,
      fmt::format("mismatched collectives\n  rank 0: {}\n  rank {}: {}", calls.front(), rank, calls[rank]),
      "all ranks must make the same calls in the same order; check that they have equally many batches");
}

Communicator::Started Communicator::start_comparison(const std::string& call) {
  if (is_stuck_) throw Error(Fault::communication, kStuck, "end the job");
  const auto task = std::make_shared<std::packaged_task<void()>>([this, call] { compare(call); });
  Started started{call, task->get_future()};
  matcher_->host([task] { (*task)(); });
  return started;
}

void Communicator::await_comparison(Started& started, Timeout timeout) {
  const std::chrono::duration<double> deadline(deadline_s_);
  if (timeout == Timeout::deadline && started.compared.wait_for(deadline) == std::future_status::timeout) {
    is_stuck_ = true;
    throw Error(Fault::communication,
                fmt::format("not all ranks reached {} within {} s", started.call, deadline_s_),
                "if a rank needs longer between two collectives, increase run.deadline_s");
  }
  started.compared.get();
}

void Communicator::match(const std::string& call, Timeout timeout) {
  if (size() == 1) return;
  Started started = start_comparison(call);
  await_comparison(started, timeout);
}

Communicator::Started Communicator::start(const std::string& call, const Work& work) {
  Started started = start_comparison(call);
  if (const auto unused = std::move(host_.unused_config)) config_.mark_used(*unused);
  work(*host_.collectives, stream({}));
  started.done = stream({}).record();
  return started;
}

void Communicator::finish(Started& started) {
  if (is_stuck_) throw Error(Fault::communication, kStuck, "end the job");
  try {
    await_comparison(started, Timeout::deadline);
  } catch (const Error&) {
    is_stuck_ = true;
    throw;
  }
  started.done.wait();
  if (const auto failure = started.done.state()->failure()) throw Error(*failure);
}

std::uint64_t Communicator::exclusive_or(std::uint64_t value) {
  control_.reduce(std::span(&value, 1), std::bit_xor<>());
  return value;
}

std::unique_ptr<comm::Collectives> Communicator::connect(const Config& config, Device device) {
  bool needs_mpi = device.kind == DeviceKind::cpu;
  if (!needs_mpi && config.part_name("transport") == "auto") {
    const auto gpus = control_.gather(world_.host() + " " + backend_of(device).identity(device));
    needs_mpi = std::set<std::string>(gpus.begin(), gpus.end()).size() < gpus.size();
  }
  const std::shared_ptr<comm::World> network = trainer::network_of(config, world_);
  if (network.get() != &world_)
    note("messages are delayed by a simulated link of " + network->simulated_link());
  const bool wants_nccl = config.untracked().part_name("transport") == "nccl";
  config.used_if(!(needs_mpi && wants_nccl), "NCCL carries only GPU buffers, so MPI is used")
      .mark_used("transport.name");
  const Config routed = needs_mpi ? config.with({"transport.name=mpi"}).untracked() : config;
  if (needs_mpi && device.kind != DeviceKind::cpu) config.mark_used("transport.mpi.gpu_messages");
  auto collectives =
      trainer::connect(routed, *network, device,
                       trainer::make_schedule(config, device, trainer::on_one_node(*network), size()));
  // Otherwise, the first sum would create its shared memory on a stream's thread; see connect_host().
  if (device.kind == DeviceKind::cpu) static_cast<void>(collectives->shared_memory(0));
  return collectives;
}

void Communicator::connect_host() {
  if (host_.collectives) return;
  host_.unused_config = std::make_unique<Config>(config_.untracked());
  // After start(), the comparison must be the first to report a rank that does not come.
  constexpr double kLater_s = 10;
  const std::string deadline = fmt::format("run.deadline_s={}", deadline_s_ + kLater_s);
  host_.collectives = connect(host_.unused_config->with({deadline}), Device{});
}

std::shared_ptr<LaunchOrder> Communicator::launch_order(Device device) {
  if (device.kind == DeviceKind::cpu)
    return std::make_shared<LaunchOrder>([](std::span<std::int64_t>) {}, kYear_s);
  if (!gpu_order_) {
    // No timeout: a rank may offer a bucket long before the others. LaunchOrder::run() has the deadline.
    const auto rounds = std::make_shared<comm::Control>(world_.transport(kYear_s));
    const auto minimum = [rounds](std::span<std::int64_t> counts) {
      rounds->reduce(counts, [](std::int64_t left, std::int64_t right) { return std::min(left, right); });
    };
    gpu_order_ = std::make_shared<LaunchOrder>(minimum, deadline_s_);
  }
  return gpu_order_;
}

void Communicator::in_order(Device device, const std::function<void()>& work) {
  if (device.kind == DeviceKind::cpu) return work();
  launch_order(device)->run(work);
}

Stream& Communicator::stream(Device device) {
  std::unique_ptr<Stream>& stream = channel(device).stream;
  if (!stream) stream = make_stream(device, {.name = "collectives"});
  if (stream->device() != device)
    throw Error(Fault::device,
                "this rank uses " + name_of(stream->device()) + ", but got data on " + name_of(device),
                "use one GPU per rank");
  return *stream;
}

void Communicator::complete(Device device) {
  if (device.kind == DeviceKind::cpu) return stream(device).synchronize();
  if (const auto failure = stream(device).record().state()->failure()) throw Error(*failure);
}

void Communicator::launch(Device device, const Work& work) {
  Stream& ordered = stream(device);
  std::unique_ptr<comm::Collectives>& collectives = channel(device).collectives;
  if (const auto unused = std::move(channel(device).unused_config)) config_.mark_used(*unused);
  in_order(device, [&] {
    if (!collectives) collectives = connect(config_, device);
    work(*collectives, ordered);
  });
  complete(device);
}

}  // namespace lockstep::api
