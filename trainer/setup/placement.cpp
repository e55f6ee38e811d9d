#include "trainer/setup/placement.h"

#include <algorithm>
#include <cstdint>
#include <vector>

#include "comm/collectives.h"
#include "core/device/backends.h"
#include "core/device/cuda_obstacle.h"
#include "core/error.h"
#include "core/random.h"
#include "core/system/gpu_inventory.h"
#include "core/system/log.h"
#include "job/settings/network.h"

namespace lockstep::trainer {

namespace {

/// The GPU with a place among `visible` ones for local rank `rank` of `ranks`.
int pick_gpu(const Options& settings, int visible, int rank, int ranks, const std::string& host) {
  const auto wanted = static_cast<int>(settings.integer("index"));
  if (wanted >= visible) {
    throw Error(Fault::device,
                "device.cuda.index is " + std::to_string(wanted) + ", but " + host + " has " +
                    std::to_string(visible) + " visible GPU(s), numbered from 0",
                "use a lower index, or -1 to select the GPU by local rank");
  }
  if (wanted >= 0) return wanted;
  if (visible == 1) return 0;  // a launcher may show every rank its own
  if (rank < visible) return rank;
  if (settings.boolean("share")) return rank % visible;
  throw Error(
      Fault::device,
      host + " runs " + std::to_string(ranks) + " ranks but has " + std::to_string(visible) +
          " visible GPU(s): each rank needs its own GPU",
      "start " + std::to_string(visible) + " ranks on this node, or add GPUs to CUDA_VISIBLE_DEVICES");
}

bool may_use_gpu(const Config& config) {
  const std::string named = config.part_name("device");
  return named == "auto" || named == "cuda";
}

/// The device of local rank `rank` of `ranks`.
Device place(const Config& config, int rank, int ranks, const std::string& host) {
  if (const auto fault = gpu_hardware_fault(config, host)) throw Error(*fault);
  if (!wants_gpu(config)) return {};
  std::string why;
  const int visible = visible_devices(DeviceKind::cuda, why);
  if (visible == 0) {
    const std::string wish =
        config.part_name("device") == "cuda" ? "device cuda was requested" : "Slurm allocated GPUs";
    throw Error(Fault::device, wish + " on " + host + ", but " + why, missing_gpu_hint());
  }
  return {DeviceKind::cuda, pick_gpu(config.part("device", "cuda"), visible, rank, ranks, host)};
}

/// Collective. Throws if only some ranks use a GPU, or if two use the same one and that is not `allowed`.
void refuse_sharing(const std::string& host, const std::string& identity, bool allowed,
                    comm::Control& control) {
  const bool on_cpu = identity == "cpu";
  const std::vector<int> unlike = control.ranks_where(on_cpu != (control.broadcast(identity) == "cpu"));
  if (!unlike.empty()) {
    const std::string own = "rank " + std::to_string(control.rank()) + " on " + host + " uses " + identity;
    const std::string first = control.broadcast(own);
    throw Error(Fault::device, first + ", but " + control.broadcast(own, unlike.front()),
                "set device: cpu, or device: cuda on nodes that all have GPUs");
  }
  const std::string gpu = identity + " on " + host;
  const auto hash = static_cast<std::int64_t>(name_hash(gpu));
  const std::vector<std::int64_t> hashes = control.gather(hash);
  const auto first_user = std::ranges::find(hashes, hash) - hashes.begin();
  const std::vector<int> sharing = control.ranks_where(!on_cpu && !allowed && first_user != control.rank());
  if (sharing.empty()) return;
  const std::string pair = "ranks " + std::to_string(first_user) + " and " + std::to_string(control.rank());
  throw Error(Fault::device, control.broadcast(pair + " share " + gpu, sharing.front()),
              "start fewer ranks on this node, give each rank its own GPU in CUDA_VISIBLE_DEVICES, or set "
              "device: cpu; for testing without NCCL, set device.cuda.share: true");
}

}  // namespace

std::string missing_gpu_hint() {
  if (is_built(DeviceKind::cuda)) return "check nvidia-smi and CUDA_VISIBLE_DEVICES, or set device: cpu";
  if (const auto obstacle = cuda_obstacle())
    return obstacle->hint + std::string("; to train on CPUs, set device: cpu");
  // Unlike pip, this command also installs the compiler and libraries, which a user of the wheel lacks.
  return "to get the CUDA build, run `LOCKSTEP_CUDA=on ./quickstart.sh` in a checkout or source distribution "
         "of Lockstep; it installs what it needs. Or install the CUDA wheel (docs/guides/install.md). "
         "Scripts under `lockstep run` use GPUs without either. To train on CPUs, set device: cpu";
}

bool wants_gpu(const Config& config) {
  const std::string named = config.part_name("device");
  std::string why;
  return named == "cuda" ||
         (named == "auto" && (allocated_gpus() > 0 || visible_devices(DeviceKind::cuda, why) > 0));
}

std::optional<Error> gpu_hardware_fault(const Config& config, const std::string& host) {
  if (!is_built(DeviceKind::cuda) || !may_use_gpu(config) || gpus_are_hidden()) return std::nullopt;
  std::string why;
  const int visible = visible_devices(DeviceKind::cuda, why), allocated = allocated_gpus();
  try {
    const Device first{DeviceKind::cuda, 0};
    if (visible == 0) backend_of(first).enter(first);  // classifies the reason
  } catch (const Error& error) {
    if (error.fault() == Fault::unfit) return error;
  }
  if (visible >= allocated) return std::nullopt;
  // If the driver has them all, the cause is the job's environment, and other nodes would fail as well.
  const std::optional<GpuListing> listing = list_gpus();
  if (!listing || (!listing->failed && listing->count >= allocated)) return std::nullopt;
  return Error(Fault::unfit,
               "Slurm allocated " + std::to_string(allocated) + " GPU(s) on " + host + ", but " +
                   std::to_string(visible) + " can be used",
               "check nvidia-smi and the Xid messages in dmesg, or exclude this node");
}

std::optional<Error> unused_gpu(const Config& config, const std::string& host) {
  std::string why;
  if (!may_use_gpu(config) || visible_devices(DeviceKind::cuda, why) > 0 || !has_available_gpu())
    return std::nullopt;
  return Error(Fault::device, host + " has an NVIDIA GPU that Lockstep cannot use: " + why,
               missing_gpu_hint());
}

std::string backend_on(Device device, const Config& config) {
  if (device.kind == DeviceKind::cuda) return "cuda";
  return may_use_gpu(config) ? "cpu" : config.part_name("device");
}

Options device_settings(const Config& config, Device device) {
  const std::string named = config.part_name("device");
  if (device.kind == DeviceKind::cuda) return config.part("device", "cuda");
  return config.part("device", named == "cuda" ? "cpu" : named);
}

Device device_of(const Config& config, comm::World& world) {
  const Device device = place(config, world.local_rank(), world.local_size(), world.host());
  if (const auto unused = world.rank() == 0 ? unused_gpu(config, world.host()) : std::nullopt)
    log::warn("running on CPUs. {}\n  hint: {}", unused->what(), unused->hint());
  const bool others_may_have_cuda = is_built(DeviceKind::cuda) || cuda_obstacle().has_value();
  if (world.size() == 1 || !others_may_have_cuda || !may_use_gpu(config)) return device;
  comm::Control control(host_collectives(config, world));
  refuse_sharing(world.host(), backend_of(device).identity(device),
                 device.kind == DeviceKind::cuda && device_settings(config, device).boolean("share"),
                 control);
  return device;
}

Device lone_device(const Config& config) { return place(config, 0, 1, "this machine"); }

}  // namespace lockstep::trainer
