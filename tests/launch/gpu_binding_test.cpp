// The CPUs of each rank, on a mock of /sys. tests/torch/test_run_sites.py starts ranks with them.
#include "launch/ranks/gpu_binding.h"

#include <gtest/gtest.h>

#include <fstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::launch::gpu_binding_test {
namespace {

/// Cores `first` to `last`, with their second hardware threads.
Cpus cores(int first, int last) {
  Cpus cpus;
  for (int core = first; core <= last; ++core) cpus.insert({core, core + 32});
  return cpus;
}

/// Two sockets with two NUMA nodes each. A node has 8 cores, and 4 share an L3 cache.
class GpuBinding : public testing::Test {
 protected:
  GpuBinding() {
    const auto list = [](int first, int count) {
      const auto range = [&](int from) {
        return std::to_string(from) + "-" + std::to_string(from + count - 1);
      };
      return range(first / count * count) + "," + range(first / count * count + 32);
    };
    for (int node = 0; node < 4; ++node)
      write("devices/system/node/node" + std::to_string(node) + "/cpulist", list(8 * node, 8));
    for (int cpu = 0; cpu < 64; ++cpu) {
      const std::string own = "devices/system/cpu/cpu" + std::to_string(cpu);
      write(own + "/topology/physical_package_id", std::to_string(cpu % 32 / 16));
      write(own + "/topology/thread_siblings_list", list(cpu % 32, 1));
      for (const int index : {0, 1}) {
        const std::string cache = own + "/cache/index" + std::to_string(index);
        write(cache + "/level", index == 0 ? "1" : "3");
        write(cache + "/shared_cpu_list", list(cpu % 32, index == 0 ? 1 : 4));
      }
    }
  }

  /// One rank for each GPU, which are on these NUMA nodes.
  BindingSite site_with(const std::vector<int>& nodes) {
    BindingSite site{
        .local_ranks = static_cast<int>(nodes.size()), .pool = cores(0, 31), .root = root_.path()};
    for (const int node : nodes) {
      site.gpus.push_back("0000:0" + std::to_string(site.gpus.size()) + ":00.0");
      write("bus/pci/devices/" + site.gpus.back() + "/numa_node", std::to_string(node));
    }
    return site;
  }

 private:
  void write(const std::string& name, const std::string& line) {
    const std::filesystem::path path = root_.file("sys/" + name);
    std::filesystem::create_directories(path.parent_path());
    std::ofstream(path) << line << '\n';
  }

  ScratchDirectory root_;
};

using ByRank = std::vector<Cpus>;

ByRank bound(const std::string& mode, BindingSite site) {
  ByRank all;
  for (; site.local_rank < site.local_ranks; ++site.local_rank) all.push_back(cpus_near_gpu(mode, site));
  return all;
}

TEST_F(GpuBinding, the_modes_of_torchrun_have_its_meaning) {
  BindingSite site = site_with({1, 1, 1, 2});
  EXPECT_EQ(bound("node", site), (ByRank{cores(8, 15), cores(8, 15), cores(8, 15), cores(16, 23)}));
  EXPECT_EQ(bound("socket", site), (ByRank{cores(0, 15), cores(0, 15), cores(0, 15), cores(16, 31)}));
  EXPECT_EQ(bound("exclusive", site), (ByRank{cores(8, 10), cores(11, 13), cores(14, 15), cores(16, 23)}));
  EXPECT_EQ(bound("core-complex", site), (ByRank{cores(8, 11), cores(12, 15), cores(8, 11), cores(16, 19)}));
  site.pool = cores(10, 15);
  EXPECT_EQ(bound("core-complex", site), (ByRank{cores(12, 15), cores(10, 11), cores(12, 15), {}}));
  EXPECT_EQ(bound("node", site_with({-1})), ByRank{cores(0, 7)});
}

TEST_F(GpuBinding, the_default_takes_no_cpus_away) {
  BindingSite site = site_with({1, 1, 3, 3});
  EXPECT_EQ(bound("auto", site), (ByRank{cores(0, 15), cores(0, 15), cores(16, 31), cores(16, 31)}));
  site.local_ranks = 2;  // both on the first socket
  EXPECT_EQ(bound("auto", site), ByRank(2));
  site.local_ranks = 4;
  site.pool = cores(0, 19);
  EXPECT_EQ(bound("auto", site), ByRank(4));
  site.local_ranks = 2;  // the four cores of the second socket would be idle
  EXPECT_EQ(bound("auto", site), ByRank(2));
}

TEST_F(GpuBinding, tasks_that_srun_has_bound_to_the_far_socket_trade_their_cores) {
  BindingSite site = site_with({0, 1, 2, 3});
  site.masks = {cores(0, 7), cores(16, 23), cores(8, 15), cores(24, 31)};
  EXPECT_EQ(bound("auto", site), (ByRank{cores(0, 7), cores(8, 15), cores(16, 23), cores(24, 31)}));
  site.masks = {cores(8, 15), cores(0, 7), cores(24, 31), cores(16, 23)};  // perhaps the user's choice
  EXPECT_EQ(bound("auto", site), ByRank(4));
}

TEST(GpusInCudaOrder, follow_the_visible_devices_and_never_guess_the_fastest) {
  using Addresses = std::vector<std::string>;
  const std::string first = "00000000:3B:00.0, GPU-a1, NVIDIA A100\n";
  const std::string equal = first + "00000001:00:00.0, GPU-b2, NVIDIA A100\n";
  const std::string mixed = first + "00000001:00:00.0, GPU-b2, NVIDIA H100\n";
  const Addresses both{"0000:3b:00.0", "0001:00:00.0"};
  EXPECT_EQ(gpus_in_cuda_order(equal, nullptr, nullptr), both);
  EXPECT_EQ(gpus_in_cuda_order(equal, "1,7,0", nullptr), Addresses{both[1]});
  EXPECT_EQ(gpus_in_cuda_order(equal, "MIG-c3", nullptr), Addresses{});
  EXPECT_EQ(gpus_in_cuda_order(mixed, nullptr, nullptr), Addresses{});
  EXPECT_EQ(gpus_in_cuda_order(mixed, "0,1", "PCI_BUS_ID"), both);
  EXPECT_EQ(gpus_in_cuda_order(mixed, "GPU-a,GPU-b2", nullptr), both);
}

}  // namespace
}  // namespace lockstep::launch::gpu_binding_test
