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
  Cpus pool;                           ///< the CPUs of all ranks on the node
  std::vector<Cpus> masks = {};        ///< by local rank, if srun has divided the pool
  std::vector<std::string> gpus = {};  ///< the PCI addresses of the visible GPUs, in CUDA's order
  std::string root = {};               ///< a prefix for the paths in /sys
};

/// Throws Fault::config unless `mode` is a binding mode.
void check_binding_mode(const std::string& mode);

/// Returns the PCI addresses of the visible GPUs in CUDA's order, or none if that order cannot be determined.
/// `listing` is the output of `nvidia-smi --query-gpu=pci.bus_id,uuid,name --format=csv,noheader`. The other
/// arguments are CUDA_VISIBLE_DEVICES and CUDA_DEVICE_ORDER, and may be null.
[[nodiscard]] std::vector<std::string> gpus_in_cuda_order(const std::string& listing, const char* visible,
                                                          const char* order);

/// Returns the CPUs to bind the rank to, or none if its binding should not change. `auto` selects the socket
/// of the GPU, unless a rank of the node would lose more than a quarter of its CPUs, or a CPU would be left
/// idle. Ranks that srun has separated keep separate cores.
[[nodiscard]] Cpus cpus_near_gpu(const std::string& mode, const BindingSite& site);

/// Binds this process to the CPUs near its GPU. Call it before any thread starts. It may block for seconds,
/// and warns if it cannot apply one of torchrun's modes. An empty `mode` selects the value of
/// kBindingVariable.
void bind_near_gpu(std::string mode);

}  // namespace lockstep::launch
