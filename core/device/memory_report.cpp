#include "core/device/memory_report.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <atomic>
#include <memory>
#include <numeric>
#include <utility>

namespace lockstep {

namespace {

constexpr std::size_t kMostCountedGpus = 64;
std::atomic<std::int64_t> gpu_bytes[kMostCountedGpus][std::tuple_size_v<BytesByPurpose>];
thread_local MemoryPurpose current_purpose = MemoryPurpose::rest;

std::atomic<std::int64_t>& gpu_counter(Device device, std::size_t purpose) {
  return gpu_bytes[static_cast<std::size_t>(device.index) % kMostCountedGpus][purpose];
}

class PurposeScope {
 public:
  explicit PurposeScope(MemoryPurpose purpose) { current_purpose = purpose; }
  ~PurposeScope() { current_purpose = MemoryPurpose::rest; }
  PurposeScope(const PurposeScope&) = delete;
  PurposeScope& operator=(const PurposeScope&) = delete;
};

std::string gpu_size(std::int64_t bytes) {
  return bytes_text(static_cast<std::size_t>(std::max<std::int64_t>(bytes, 0)));
}

/// Returns advice for an out-of-memory error on a GPU. `needed` includes the allocation that failed.
std::string gpu_remedy(const GpuShortage& gpu, const BytesByPurpose& needed, std::int64_t others) {
  const auto [weights, gradients, optimizer, rest] = needed;
  // A CUDA context takes up to about a tenth of a small GPU.
  if (others > gpu.total / 5 && others + gpu.free > gpu.requested)
    return "Other processes hold much of this GPU: find them with nvidia-smi, and check that each rank uses "
           "its own GPU";
  if (gpu.leaked > gpu.total / 10)
    return "The memory in use between steps has grown by at least " + gpu_size(gpu.leaked) +
           ": look for tensors that are kept across steps, such as losses stored without .item()";
  if (gpu.unusable > std::max(gpu.requested, gpu.total / 10))
    return gpu_size(gpu.unusable) +
           " of the rest are free but fragmented: set PYTORCH_CUDA_ALLOC_CONF=expandable_segments:True";
  if (rest > weights + gradients + optimizer)
    return gpu.is_script ? "Activations need the most: lower the batch size and accumulate gradients, or use "
                           "activation checkpointing or mixed precision"
                         : "Activations need the most: lower batch.microbatch, or set model.recompute=blocks";
  const std::string state = "The model's state needs the most, so a smaller batch helps little: ";
  if (gpu.is_script) return state + "shard the model over more GPUs with FSDP2";
  return state +
         (optimizer > 0 ? "set optimizer.shard=true and use more GPUs" : "use a GPU with more memory");
}

}  // namespace

Memory allocate_for(MemoryPurpose purpose, Device device, std::size_t bytes) {
  const PurposeScope scope(purpose);
  return allocate(device, bytes);
}

FlatArray make_array_for(MemoryPurpose purpose, Device device, Dtype dtype, std::int64_t count) {
  const PurposeScope scope(purpose);
  return make_array(device, dtype, count);
}

Memory counted(Memory block) {
  if (block.device().kind == DeviceKind::cpu) return block;
  std::atomic<std::int64_t>& counter = gpu_counter(block.device(), static_cast<std::size_t>(current_purpose));
  const auto owner = std::make_shared<Memory>(std::move(block));
  counter += static_cast<std::int64_t>(owner->bytes());
  return {owner->data(), owner->bytes(), owner->device(), [owner, &counter](void* /*data*/) {
            counter -= static_cast<std::int64_t>(owner->bytes());
            *owner = Memory();
          }};
}

Memory counted_for(MemoryPurpose purpose, Memory block) {
  const PurposeScope scope(purpose);
  return counted(std::move(block));
}

std::string gpu_shortage_text(Device device, const GpuShortage& shortage) {
  BytesByPurpose own = shortage.of_torch;
  for (std::size_t purpose = 0; purpose < own.size(); ++purpose) own[purpose] += gpu_counter(device, purpose);
  const std::int64_t others = shortage.total - shortage.free - std::reduce(own.begin(), own.end());
  BytesByPurpose needed = own;
  const MemoryPurpose purpose = shortage.in_optimizer ? MemoryPurpose::optimizer : current_purpose;
  needed[static_cast<std::size_t>(purpose)] += shortage.requested;
  return fmt::format(
      "of the GPU's {}, weights take {}, gradients {}, optimizer state {}, activations and the rest {}, "
      "other "
      "processes and CUDA contexts {}; {} are free. {}",
      gpu_size(shortage.total), gpu_size(own[0]), gpu_size(own[1]), gpu_size(own[2]), gpu_size(own[3]),
      gpu_size(others), gpu_size(shortage.free), gpu_remedy(shortage, needed, others));
}

}  // namespace lockstep
