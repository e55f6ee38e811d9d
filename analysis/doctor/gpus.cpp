#include "analysis/doctor/gpus.h"

#include <algorithm>
#include <cstddef>
#include <iterator>
#include <optional>

#include "core/device/backends.h"
#include "core/system/command_output.h"
#include "core/system/gpu_inventory.h"
#include "core/text.h"
#include "trainer/setup/placement.h"

namespace lockstep::doctor {
namespace {

/// Newer drivers say "event" where older ones said "throttle".
std::string question(const std::string& word) {
  std::string fields = "--query-gpu=uuid,ecc.errors.uncorrected.volatile.total";
  for (const char* reason : {"hw_slowdown", "hw_thermal_slowdown", "sw_thermal_slowdown"})
    fields += ",clocks_" + word + "_reasons." + reason;
  return fields;
}

std::string ask_driver() {
  for (const char* word : {"event", "throttle"}) {
    const auto answer =
        command_output({"nvidia-smi", question(word), "--format=csv,noheader"}, kLocalTimeout_s / 3);
    if (answer && answer->exit_code == 0) return answer->text;
  }
  return {};
}

std::string trimmed(const std::string& word) {
  const std::size_t from = word.find_first_not_of(' ');
  return from == std::string::npos ? "" : word.substr(from, word.find_last_not_of(" \r") - from + 1);
}

/// What the driver says of the GPU of `rank`, as a sentence; empty: nothing wrong.
std::string complaint(const std::string& identity, const std::vector<GpuHealth>& health) {
  const auto known = std::ranges::find(health, identity, &GpuHealth::identity);
  if (known == health.end()) return {};
  if (!known->errors.empty()) return known->errors + " uncorrectable ECC memory errors";
  return known->throttled ? "throttled by a thermal or power limit" : "";
}

/// The driver's lines about GPUs with a problem. A healthy node sends nothing to the other ranks.
std::string unhealthy_gpus() {
  std::string kept;
  for (const std::string& line : list_items(ask_driver(), '\n'))
    for (const GpuHealth& gpu : read_gpu_health(line))
      if (gpu.throttled || !gpu.errors.empty()) kept += line + "\n";
  return kept;
}

/// The first rank before this one that has the same GPU of the same node, or -1.
int sharing_rank(int rank, const std::vector<std::string>& identities, const Places& places) {
  for (const int other : places.nodes.ranks_of(places.nodes.node_of(rank))) {
    const bool same =
        identities[static_cast<std::size_t>(other)] == identities[static_cast<std::size_t>(rank)];
    if (other < rank && same) return other;
  }
  return -1;
}

/// Collective. `bad` with the first of the ranks' problems; nothing if there is none.
std::optional<Finding> gather_problems(Job& job, const std::optional<Error>& own) {
  const auto first = job.control.first_error(own);
  if (!first) return std::nullopt;
  Finding found{State::bad, first->what(), "GPUs that work with this build", first->hint()};
  for (const int rank : job.control.ranks_where(own && own->fault() == Fault::unfit))
    found.avoid.push_back(job.places.host(rank));
  return found;
}

/// What nvidia-smi reports about the GPUs that Slurm allocated on this node, if it is a fault.
std::optional<Error> driver_problem(const std::string& host, int allocated, const GpuListing& listing) {
  const std::string hint = "check nvidia-smi and the Xid messages in dmesg, or exclude this node";
  if (listing.count < allocated)
    return Error(Fault::unfit,
                 "Slurm allocated " + std::to_string(allocated) + " GPU(s) on " + host +
                     ", but nvidia-smi lists " + std::to_string(listing.count),
                 hint);
  if (listing.count > allocated) return std::nullopt;  // a faulty GPU may belong to another job
  const std::vector<GpuHealth> unhealthy = read_gpu_health(unhealthy_gpus());
  if (unhealthy.empty()) return std::nullopt;
  const std::string& gpu = unhealthy.front().identity;
  return Error(Fault::unfit, gpu + " on " + host + ": " + complaint(gpu, unhealthy), hint);
}

/// Collective. For GPUs that this build cannot open.
Finding check_gpus_with_driver(Job& job) {
  const int allocated = job.places.is_node_leader(job.world.rank()) ? allocated_gpus() : 0;
  const auto listing = allocated > 0 ? list_gpus() : std::nullopt;
  auto found =
      gather_problems(job, listing ? driver_problem(job.world.host(), allocated, *listing) : std::nullopt);
  const std::string limit = "all allocated GPUs respond, no ECC errors, no throttling";
  if (found) {
    found->limit = limit;
    return *found;
  }
  if (job.control.any(listing.has_value())) return {.value = "nvidia-smi reports no fault", .limit = limit};
  if (job.control.any(allocated > 0))
    return {.value = "not checked: nvidia-smi is missing or does not respond"};
  return {.value = "not checked: this is not a Slurm job with GPUs"};
}

}  // namespace

Device own_device(const Job& job) {
  std::string why;
  const int visible = visible_devices(DeviceKind::cuda, why);
  if (visible == 0 || !trainer::wants_gpu(job.config)) return {};
  const auto wanted = static_cast<int>(job.config.part("device", "cuda").integer("index"));
  if (wanted >= 0) return {DeviceKind::cuda, std::min(wanted, visible - 1)};
  return {DeviceKind::cuda, visible == 1 ? 0 : job.world.local_rank() % visible};
}

std::vector<GpuHealth> read_gpu_health(std::string_view lines) {
  std::vector<GpuHealth> all;
  for (const std::string& line : list_items(lines, '\n')) {
    std::vector<std::string> words;
    for (const std::string& word : list_items(line)) words.push_back(trimmed(word));
    if (words.size() < 3 || !words[0].starts_with("GPU-")) continue;
    GpuHealth gpu{.identity = "GPU-"};
    std::ranges::copy_if(words[0].substr(4), std::back_inserter(gpu.identity),
                         [](char c) { return c != '-'; });
    const bool counted = words[1].find_first_not_of("0123456789") == std::string::npos;
    if (counted && words[1].find_first_not_of('0') != std::string::npos) gpu.errors = words[1];
    gpu.throttled = std::find(words.begin() + 2, words.end(), "Active") != words.end();
    all.push_back(gpu);
  }
  return all;
}

Finding assess_gpus(const std::vector<std::string>& identities,
                    const std::vector<std::vector<GpuHealth>>& health, const Places& places, bool share) {
  Finding found{.value = "every rank has its own GPU",
                .limit = "one rank per GPU, no ECC errors, no throttling"};
  bool any_complete_node = false;  // otherwise the launch command is at fault
  for (int node = 0; node < places.nodes.nodes(); ++node)
    any_complete_node |= std::ranges::none_of(places.nodes.ranks_of(node), [&](int rank) {
      return identities[static_cast<std::size_t>(rank)].empty();
    });
  const auto refuse = [&](const std::string& value, const std::string& cure) {
    if (found.state != State::bad) found.value = value, found.cure = cure;
    found.state = State::bad;
    found.details.push_back(value);
  };
  for (int rank = 0; rank < places.ranks(); ++rank) {
    const std::string& own = identities[static_cast<std::size_t>(rank)];
    if (own.empty()) {
      refuse(places.name(rank) + " sees no GPU",
             "check --gpus-per-node, CUDA_VISIBLE_DEVICES and nvidia-smi on that node");
      if (any_complete_node) found.avoid.push_back(places.host(rank));
      continue;
    }
    if (const int other = share ? -1 : sharing_rank(rank, identities, places); other >= 0)
      refuse("ranks " + std::to_string(other) + " and " + std::to_string(rank) + " share " + own + " on " +
                 places.host(rank),
             "start one rank per GPU; request --gpus-per-node, not --gpus-per-task, and do not override "
             "CUDA_VISIBLE_DEVICES");
    const std::string wrong = complaint(own, health[static_cast<std::size_t>(places.nodes.node_of(rank))]);
    if (wrong.empty()) continue;
    refuse(own + " of " + places.name(rank) + ": " + wrong,
           "exclude this node and report it to the administrators");
    found.avoid.push_back(places.host(rank));
  }
  return found;
}

Finding check_gpus(Job& job) {
  const std::string named = job.config.part_name("device");
  if (named != "auto" && named != "cuda") return {.value = "not checked: the config sets device: " + named};
  const bool is_node_leader = job.places.is_node_leader(job.world.rank());
  auto problem = is_node_leader ? trainer::gpu_hardware_fault(job.config, job.world.host()) : std::nullopt;
  if (is_node_leader && !problem && !job.for_script)
    problem = trainer::unused_gpu(job.config, job.world.host());
  if (const auto found = gather_problems(job, problem)) return *found;
  std::string why;
  const int visible = visible_devices(DeviceKind::cuda, why);
  const Device own = own_device(job);
  const auto identities = job.control.gather(visible > 0 ? backend_of(own).identity(own) : "");
  if (std::ranges::all_of(identities, &std::string::empty)) {
    if (job.for_script) return check_gpus_with_driver(job);
    if (named != "cuda") return {.value = "none: ranks compute on CPUs (" + why + ")"};
    return {State::bad, "device cuda was requested, but " + why, "one GPU per rank",
            trainer::missing_gpu_hint()};
  }
  const auto told = job.control.gather(is_node_leader ? unhealthy_gpus() : "");
  std::vector<std::vector<GpuHealth>> health;
  for (int node = 0; node < job.places.nodes.nodes(); ++node)
    health.push_back(
        read_gpu_health(told[static_cast<std::size_t>(job.places.nodes.ranks_of(node).front())]));
  const bool shares =
      own.kind == DeviceKind::cuda && trainer::device_settings(job.config, own).boolean("share");
  return assess_gpus(identities, health, job.places, shares);
}

}  // namespace lockstep::doctor
