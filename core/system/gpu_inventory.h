// The NVIDIA GPUs of this host according to Slurm and nvidia-smi. Needs no CUDA, so it works in a CPU build
// and when CUDA fails to start.
#pragma once

#include <optional>
#include <string>

namespace lockstep {

/// Whether CUDA_VISIBLE_DEVICES asks for no GPU at all.
[[nodiscard]] bool gpus_are_hidden();

/// The GPUs that this process should see in its Slurm job, after binding. 0 outside a job.
[[nodiscard]] int allocated_gpus();

/// Makes all GPUs of the job step visible to this process, as under torchrun. ParaStation's psslurm shows
/// each task only its nearest GPU. Call it before CUDA starts.
void reveal_step_gpus();

/// Returns a warning if this process belongs to a job of `lockstep slurm` and sees fewer GPUs than the job
/// has requested for its node. Otherwise the result is empty.
[[nodiscard]] std::string missing_job_gpus();

struct GpuListing {
  int count = 0;        ///< GPUs and MIG instances that responded
  int physical = 0;     ///< the GPUs among them
  bool failed = false;  ///< nvidia-smi reported an error, such as a lost GPU or an unloaded driver
};
/// Runs `nvidia-smi -L`, which may block for seconds. Returns nothing if it is not installed or hangs.
[[nodiscard]] std::optional<GpuListing> list_gpus();

/// The GPUs that CUDA would give this process, according to list_gpus() and CUDA_VISIBLE_DEVICES.
[[nodiscard]] int visible_gpus();

/// Whether the host has a GPU that is neither hidden nor withheld by Slurm. May call list_gpus().
[[nodiscard]] bool has_available_gpu();

}  // namespace lockstep
