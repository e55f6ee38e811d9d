#include "comm/transport/unreachable_interfaces.h"

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <linux/ethtool.h>
#include <linux/sockios.h>
#include <net/if.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <regex>
#include <set>
#include <sstream>

#include "core/system/command_output.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/text.h"

namespace lockstep::comm {

namespace {

namespace fs = std::filesystem;

/// The local addresses of the TCP connections that `process` has to other hosts.
std::set<in_addr_t> connected_addresses(const fs::path& process) {
  std::set<std::string> descriptors;
  std::error_code unknown;
  for (fs::directory_iterator each(process / "fd", unknown), end; each != end; each.increment(unknown))
    descriptors.insert(fs::read_symlink(each->path(), unknown));
  std::set<in_addr_t> addresses;
  std::ifstream table("/proc/net/tcp");
  for (std::string line; std::getline(table, line);) {
    std::istringstream words(line);
    const std::vector<std::string> fields(std::istream_iterator<std::string>(words), {});
    // The columns of proc_net(5). The two ends are ADDRESS:PORT in hexadecimal.
    constexpr std::size_t kLocal = 1, kRemote = 2, kState = 3, kInode = 9;
    const bool is_established = fields.size() > kInode && fields[kState] == "01";
    if (!is_established || !descriptors.contains("socket:[" + fields[kInode] + "]")) continue;
    const unsigned long local = std::stoul(fields[kLocal], nullptr, 16);
    if (local != std::stoul(fields[kRemote], nullptr, 16)) addresses.insert(static_cast<in_addr_t>(local));
  }
  return addresses;
}

/// connected_addresses() of the nearest ancestor that has any: MPI's daemon, possibly above a wrapper.
std::set<in_addr_t> addresses_of_daemon() {
  for (std::string process = std::to_string(::getppid()); process != "0";) {
    if (auto addresses = connected_addresses("/proc/" + process); !addresses.empty()) return addresses;
    std::ifstream status("/proc/" + process + "/status");
    while (status >> process && process != "PPid:") continue;
    if (!(status >> process)) break;
  }
  return {};
}

/// Asks the driver, because /sys may show another network namespace.
bool is_virtual_interface(const std::string& name) {
  ethtool_drvinfo driver{};
  driver.cmd = ETHTOOL_GDRVINFO;
  ifreq request{};
  name.copy(request.ifr_name, IFNAMSIZ - 1);
  request.ifr_data = reinterpret_cast<char*>(&driver);
  const int handle = ::socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
  ::ioctl(handle, SIOCETHTOOL, &request);
  ::close(handle);
  return std::set<std::string>{"bridge", "openvswitch", "veth", "dummy", "tun", "vxlan"}.contains(
      driver.driver);
}

/// Returns the interfaces to exclude, as the header defines them, or none if the daemon's own is unknown.
std::set<std::string> unreachable_interfaces() {
  constexpr in_addr_t kLinkLocal = 0xa9fe;  // 169.254.0.0/16, as of a management controller
  const std::set<in_addr_t> proven = addresses_of_daemon();
  std::set<std::string> names, used;
  ifaddrs* first = nullptr;
  if (proven.empty() || ::getifaddrs(&first) != 0) return names;
  for (const ifaddrs* each = first; each != nullptr; each = each->ifa_next) {
    if (each->ifa_addr == nullptr || each->ifa_addr->sa_family != AF_INET) continue;
    if ((each->ifa_flags & (IFF_UP | IFF_LOOPBACK)) != IFF_UP) continue;
    const in_addr_t address = reinterpret_cast<const sockaddr_in*>(each->ifa_addr)->sin_addr.s_addr;
    if (proven.contains(address)) used.insert(each->ifa_name);
    if ((each->ifa_flags & IFF_RUNNING) == 0 || ntohl(address) >> 16 == kLinkLocal ||
        is_virtual_interface(each->ifa_name))
      names.insert(each->ifa_name);
  }
  ::freeifaddrs(first);
  std::erase_if(names, [&](const std::string& name) { return used.empty() || used.contains(name); });
  return names;
}

/// A selection may also be in one of Open MPI's files, and Open MPI rejects a second one.
bool has_interface_selection() {
  const auto parameters = command_output({"ompi_info", "--param", "btl", "tcp", "--parsable"}, 10);
  return parameters && std::regex_search(parameters->text, std::regex("_if_(in|ex)clude:source:(?!default)"));
}

}  // namespace

void exclude_unreachable_interfaces() {
  constexpr const char* kExcluded = "OMPI_MCA_btl_tcp_if_exclude";
  for (const char* selection : {"OMPI_MCA_btl_tcp_if_include", kExcluded})
    if (environment_variable(selection) != nullptr) return;
  if (environment_variable("OMPI_COMM_WORLD_SIZE") == nullptr || !has_several_hosts()) return;
  const std::string names = join_texts(unreachable_interfaces(), ",");
  if (names.empty() || has_interface_selection()) return;
  ::setenv(kExcluded, ("127.0.0.1/8,sppp," + names).c_str(), 1);  // the first two are Open MPI's default
  if (read_launch().rank == 0)
    std::fprintf(
        stderr,
        "lockstep: MPI does not use %s on %s; to select interfaces, set OMPI_MCA_btl_tcp_if_include\n",
        names.c_str(), this_host().c_str());
}

void exclude_network_on_one_host() {
  constexpr const char* kTransports = "OMPI_MCA_btl";
  if (environment_variable("OMPI_COMM_WORLD_SIZE") == nullptr || has_several_hosts()) return;
  const char* const selected = environment_variable(kTransports);
  // The variable replaces the exclusions of a site's file, which usually are the other four.
  const std::string excluded = selected == nullptr ? "^ofi,openib,uct,usnic" : selected;
  if (!excluded.starts_with('^')) return;
  // Shared memory is "vader" in Open MPI 4, and "sm" in 5. Without it, the ranks need TCP.
  const std::string names = "," + excluded.substr(1) + ",";
  if (names.contains(",vader,") || names.contains(",sm,")) return;
  ::setenv(kTransports, (excluded + ",tcp").c_str(), 1);
}

}  // namespace lockstep::comm
