// The codec of gathered weights, which the emulated GPU runs in place of NVRTC's machine code.
#include "tests/emulated_gpu/kernel.h"
// The line above defines CUDA's keywords for the next.
#include <array>
#include <span>
#include <string_view>
#include <utility>

#include "comm/copies/difference_kernels.cuh"
#include "kernels.h"
#include "tests/simulated_gpu/runtime/memory.h"

namespace simulated_gpu {
namespace {

namespace copies = lockstep::comm::copies;
using Kernel = void (*)(copies::Launch);

constexpr std::array<std::pair<std::string_view, Kernel>, 4> kKernels = {{
    {"lockstep_survey_part", copies::gpu::lockstep_survey_part},
    {"lockstep_encode_tiles", copies::gpu::lockstep_encode_tiles},
    {"lockstep_join_tiles", copies::gpu::lockstep_join_tiles},
    {"lockstep_decode_tiles", copies::gpu::lockstep_decode_tiles},
}};

/// Counts what the codec has read from and written to pinned memory as copies, and at most the whole part.
void count_pinned_bytes(const copies::Job& job, bool has_encoded) {
  if (job.part.size == 0) return;
  const std::int64_t spilled = std::max<std::int64_t>(job.header.length - job.part.capacity, 0);
  (has_encoded ? counters.bytes_to_host : counters.bytes_to_device) += spilled;
  counters.bytes_to_host += 8 * copies::tiles_in(job.part.size);  // the checksums
  if (job.copy == nullptr || type_of(job.copy) == cudaMemoryTypeDevice) return;
  counters.bytes_to_device += job.part.size;
  if (job.header.length > 0) counters.bytes_to_host += job.part.size;
}

}  // namespace

void* difference_kernel(std::string_view name) {
  const auto* const found = std::ranges::find(kKernels, name, [](const auto& each) { return each.first; });
  return found == kKernels.end() ? nullptr : reinterpret_cast<void*>(found->second);
}

bool is_difference_kernel(const void* kernel) {
  return std::ranges::any_of(
      kKernels, [&](const auto& each) { return reinterpret_cast<void*>(each.second) == kernel; });
}

void launch_difference_kernel(void* kernel, dim3 grid, dim3 block, cudaStream_t stream,
                              const void* argument) {
  copies::Launch launch{};
  std::memcpy(&launch, argument, sizeof launch);
  const auto own = reinterpret_cast<Kernel>(kernel);
  const bool joins = own == copies::gpu::lockstep_join_tiles,
             decodes = own == copies::gpu::lockstep_decode_tiles;
  const std::int64_t passes = joins || own == copies::gpu::lockstep_survey_part ? 1 : 3;  // at most
  ++counters.kernels;
  charge_traffic(stream, passes * launch.size * grid.y);
  if (hardware.values == 0) return enqueue(stream, nullptr);
  emulated_gpu::Launch(grid, block, 0, stream).run(own, launch);
  if (!joins && !decodes) return;
  enqueue(stream, [=] {
    for (const copies::Job& each : std::span(launch.jobs, grid.y)) count_pinned_bytes(each, joins);
  });
}

}  // namespace simulated_gpu
