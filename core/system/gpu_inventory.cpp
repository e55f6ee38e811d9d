#include "core/system/gpu_inventory.h"

#include <algorithm>
#include <charconv>
#include <cstdlib>
#include <sstream>
#include <string>
#include <string_view>

#include "core/system/command_output.h"
#include "core/system/host_name.h"

namespace lockstep {

bool gpus_are_hidden() {
  const char* const variable = std::getenv("CUDA_VISIBLE_DEVICES");
  if (variable == nullptr) return false;
  const std::string_view mask = variable;
  return mask.empty() || mask.starts_with('-') || mask == "NoDevFiles";
}

int allocated_gpus() {
  const char* const variable = std::getenv("SLURM_GPUS_ON_NODE");
  if (variable == nullptr || gpus_are_hidden()) return 0;
  const std::string_view text = variable;
  int count = 0;
  std::from_chars(text.data(), text.data() + text.size(), count);
  if (const char* const mask = std::getenv("CUDA_VISIBLE_DEVICES"))
    count = std::min(count, 1 + static_cast<int>(std::ranges::count(std::string_view(mask), ',')));
  return std::max(count, 0);
}

void reveal_step_gpus() {
  const char* const bound = std::getenv("PSSLURM_BIND_GPUS");
  const char* const visible = std::getenv("CUDA_VISIBLE_DEVICES");
  const char* const of_step = std::getenv("SLURM_STEP_GPUS");
  if (bound == nullptr || visible == nullptr || of_step == nullptr) return;
  // psslurm sets PSSLURM_BIND_GPUS and CUDA_VISIBLE_DEVICES to the same list. If they differ, the user has
  // chosen the GPUs, and that choice is kept.
  if (std::string_view(bound) == visible) ::setenv("CUDA_VISIBLE_DEVICES", of_step, 1);
}

std::string missing_job_gpus() {
  const char* const expected = std::getenv("LOCKSTEP_NODE_GPUS");  // from slurm/script/steps.sh
  if (expected == nullptr || allocated_gpus() >= std::strtol(expected, nullptr, 10)) return "";
  const char* const mask = std::getenv("CUDA_VISIBLE_DEVICES");
  const char* cause = "remove any --gpu-bind or --tres-bind, and do not set CUDA_VISIBLE_DEVICES in --setup";
  if (std::getenv("SLURM_GPUS_ON_NODE") == nullptr)
    cause = "a job step gets only GPUs that the job has requested, so add --gpus-per-node";
  else if (std::getenv("SLURM_OVERLAP") != nullptr)
    cause = "Slurm can withhold GPUs from an overlapping job step, so do not set SLURM_OVERLAP";
  return "the ranks on " + this_host() + " see " + std::to_string(allocated_gpus()) + " of the job's " +
         expected + " GPU(s) there (CUDA_VISIBLE_DEVICES" +
         (mask != nullptr ? "=" + std::string(mask) : " is not set") + "): " + cause;
}

std::optional<GpuListing> list_gpus() {
  constexpr double kPatience_s = 15;  // without persistence mode, the driver first initialises every GPU
  const auto answer = command_output({"nvidia-smi", "-L"}, kPatience_s);
  if (!answer) return std::nullopt;
  GpuListing listing{.failed = answer->exit_code != 0};
  std::istringstream lines(answer->text);
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with("GPU ") || line.starts_with("  MIG ")) ++listing.count;
    if (line.starts_with("GPU ")) ++listing.physical;
    listing.failed |= line.starts_with("Unable to determine");
  }
  return listing;
}

int visible_gpus() {
  if (gpus_are_hidden()) return 0;
  const int present = list_gpus().value_or(GpuListing{}).physical;
  const char* const mask = std::getenv("CUDA_VISIBLE_DEVICES");
  if (mask == nullptr) return present;
  int count = 0;
  std::istringstream entries(mask);
  for (std::string entry; count < present && std::getline(entries, entry, ','); ++count) {
    int index = -1;
    std::istringstream(entry) >> index;
    const bool is_index = entry.find_first_not_of("0123456789 ") == std::string::npos && index >= 0;
    // CUDA ignores the list from its first invalid entry on.
    if (is_index ? index >= present : !entry.starts_with("GPU-") && !entry.starts_with("MIG-")) break;
  }
  return count;
}

bool has_available_gpu() {
  if (gpus_are_hidden()) return false;
  if (allocated_gpus() > 0) return true;
  // Not every site hides the GPUs of other jobs.
  if (std::getenv("SLURM_JOB_ID") != nullptr && std::getenv("CUDA_VISIBLE_DEVICES") == nullptr) return false;
  return list_gpus().value_or(GpuListing{}).count > 0;
}

}  // namespace lockstep
