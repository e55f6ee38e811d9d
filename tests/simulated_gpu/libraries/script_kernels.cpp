// The kernels that Lockstep's Python package compiles with NVRTC. The emulated GPU runs the same source in
// place of NVRTC's machine code.
#include "tests/emulated_gpu/kernel.h"
// The line above defines CUDA's keywords for the next.
#include <string_view>

#include "comm/compress/cuda/script_kernels.cuh"
#include "kernels.h"

namespace simulated_gpu {
namespace {

namespace script = lockstep::comm::gpu::script;

/// Returns the size of all that a kernel reads and writes. It touches each byte once.
std::int64_t traffic_of(const script::Job& job) {
  const std::int64_t payloads = job.copies + (job.payload == nullptr ? 0 : 1);
  std::int64_t bytes = payloads * job.blocks * script::row_bytes(job.levels);
  if (job.bits != 0) {
    const std::int64_t squares = job.squares == nullptr ? 0 : 512;
    const std::int64_t encoded = job.payload == nullptr ? squares : 32 * job.bits + 2;
    bytes = job.blocks * (job.copies * (32 * job.received_bits + 2) + squares + encoded);
  }
  if (job.residual != nullptr) bytes += 2 * job.blocks * script::row_bytes(script::kInt8Levels);
  for (std::int64_t i = 0; i < job.piece_count; ++i)
    bytes += job.pieces[i].count * (job.element == script::Element::f32 ? 4 : 2);
  return bytes;
}

}  // namespace

void* script_kernel(std::string_view name) {
  if (name == "lockstep_encode_normalised")
    return reinterpret_cast<void*>(&script::lockstep_encode_normalised);
  if (name == "lockstep_decode_normalised")
    return reinterpret_cast<void*>(&script::lockstep_decode_normalised);
  if (name == "lockstep_encode") return reinterpret_cast<void*>(&script::lockstep_encode);
  return name == "lockstep_decode" ? reinterpret_cast<void*>(&script::lockstep_decode) : nullptr;
}

void launch_script_kernel(void* kernel, dim3 grid, dim3 block, cudaStream_t stream, const void* argument) {
  script::Job job{};
  std::memcpy(&job, argument, sizeof job);
  ++counters.kernels;
  charge_traffic(stream, traffic_of(job));
  if (hardware.values == 0) return enqueue(stream, nullptr);
  emulated_gpu::Launch(grid, block, 0, stream).run(reinterpret_cast<void (*)(script::Job)>(kernel), job);
}

}  // namespace simulated_gpu
