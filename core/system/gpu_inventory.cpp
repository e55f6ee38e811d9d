#include "core/system/gpu_inventory.h"

#include <algorithm>
#include <charconv>
#include <cstdlib>
#include <sstream>
#include <string>
#include <string_view>

#include "core/system/command_output.h"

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
