// The table of transports by device: the only C++ of this floor that knows which device folders are built.
#include "comm/device_transport.h"

#include <atomic>
#include <span>
#include <utility>

#include "comm/device_messages.h"
#include "core/error.h"
#ifdef LOCKSTEP_WITH_CUDA
#include "comm/nccl/nccl.h"
#include "comm/peer/peer.h"
#include "core/system/log.h"
#include "core/system/nccl_network.h"
#endif

namespace lockstep::comm {

namespace {

MessagePath path_of(const Options& options, const World& world) {
  constexpr auto kKey = "gpu_messages";
  return message_path(options.text(kKey), world.takes_gpu_memory(), options.where(kKey));
}

std::unique_ptr<Transport> make_world_transport(const Options& options, World& world,
                                                const TransportSite& site) {
  if (site.device.kind == DeviceKind::cpu) return world.transport(site.deadline_s);
  const MessagePath path = path_of(options, world);
  return make_device_messages(world.transport(site.deadline_s), site.device, path);
}

#ifdef LOCKSTEP_WITH_CUDA
/// NCCL chooses one network for all ranks when it creates its first communicator.
std::unique_ptr<Transport> make_watched_nccl(const Options& options, World& world,
                                             const TransportSite& site) {
  static std::atomic<bool> watched{false};
  if (world.rank() != 0 || world.local_size() == world.size() || watched.exchange(true))
    return make_nccl_transport(options, world, site);
  const NcclNetworkWatch watch;
  auto transport = make_nccl_transport(options, world, site);
  if (const std::string warning = watch.warning(); !warning.empty()) log::warn("{}", warning);
  return transport;
}
constexpr TransportRegistry::Make kMakeNccl = make_watched_nccl;
constexpr bool kHasNccl = true;
std::unique_ptr<Transport> equip_with_peers(std::unique_ptr<Transport> transport, const PeerSums& sums,
                                            World& world, const TransportSite& site) {
  return make_peer_transport(std::move(transport), sums, world, site);
}
#else
constexpr TransportRegistry::Make kMakeNccl = nullptr;
constexpr bool kHasNccl = false;
std::unique_ptr<Transport> equip_with_peers(std::unique_ptr<Transport> transport, const PeerSums& /*sums*/,
                                            World& /*world*/, const TransportSite& /*site*/) {
  return transport;
}
#endif

constexpr Setting kMinCtas = {"min_ctas", SettingType::integer, "0",
                              "minimum number of thread blocks (CTAs) that NCCL uses; 0: NCCL's default",
                              "[0,64]"};
constexpr Setting kMaxCtas = {"max_ctas", SettingType::integer, "0",
                              "maximum number of thread blocks (CTAs) that NCCL uses; 0: NCCL's default",
                              "[0,64]"};
constexpr Setting kRegister = {"register", SettingType::boolean, "true",
                               "allocate the gradient buffer in NCCL-registered memory (symmetric windows), "
                               "if all ranks are on one node and NCCL is at least 2.27"};
constexpr Setting kGpuMessages = {"gpu_messages", SettingType::text, "auto",
                                  "how MPI transfers GPU buffers: direct (CUDA-aware MPI), staged (through "
                                  "pinned host memory) or auto (direct if MPI supports it)",
                                  "auto|direct|staged"};
constexpr Setting kNccl[] = {kMinCtas, kMaxCtas, kRegister};
constexpr Setting kMpi[] = {kGpuMessages};
constexpr Setting kAutomatic[] = {kMinCtas, kMaxCtas, kRegister, kGpuMessages};

bool automatic_is_nccl(const World& world, DeviceKind kind) {
  return kHasNccl && kind == DeviceKind::cuda && world.size() > 1 && world.simulated_link().empty();
}

std::unique_ptr<Transport> make_automatic(const Options& options, World& world, const TransportSite& site) {
  return automatic_is_nccl(world, site.device.kind) ? kMakeNccl(options, world, site)
                                                    : make_world_transport(options, world, site);
}

constexpr TransportRegistry::Row kRows[] = {
    {"auto", "NCCL between GPUs if this build includes it, otherwise MPI", kAutomatic, make_automatic},
    {"mpi",
     "MPI; transfers GPU buffers directly if it is CUDA-aware, otherwise through pinned host memory",
     kMpi,
     make_world_transport,
     nullptr,
     {.through_host = true}},
    {"nccl", "NCCL between GPUs", kNccl, kMakeNccl, nullptr, {.needs_gpu = true}},
};

}  // namespace

const TransportRegistry& transports() {
  static const TransportRegistry kTable("transport", kRows);
  return kTable;
}

std::string gpu_messages_text(std::string_view name, const Options& options, const World& world) {
  if (world.size() == 1) return {};
  if (name == "nccl" || (name == "auto" && automatic_is_nccl(world, DeviceKind::cuda)))
    return "NCCL " + nccl_version();
  return path_of(options, world) == MessagePath::direct ? "CUDA-aware MPI" : "MPI through pinned host memory";
}

std::unique_ptr<Transport> connect(std::string_view name, const Options& options, const Schedule& schedule,
                                   World& world, const TransportSite& site) {
  const bool uses_peers = schedule.peer() != nullptr && site.device.kind != DeviceKind::cpu;
  if (!world.simulated_link().empty() && (schedule.library() || uses_peers || name == "nccl")) {
    throw Error(
        Fault::config,
        "a simulated link cannot delay " + (name == "nccl" ? "NCCL" : "the " + std::string(schedule.name())),
        name == "nccl" ? "set transport.name=mpi, or remove debug.link"
                       : "choose an algorithm that sends messages over MPI, such as hierarchical or ring");
  }
  auto transport = transports().create(name, options, world, site);
  if (!uses_peers || world.size() == 1) return transport;
  return equip_with_peers(std::move(transport), *schedule.peer(), world, site);
}

#ifndef LOCKSTEP_WITH_CUDA
std::unique_ptr<NeighbourCopies> make_neighbour_copies(World& /*world*/, const TransportSite& /*site*/,
                                                       std::int64_t /*most_bytes*/) {
  return nullptr;
}
std::string nccl_version() { return "no"; }
#endif

}  // namespace lockstep::comm
