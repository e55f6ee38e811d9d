// Counters of energy, on made folders like those of Linux.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "core/device/energy.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::energy_test {
namespace {

class Powercap : public testing::Test {
 protected:
  void zone(const std::string& place, const std::string& name, const std::string& microjoules) {
    const std::filesystem::path folder = std::filesystem::path(scratch_.path()) / place;
    std::filesystem::create_directories(folder);
    std::ofstream(folder / "name") << name << "\n";
    std::ofstream(folder / "max_energy_range_uj") << "1000000000\n";
    std::ofstream(folder / "energy_uj") << microjoules << "\n";
  }
  ScratchDirectory scratch_;
};

TEST_F(Powercap, packages_and_memory_count_once) {
  zone("intel-rapl:0", "package-0", "5000000");
  zone("intel-rapl:0:0", "core", "4000000");
  zone("intel-rapl:0:1", "dram", "1000000");
  zone("intel-rapl:1", "package-1", "0");
  zone("intel-rapl-mmio:0", "package-0", "5000000");
  ProcessorEnergy energy(scratch_.path());
  EXPECT_EQ(energy.read(), 0);
  zone("intel-rapl:0", "package-0", "9000000");
  zone("intel-rapl:0:0", "core", "8000000");
  zone("intel-rapl:0:1", "dram", "3000000");
  zone("intel-rapl:1", "package-1", "500000");
  zone("intel-rapl-mmio:0", "package-0", "9000000");
  EXPECT_DOUBLE_EQ(energy.read(), 6.5);
}

TEST_F(Powercap, counter_that_began_again_goes_on) {
  zone("intel-rapl:0", "package-0", "999000000");
  ProcessorEnergy energy(scratch_.path());
  zone("intel-rapl:0", "package-0", "1000000");
  EXPECT_DOUBLE_EQ(energy.read(), 2);
}

TEST_F(Powercap, nothing_to_read_is_unknown) {
  EXPECT_LT(ProcessorEnergy(scratch_.path()).read(), 0);
  EXPECT_LT(ProcessorEnergy(scratch_.path() + "/missing").read(), 0);
  zone("intel-rapl:0", "package-0", "no number");
  EXPECT_LT(ProcessorEnergy(scratch_.path()).read(), 0);
}

}  // namespace
}  // namespace lockstep::energy_test
