// Which limit applies, and what counts as growth. tests/cluster/real_limits.py uses the kernel's own limits.
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <fstream>
#include <functional>

#include "core/device/memory_report.h"
#include "core/system/memory_gauge.h"
#include "job/usage/memory_text.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::memory_test {
namespace {

constexpr std::int64_t kMiB = 1 << 20, kLimit = 1000 * kMiB;

struct MemoryGaugeTest : testing::Test {
  void write(const std::string& name, const std::string& text) const {
    std::filesystem::create_directories(std::filesystem::path(root.path() + name).parent_path());
    std::ofstream(root.path() + name) << text << '\n';
  }
  void SetUp() override { write("/proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 90 kB\nShmem: 2 kB"); }
  ScratchDirectory root;
};

TEST_F(MemoryGaugeTest, cgroup_v2_counts_shared_and_kernel_memory_but_no_cache) {
  write("/proc/self/cgroup", "0::/job/step/task");
  write("/sys/fs/cgroup/job/step/task/memory.max", "max");
  write("/sys/fs/cgroup/job/step/memory.max", "9000");
  write("/sys/fs/cgroup/job/step/memory.stat", "active_anon 10");
  write("/sys/fs/cgroup/job/memory.max", "9000");
  write("/sys/fs/cgroup/job/memory.stat",
        "anon 700\nfile 7300\nkernel_stack 4\npagetables 20\nshmem 300\ninactive_anon 900\nactive_anon 100\n"
        "inactive_file 5000\nactive_file 2000\nslab_reclaimable 500\nslab_unreclaimable 8");
  const MemoryGauge gauge = tightest_gauge(root.path());
  EXPECT_EQ(gauge.limit, 9000);
  EXPECT_EQ(gauge.read().used, 1032) << "of the job, which has less headroom than its step";
  EXPECT_EQ(gauge.read().shared, 300);
}

TEST_F(MemoryGaugeTest, cgroup_v1_in_a_container_is_the_mount_point) {
  write("/proc/self/cgroup", "4:memory:/docker/abc\n0::/");
  write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9000");
  write("/sys/fs/cgroup/memory/memory.stat",
        "active_anon 1\ntotal_cache 7000\ntotal_shmem 5\ntotal_inactive_anon 30\ntotal_active_anon 10");
  EXPECT_EQ(tightest_gauge(root.path()).read().used, 40);
  write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "95000");
  const MemoryGauge machine = tightest_gauge(root.path());
  EXPECT_EQ(machine.kind, MemoryGauge::Kind::machine) << "others have left less than the limit";
  EXPECT_EQ(machine.read().used, 10 * 1024);
}

struct Alarm {
  double at_s = -1, used_mib = 0;
  MemoryGrowth growth = {};
};

/// The first growth in a run with one step per second, whose `owner` has `mib(seconds)`.
Alarm first_alarm(double seconds, const std::function<double(double)>& mib,
                  std::int64_t MemorySample::*owner = &MemorySample::ranks, double steps_until_s = 1e9) {
  GrowthDetector detector;
  for (int i = 0; i < 20'000; ++i) {
    MemorySample sample;
    sample.time_s = seconds * i / 20'000;
    sample.step = static_cast<std::int64_t>(std::min(sample.time_s, steps_until_s));
    sample.used = sample.*owner = static_cast<std::int64_t>(mib(sample.time_s) * kMiB);
    detector.add(sample);
    if (const auto growth = detector.growth(kLimit - sample.used))
      return {sample.time_s, mib(sample.time_s), *growth};
  }
  return {};
}

TEST(GrowthDetector, finds_a_leak_of_any_speed_under_larger_fluctuations) {
  for (const double seconds : {60.0, 3600.0, 7 * 86400.0}) {
    const double rate = 800 / seconds;
    const Alarm alarm =
        first_alarm(seconds, [&](double t) { return 200 + rate * t + 100 * (std::fmod(t, 0.37) > 0.2); });
    ASSERT_GT(alarm.at_s, 0) << seconds;
    EXPECT_LT(alarm.at_s, 0.6 * seconds);
    EXPECT_NEAR(alarm.growth.bytes_per_s / kMiB, rate, 0.05 * rate);
  }
}

TEST(GrowthDetector, finds_a_leak_that_begins_late_or_comes_once_per_epoch) {
  const Alarm late = first_alarm(
      5000, [](double t) { return 200 + 8 * std::max(0.0, t - 4900); }, &MemorySample::workers);
  EXPECT_GT(late.at_s, 4900);
  EXPECT_LT(late.used_mib, 750);
  EXPECT_EQ(late.growth.owner, MemoryOwner::workers);
  const Alarm stairs = first_alarm(
      1600, [](double t) { return 200 + 50 * std::floor(t / 100); }, &MemorySample::shared);
  EXPECT_GT(stairs.at_s, 0);
  EXPECT_LT(stairs.used_mib, 750);
  EXPECT_EQ(stairs.growth.owner, MemoryOwner::shared);
}

TEST(GrowthDetector, ignores_what_ordinary_runs_do) {
  EXPECT_LT(first_alarm(600, [](double t) { return t < 300 ? 200 : 900; }).at_s, 0) << "one allocation";
  EXPECT_LT(first_alarm(600, [](double t) { return 200 + std::min(t, 60.0); }).at_s, 0) << "a small cache";
  EXPECT_LT(first_alarm(600, [](double t) { return 500 + 450 * (std::fmod(t, 50) > 40); }).at_s, 0)
      << "peaks";
  const auto evaluation = [](double t) { return 200 + 10 * std::max(0.0, t - 530); };
  EXPECT_LT(first_alarm(600, evaluation, &MemorySample::ranks, 520).at_s, 0) << "no steps";
  EXPECT_GT(first_alarm(600, evaluation).at_s, 0);
}

TEST(GpuShortage, counts_the_blocks_of_lockstep_until_they_are_released) {
  const Device gpu{DeviceKind::cuda, 63};
  int released = 0;
  const auto block = [&](MemoryPurpose purpose, std::size_t mib) {
    return counted_for(purpose, Memory(&released, mib << 20, gpu, [&](void*) { ++released; }));
  };
  const Memory weights = block(MemoryPurpose::weights, 200), gradients = block(MemoryPurpose::gradients, 200);
  Memory moments = block(MemoryPurpose::optimizer, 400);
  const GpuShortage shortage{
      .total = kLimit, .free = 10 * kMiB, .requested = 20 * kMiB, .of_torch = {0, 0, 0, 90 * kMiB}};
  EXPECT_EQ(
      gpu_shortage_text(gpu, shortage),
      "of the GPU's 1000.0 MiB, weights take 200.0 MiB, gradients 200.0 MiB, optimizer state 400.0 MiB, "
      "activations and the rest 90.0 MiB, other processes and CUDA contexts 100.0 MiB; 10.0 MiB are free. "
      "The "
      "model's state needs the most, so a smaller batch helps little: set optimizer.shard=true and use more "
      "GPUs");
  moments = Memory();
  EXPECT_EQ(released, 1);
  EXPECT_NE(gpu_shortage_text(gpu, shortage).find("optimizer state 0 bytes"), std::string::npos);
}

TEST(KillText, names_the_victim_and_the_largest_process) {
  UsageRecord node;
  node.host = "n1";
  node.last = {0,          7,          "cgroup",
               kLimit,     990 * kMiB, 300 * kMiB,
               680 * kMiB, 0,          {{12, 1, true, 680 * kMiB}, {10, 1, false, 300 * kMiB}}};
  const auto has = [](const std::string& text, const char* part) {
    return text.find(part) != std::string::npos;
  };
  EXPECT_PRED2(has, kill_text(node, {.worker = 12}),
               "killed process, a loader worker of rank 1 (process 12), had 680.0 MiB");
  EXPECT_PRED2(has, kill_text(node, {.rank = 1}), "had 300.0 MiB. The largest process was a loader worker");
  node.last.limit *= 10;
  EXPECT_PRED2(has, kill_text(node, {.rank = 1}), "no sign that memory ran out");
}

}  // namespace
}  // namespace lockstep::trainer::memory_test
