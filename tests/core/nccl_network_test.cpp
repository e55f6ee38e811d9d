// NCCL's choice of a network, on a mock of /sys. The log lines have the formats of NCCL's debug.cc, init.cc,
// transport/net_socket.cc and transport/net_ib/init.cc.
#include "core/system/nccl_network.h"

#include <gtest/gtest.h>

#include <fstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::nccl_network_test {
namespace {

constexpr const char* kSocketLog =
    "n1:71:71 [0] NCCL INFO NET/IB : No device found.\n"
    "n1:71:71 [0] NCCL INFO NET/Socket : Using [0]ib0:10.1.0.1<0>\n"
    "n1:71:71 [0] NCCL INFO Using network Socket\n";
constexpr const char* kVerbsLog =
    "n1:71:71 [0] NCCL INFO NET/IB : Using [0]mlx5_1:1/IB [RO]; OOB ib0:10.1.0.1<0>\n"
    "n1:71:71 [0] NCCL INFO Using network IB\n";

class NcclNetwork : public testing::Test {
 protected:
  NcclNetwork() {
    ::setenv("NCCL_CONF_FILE", root.file("user.conf").c_str(), 1);
    ::unsetenv("NCCL_DEBUG");
  }
  ~NcclNetwork() override {
    for (const char* name : {"NCCL_CONF_FILE", "NCCL_DEBUG"}) ::unsetenv(name);
  }

  void write(const std::string& name, const std::string& line) {
    std::filesystem::create_directories(std::filesystem::path(root.file(name)).parent_path());
    std::ofstream(root.file(name)) << line << '\n';
  }
  void add_port(const std::string& device, const std::string& state, const std::string& layer) {
    write("sys/class/infiniband/" + device + "/ports/1/state", state);
    write("sys/class/infiniband/" + device + "/ports/1/link_layer", layer);
  }
  std::string warning_after(const char* lines) {
    const NcclNetworkWatch watch(root.path());
    if (const char* const file = std::getenv("NCCL_DEBUG_FILE")) std::ofstream(file) << lines;
    return watch.warning();
  }

  ScratchDirectory root;
};

TEST_F(NcclNetwork, sockets_are_reported_only_if_a_faster_port_is_active) {
  add_port("mlx5_2", "1: DOWN", "InfiniBand");
  EXPECT_EQ(warning_after(kSocketLog), "");
  add_port("mlx5_0", "4: ACTIVE", "Ethernet");
  EXPECT_NE(warning_after(kSocketLog).find("RoCE (mlx5_0), because /dev/infiniband is missing"),
            std::string::npos);
  add_port("mlx5_1", "4: ACTIVE", "InfiniBand");
  write("etc/nccl.conf", "NCCL_IB_DISABLE=1");
  EXPECT_NE(warning_after(kSocketLog).find("InfiniBand (mlx5_1), because NCCL_IB_DISABLE=1"),
            std::string::npos);
  EXPECT_EQ(warning_after(kVerbsLog), "");
  EXPECT_EQ(warning_after(""), "");  // NCCL has not started
  EXPECT_EQ(std::getenv("NCCL_DEBUG"), nullptr);
}

TEST_F(NcclNetwork, slingshot_needs_a_plugin) {
  write("sys/class/cxi/cxi0/dev", "236:0");
  EXPECT_NE(warning_after(kSocketLog).find("aws-ofi-nccl"), std::string::npos);
  EXPECT_EQ(warning_after("n1:71:71 [0] NCCL INFO Using network AWS Libfabric\n"), "");
}

TEST_F(NcclNetwork, the_users_log_settings_stay_and_the_open_devices_decide) {
  add_port("mlx5_0", "4: ACTIVE", "InfiniBand");
  write("dev/infiniband/uverbs0", "");
  for (const char* file : {"user.conf", "etc/nccl.conf"}) {
    write(file, "NCCL_DEBUG=WARN");
    const NcclNetworkWatch watch(root.path());
    EXPECT_EQ(std::getenv("NCCL_DEBUG"), nullptr);
    write(file, "# NCCL_DEBUG=WARN");
  }
  ::setenv("NCCL_DEBUG", "WARN", 1);
  NcclNetworkWatch watch(root.path());
  EXPECT_EQ(std::getenv("NCCL_DEBUG_FILE"), nullptr);
  EXPECT_NE(watch.warning(), "");
  const std::ifstream opened(root.file("dev/infiniband/uverbs0"));
  EXPECT_EQ(watch.warning().empty(), nccl_obstacle({"InfiniBand", "mlx5_0"}, root.path()).empty());
  watch.withdraw();
  EXPECT_STREQ(std::getenv("NCCL_DEBUG"), "WARN");
}

}  // namespace
}  // namespace lockstep::nccl_network_test
