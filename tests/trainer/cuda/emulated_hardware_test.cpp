// Hardware that only the emulated GPU can provide on demand: a Turing GPU, and one that breaks.
#include <gtest/gtest.h>

#include "comm/worlds.h"
#include "core/cuda/cuda.h"
#include "tests/models/layer_norm_cases.h"
#include "tests/simulated_gpu/runtime/hardware.h"
#include "tests/support/refusal.h"
#include "tests/trainer/cuda/gpu_steps.h"

namespace lockstep::trainer::emulated_hardware_test {
namespace {

using simulated_gpu::hardware;
const simulated_gpu::Hardware kHealthy = hardware;
const simulated_gpu::Hardware kTuring{.capability = 75, .shared_bytes = 64 << 10, .order = kHealthy.order};

class EmulatedHardware : public ::testing::Test {
 protected:
  void TearDown() override { hardware = kHealthy; }
  static GpuSteps run(const Overrides& overrides, cudaError_t fault = cudaSuccess) {
    const ScratchDirectory scratch;
    const Config config = gpu_steps_config(scratch, overrides);
    const auto world = comm::make_self_world();
    return run_gpu_steps(config, *connect(config, *world, kGpu, make_schedule(config, kGpu, true)), 3,
                         [&](int step) {
                           if (step == 2) hardware.fault = fault;
                         });
  }
};

TEST_F(EmulatedHardware, layer_norm_fits_the_shared_memory_of_turing) {
  hardware = kTuring;
  for (const std::int64_t width : {256, 512, 768, 1024})
    models::testing::expect_agreement(models::testing::layer_norms(width, 3), {.backend = "cuda"}, 2e-5);
}

TEST_F(EmulatedHardware, turing_trains_in_f16_and_rejects_bf16_and_fp8) {
  hardware = kTuring;
  EXPECT_EQ(run({"train.precision=f16", "optimizer.name=muon", "model.mlp.hidden=[8, 8]"}).collected, 3);
  for (const char* precision : {"train.precision=bf16", "train.precision=fp8"})
    expect_error(Fault::device, {"compute capability"}, [&] { run({precision}); });
}

TEST_F(EmulatedHardware, an_ecc_error_in_a_step_is_a_node_fault_but_a_wrong_kernel_is_not) {
  for (const auto& [fault, code] : {std::pair{cudaErrorECCUncorrectable, 77},
                                    {cudaErrorIllegalAddress, 5},
                                    {static_cast<cudaError_t>(226), 4}}) {
    hardware = kHealthy;
    EXPECT_EQ(run({}, fault).error.value().exit_code(), code);
    EXPECT_EQ(lockstep::cuda::library_error({Fault::device, "cuBLAS failed"}).exit_code(), code);
  }
}

TEST_F(EmulatedHardware, only_errors_that_destroy_the_context_ask_for_a_relaunch) {
  const auto asks = [](const Error& error) {
    return std::string(error.what()).ends_with("(the CUDA context is lost)");
  };
  EXPECT_TRUE(asks(lockstep::cuda::error_of(cudaErrorLaunchFailure, "kernel")));
  EXPECT_FALSE(asks(lockstep::cuda::error_of(cudaErrorMemoryAllocation, "cudaMalloc")));
  EXPECT_FALSE(asks(lockstep::cuda::library_error({Fault::device, "cuBLAS failed"})));
  hardware.fault = cudaErrorIllegalAddress;
  EXPECT_TRUE(asks(lockstep::cuda::library_error({Fault::device, "cuBLAS failed"})));
}

}  // namespace
}  // namespace lockstep::trainer::emulated_hardware_test
