// A failed all-reduce never reaches the update, and collect() returns exactly the steps that were applied.
#include <gtest/gtest.h>

#include <atomic>

#include "core/cuda/cuda.h"
#include "core/vector/vector.h"
#include "tests/trainer/cuda/gpu_steps.h"

namespace lockstep::trainer::failed_step_test {
namespace {

enum class Injected { abort, remote_abort };

/// Rank 0 of two identical ranks. From all-reduce number `first_bad` on, counted as the GPU runs them, the
/// other rank's data is missing.
class FaultyTransport final : public comm::Transport {
 public:
  FaultyTransport(Injected fault, int first_bad, bool on_device)
      : fault_(fault), first_bad_(first_bad), on_device_(on_device) {}

  [[nodiscard]] int rank() const noexcept override { return 0; }
  [[nodiscard]] int size() const noexcept override { return 2; }
  [[nodiscard]] bool capturable() const noexcept override { return on_device_; }
  [[nodiscard]] comm::Traffic traffic() const noexcept override { return {}; }
  [[nodiscard]] std::unique_ptr<Transport> duplicate() override { return nullptr; }
  void transfer(std::span<const comm::Send>, std::span<const comm::Recv>, const comm::Operation&,
                Stream&) override {
    FAIL();
  }

  bool library_sum(FlatSpan data, const comm::Operation&, Stream& stream) override {
    stream_ = &stream;
    const FlatSpan staged = staging_.view(data.dtype, data.count),
                   received = received_.view(data.dtype, data.count);
    copy(data, staged, stream);
    // Unlike Stream::host(), this can be captured in a graph.
    lockstep::cuda::check(cudaLaunchHostFunc(lockstep::cuda::native(stream), inject, this), "inject");
    copy(staged, received, stream);
    vector::add(received, data, stream);
    return true;
  }

  int sums = 0;

 private:
  static void inject(void* transport) {
    auto& self = *static_cast<FaultyTransport*>(transport);
    if (self.sums++ < self.first_bad_) return;
    std::fill_n(static_cast<char*>(self.staging_.data()), kBytes, 0);
    if (self.fault_ == Injected::abort) self.stream_.load()->fail(Error(Fault::communication, "injected"));
  }

  static constexpr std::size_t kBytes = 1 << 16;
  Injected fault_;
  int first_bad_;
  bool on_device_;
  std::atomic<Stream*> stream_ = nullptr;
  Memory staging_ = lockstep::cuda::allocate_pinned(kBytes), received_ = allocate(kGpu, kBytes);
};

class FailedStep : public ::testing::Test {
 protected:
  static constexpr int kGood = 3, kNever = 1000;
  void SetUp() override { LOCKSTEP_NEEDS_VISIBLE_GPU(); }

  GpuSteps run(const Config& config, int steps, Injected fault, int first_bad, bool on_device) {
    auto transport = std::make_unique<FaultyTransport>(fault, first_bad, on_device);
    const int& sums = transport->sums;
    const auto ranks =
        comm::make_collectives(std::move(transport), comm::schedules().create("library", Options()));
    GpuSteps result = run_gpu_steps(config, *ranks, steps);
    sums_ = sums;
    return result;
  }

  /// Injects the fault into each all-reduce of a step in turn.
  void expect_last_good_state(const Overrides& overrides, Injected fault, bool on_device = true) {
    const ScratchDirectory scratch;
    const Config config = gpu_steps_config(scratch, overrides);
    const GpuSteps good = run(config, kGood, fault, kNever, on_device);
    ASSERT_FALSE(good.error) << good.error->what();
    const int per_step = sums_ / kGood;
    ASSERT_GE(per_step, 3);
    for (int i = 0; i < per_step; ++i) {
      const GpuSteps failed = run(config, kGood + 3, fault, kGood * per_step + i, on_device);
      ASSERT_TRUE(failed.error) << i;
      EXPECT_EQ(failed.error->fault(), Fault::communication) << failed.error->what();
      EXPECT_EQ(failed.collected, kGood) << i;
      EXPECT_TRUE(failed.state == good.state) << i;
    }
  }

  int sums_ = 0;
};

TEST_F(FailedStep, an_abort_keeps_the_last_complete_step) {
  expect_last_good_state({"device.cuda.graph=off"}, Injected::abort);
  expect_last_good_state({"device.cuda.graph=on", "train.precision=f16", "train.loss_scale=8"},
                         Injected::abort);
  expect_last_good_state({"optimizer.name=lamb"}, Injected::abort, false);
}

TEST_F(FailedStep, an_abort_on_another_rank_keeps_the_last_complete_step) {
  expect_last_good_state({"device.cuda.graph=off"}, Injected::remote_abort);
  expect_last_good_state({"device.cuda.graph=on"}, Injected::remote_abort);
}

TEST_F(FailedStep, control_without_flag_or_vote_the_fault_changes_the_weights) {
  const ScratchDirectory scratch;
  const Config config = gpu_steps_config(scratch, {});
  const GpuSteps good = run(config, kGood, Injected::remote_abort, kNever, false);
  const GpuSteps wrong = run(config, kGood, Injected::remote_abort, sums_ - 1, false);
  EXPECT_EQ(wrong.collected, kGood);
  EXPECT_FALSE(wrong.state == good.state);
}

}  // namespace
}  // namespace lockstep::trainer::failed_step_test
