// Binds a rank to CPUs near the GPU of its local rank, so that its host memory is near that GPU too. The
// modes other than `auto` and `off` are those of torchrun's --numa-binding (torch/numa/binding.py).
#pragma once

#include <set>
#include <string>
#include <vector>

namespace lockstep::launch {

/// Selects the mode for the ranks of `-n` and of a Slurm job. The default is `auto`.
inline constexpr const char* kBindingVariable = "LOCKSTEP_NUMA_BINDING";

using Cpus = std::set<int>;

/// What a rank knows about its node.
struct BindingSite {
  int local_rank = 0;
  int local_ranks = 1;
  Cpus pool;                           ///< of all ranks on the node
  std::vector<Cpus> masks = {};        ///< by local rank, if srun has divided the pool
  std::vector<std::string> gpus = {};  ///< the PCI addresses of the visible ones, in CUDA's order
  std::string root = {};               ///< a prefix for the paths in /sys
};

/// Throws Fault::config unless `mode` is a binding mode.
void check_binding_mode(const std::string& mode);

/// The addresses for BindingSite, from `nvidia-smi --query-gpu=pci.bus_id,uuid,name --format=csv,noheader`
/// and two of CUDA's variables, which may be null. Empty if they do not determine CUDA's order.
[[nodiscard]] std::vector<std::string> gpus_in_cuda_order(const std::string& listing, const char* visible,
                                                          const char* order);

/// Empty if the rank should stay where it is. `auto` selects the socket of the GPU, unless a rank of the node
/// would lose more than a quarter of its CPUs, or a CPU would be left idle. Ranks that srun has separated
/// keep separate cores.
[[nodiscard]] Cpus cpus_near_gpu(const std::string& mode, const BindingSite& site);

/// Call it before any thread starts. It may block for seconds, and warns if it cannot apply a mode of
/// torchrun. An empty `mode` is that of kBindingVariable.
void bind_near_gpu(std::string mode);

}  // namespace lockstep::launch
