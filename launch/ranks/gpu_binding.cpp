#include "launch/ranks/gpu_binding.h"

#include <sched.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <functional>
#include <iterator>
#include <map>
#include <sstream>
#include <string_view>
#include <utility>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/command_output.h"
#include "core/system/gpu_inventory.h"
#include "core/system/input_file.h"
#include "core/system/launcher.h"
#include "launch/ranks/allocation.h"

namespace lockstep::launch {

namespace {

constexpr std::string_view kBindingModes[] = {"auto", "off", "node", "socket", "exclusive", "core-complex"};
/// A rank is bound only if it keeps this fraction of its CPUs. Binding gains a few percent, but a data loader
/// that lacks CPUs loses more.
constexpr double kLeastCpuShare = 0.75;

std::vector<std::string> fields_in(const std::string& text, char separator) {
  std::vector<std::string> fields;
  std::istringstream in(text);
  for (std::string field; std::getline(in >> std::ws, field, separator);) fields.push_back(field);
  return fields;
}

int integer_in(const std::string& text) { return static_cast<int>(std::strtol(text.c_str(), nullptr, 10)); }

std::string line_in(const std::string& path) {
  std::string line;
  std::getline(open_if_regular(path), line);
  return line;
}

/// Returns the numbers in a file that holds a list such as "0-2,4".
Cpus list_in(const std::string& path) {
  Cpus numbers;
  for (const std::string& range : fields_in(line_in(path), ','))
    for (int each = integer_in(range); each <= integer_in(range.substr(range.find('-') + 1)); ++each)
      numbers.insert(each);
  return numbers;
}

/// Groups the CPUs that the ranks of a node may use by their place in the machine's topology.
class CpuTopology {
 public:
  explicit CpuTopology(const BindingSite& site) : site_(site) {}

  /// Returns the NUMA node of the GPU with this PCI address. A machine with one NUMA node may report -1.
  [[nodiscard]] int node_of(const std::string& gpu) const {
    return std::max(0, integer_in(line_in(site_.root + "/sys/bus/pci/devices/" + gpu + "/numa_node")));
  }
  [[nodiscard]] Cpus on_node_of(const std::string& gpu) const {
    const Cpus all = cpus_of_node(node_of(gpu));
    return where([&](int cpu) { return all.contains(cpu); });
  }
  [[nodiscard]] Cpus on_socket_of(const std::string& gpu) const {
    const Cpus near = cpus_of_node(node_of(gpu));
    if (near.empty()) return {};
    const std::string socket = line_in(path_of(*near.begin(), "topology/physical_package_id"));
    return where([&](int cpu) { return line_in(path_of(cpu, "topology/physical_package_id")) == socket; });
  }

  /// Divides the cores of `cpus` into `parts` shares, and returns share number `part`. The first shares get
  /// the remaining cores.
  [[nodiscard]] Cpus share_of(const Cpus& cpus, std::size_t part, std::size_t parts) const {
    const std::vector<Cpus> cores = grouped(cpus, "topology/thread_siblings_list");
    if (cores.size() < parts) return {};
    const auto start = [&](std::size_t i) {
      return i * (cores.size() / parts) + std::min(i, cores.size() % parts);
    };
    Cpus share;
    for (std::size_t core = start(part); core < start(part + 1); ++core)
      share.insert(cores[core].begin(), cores[core].end());
    return share;
  }
  /// Groups `cpus` by their last-level cache, the largest group first, and returns the group for `part`.
  [[nodiscard]] Cpus core_complex_of(const Cpus& cpus, std::size_t part) const {
    if (cpus.empty()) return {};
    std::string cache;  // Linux lists the caches by level
    for (int i = 0; !line_in(path_of(*cpus.begin(), "cache/index" + std::to_string(i) + "/level")).empty();
         ++i)
      cache = "cache/index" + std::to_string(i);
    std::vector<Cpus> groups = grouped(cpus, cache + "/shared_cpu_list");
    std::ranges::stable_sort(groups, std::greater(), [](const Cpus& group) { return group.size(); });
    return groups[part % groups.size()];
  }

 private:
  [[nodiscard]] std::string path_of(int cpu, const std::string& file) const {
    return site_.root + "/sys/devices/system/cpu/cpu" + std::to_string(cpu) + "/" + file;
  }
  [[nodiscard]] Cpus cpus_of_node(int node) const {
    return list_in(site_.root + "/sys/devices/system/node/node" + std::to_string(node) + "/cpulist");
  }
  [[nodiscard]] Cpus where(const std::function<bool(int)>& holds) const {
    Cpus found;
    std::ranges::copy_if(site_.pool, std::inserter(found, found.end()), holds);
    return found;
  }
  /// Groups `cpus` by the CPU list that each of them has in its topology file `file`.
  [[nodiscard]] std::vector<Cpus> grouped(const Cpus& cpus, const std::string& file) const {
    std::map<Cpus, Cpus> by_list;
    for (const int cpu : cpus) by_list[list_in(path_of(cpu, file))].insert(cpu);
    std::vector<Cpus> groups;
    groups.reserve(by_list.size());
    for (const auto& [list, group] : by_list) groups.push_back(group);
    return groups;
  }

  const BindingSite& site_;
};

/// Returns this rank's CPUs in the mode `auto`, or none if the rank should not be bound. All ranks of the
/// node reach the same decision.
Cpus automatic_cpus(const BindingSite& site) {
  const auto ranks = static_cast<std::size_t>(site.local_ranks);
  if (ranks > site.gpus.size()) return {};
  const CpuTopology topology(site);
  std::vector<Cpus> sockets, chosen;  // by local rank
  for (std::size_t rank = 0; rank < ranks; ++rank) sockets.push_back(topology.on_socket_of(site.gpus[rank]));
  Cpus used;
  for (const Cpus& socket : sockets) used.insert(socket.begin(), socket.end());
  if (used != site.pool) return {};
  bool moves = false;
  for (std::size_t rank = 0; rank < ranks; ++rank) {
    const Cpus& socket = sockets[rank];
    const auto sharers = static_cast<std::size_t>(std::ranges::count(sockets, socket));
    const auto before =
        static_cast<std::size_t>(std::count(&std::as_const(sockets).front(), &socket, socket));
    chosen.push_back(site.masks.empty() ? socket : topology.share_of(socket, before, sharers));
    const auto kept = static_cast<double>(socket.size() * ranks) / static_cast<double>(sharers);
    if (chosen.back().empty() || kept < kLeastCpuShare * static_cast<double>(site.pool.size())) return {};
    moves = moves || !std::ranges::includes(socket, site.masks.empty() ? site.pool : site.masks[rank]);
  }
  return moves ? chosen[static_cast<std::size_t>(site.local_rank)] : Cpus{};
}

Cpus affinity_of(pid_t process) {
  Cpus cpus;
  cpu_set_t set;
  if (::sched_getaffinity(process, sizeof set, &set) != 0) return cpus;
  for (int cpu = 0; cpu < CPU_SETSIZE; ++cpu)
    if (CPU_ISSET(static_cast<std::size_t>(cpu), &set)) cpus.insert(cpu);
  return cpus;
}

/// Parses a list of hexadecimal CPU masks such as "0x0F,0xF0".
std::vector<Cpus> masks_in(const std::string& list) {
  std::vector<Cpus> masks;
  for (const std::string& mask : fields_in(list, ',')) {
    Cpus& cpus = masks.emplace_back();
    int first = 0;
    for (auto digit = mask.rbegin(); digit != mask.rend() && *digit != 'x'; ++digit, first += 4)
      for (int bit = 0; bit < 4; ++bit)
        if ((std::strtol(std::string(1, *digit).c_str(), nullptr, 16) >> bit & 1) != 0)
          cpus.insert(first + bit);
  }
  return masks;
}

/// Returns the BindingSite of this process, without its GPUs. srun's variable lists the masks of all tasks of
/// the node.
BindingSite own_site() {
  const auto text = [](const char* name) {
    return std::string(environment_variable(name) != nullptr ? environment_variable(name) : "");
  };
  BindingSite site{.pool = affinity_of(0)};
  for (const auto& [rank, ranks] : {std::pair{"OMPI_COMM_WORLD_LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_SIZE"},
                                    {"MPI_LOCALRANKID", "MPI_LOCALNRANKS"},
                                    {"LOCAL_RANK", "LOCAL_WORLD_SIZE"}}) {
    if (text(ranks).empty()) continue;
    site.local_rank = integer_in(text(rank));
    site.local_ranks = integer_in(text(ranks));
    return site;
  }
  const std::vector<int> tasks = counts_by_node(text("SLURM_STEP_TASKS_PER_NODE"));
  const auto node = static_cast<std::size_t>(integer_in(text("SLURM_NODEID")));
  if (node >= tasks.size()) return site;
  site.local_rank = integer_in(text("SLURM_LOCALID"));
  site.local_ranks = tasks[node];
  const std::vector<Cpus> masks = masks_in(text("SLURM_CPU_BIND_LIST"));
  if (std::ssize(masks) != site.local_ranks || std::ranges::count(masks, site.pool) != 1) return site;
  site.masks = masks;
  for (const Cpus& mask : masks) site.pool.insert(mask.begin(), mask.end());
  return site;
}

std::vector<std::string> own_gpus() {
  constexpr double kPatience_s = 15;  // without persistence mode, the driver first initialises every GPU
  if (gpus_are_hidden()) return {};
  const auto listing = command_output(
      {"nvidia-smi", "--query-gpu=pci.bus_id,uuid,name", "--format=csv,noheader"}, kPatience_s);
  if (!listing || listing->exit_code != 0) return {};
  return gpus_in_cuda_order(listing->text, environment_variable("CUDA_VISIBLE_DEVICES"),
                            environment_variable("CUDA_DEVICE_ORDER"));
}

}  // namespace

void check_binding_mode(const std::string& mode) {
  if (std::ranges::count(kBindingModes, mode) == 0)
    throw Error(Fault::config, "'" + excerpt(mode) + "' is not a NUMA binding mode",
                std::string("set --numa-binding or ") + kBindingVariable +
                    " to auto, off, node, socket, exclusive or core-complex");
}

std::vector<std::string> gpus_in_cuda_order(const std::string& listing, const char* visible,
                                            const char* order) {
  std::vector<std::string> addresses, uuids;
  std::set<std::string> models;
  for (const std::string& line : fields_in(listing, '\n')) {
    const std::vector<std::string> fields = fields_in(line, ',');
    if (fields.size() < 3) return {};
    // nvidia-smi prints "00000000:3B:00.0" for Linux's "0000:3b:00.0".
    std::string& address = addresses.emplace_back(fields[0].substr(fields[0].starts_with("0000") ? 4 : 0));
    for (char& letter : address) letter = static_cast<char>(std::tolower(static_cast<unsigned char>(letter)));
    uuids.push_back(fields[1]);
    models.insert(fields[2]);
  }
  // By default, CUDA puts the fastest model first, and keeps the PCI order only among equal ones.
  const bool by_address = models.size() == 1 || (order != nullptr && std::string_view(order) == "PCI_BUS_ID");
  if (visible == nullptr) return by_address ? addresses : std::vector<std::string>{};
  std::vector<std::string> selected;
  for (const std::string& entry : fields_in(visible, ',')) {
    const bool is_index = !entry.empty() && entry.find_first_not_of("0123456789") == std::string::npos;
    const auto named = std::ranges::find_if(
        uuids, [&](const std::string& uuid) { return entry.starts_with("GPU-") && uuid.starts_with(entry); });
    const auto index = static_cast<std::size_t>(is_index ? integer_in(entry) : named - uuids.begin());
    if (index >= addresses.size() || (is_index && !by_address)) break;
    selected.push_back(addresses[index]);
  }
  return selected;
}

Cpus cpus_near_gpu(const std::string& mode, const BindingSite& site) {
  if (mode == "off" || site.gpus.empty() || site.local_rank >= site.local_ranks) return {};
  if (mode == "auto") return automatic_cpus(site);
  const CpuTopology topology(site);
  const std::string& gpu = site.gpus[static_cast<std::size_t>(site.local_rank) % site.gpus.size()];
  if (mode == "socket") return topology.on_socket_of(gpu);
  Cpus near = topology.on_node_of(gpu);
  if (mode == "node") return near;
  const auto is_neighbour = [&](const std::string& other) {
    return topology.node_of(other) == topology.node_of(gpu);
  };
  const auto before = static_cast<std::size_t>(std::count_if(site.gpus.data(), &gpu, is_neighbour));
  if (mode == "core-complex") return topology.core_complex_of(near, before);
  return topology.share_of(near, before,
                           static_cast<std::size_t>(std::ranges::count_if(site.gpus, is_neighbour)));
}

void bind_near_gpu(std::string mode) {
  const char* const preset = environment_variable(kBindingVariable);
  if (mode.empty()) mode = preset != nullptr && *preset != '\0' ? preset : "auto";
  check_binding_mode(mode);
  if (mode == "off" || (mode == "auto" && list_in("/sys/devices/system/node/online").size() < 2)) return;
  BindingSite site = own_site();
  // If another launcher has bound this rank, the CPUs of the others are unknown.
  if (mode == "auto" && site.masks.empty() && site.pool != affinity_of(::getppid())) return;
  site.gpus = own_gpus();
  const Cpus cpus = cpus_near_gpu(mode, site);
  cpu_set_t set{};
  for (const int cpu : cpus) CPU_SET(static_cast<std::size_t>(cpu), &set);
  if ((!cpus.empty() && ::sched_setaffinity(0, sizeof set, &set) == 0) || mode == "auto") return;
  if (site.gpus.empty() && read_launch().rank != 0) return;
  std::fprintf(stderr, "lockstep: warning: the NUMA binding '%s' has no effect on rank %d: %s\n",
               mode.c_str(), read_launch().rank,
               site.gpus.empty() ? "nvidia-smi lists no visible GPU, or several models without "
                                   "CUDA_DEVICE_ORDER=PCI_BUS_ID"
                                 : "too few of the job's CPUs are near its GPU");
}

}  // namespace lockstep::launch
