#include "analysis/doctor/interfaces.h"

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <net/if.h>

#include <algorithm>
#include <charconv>
#include <cstddef>
#include <iterator>
#include <string_view>

#include "core/system/gpu_inventory.h"
#include "core/text.h"

namespace lockstep::doctor {
namespace {

constexpr const char* kInclude = "OMPI_MCA_btl_tcp_if_include";
constexpr const char* kExclude = "OMPI_MCA_btl_tcp_if_exclude";

/// The address as a number whose highest bits are the network's; 0 for what is none.
std::uint32_t number_of(const std::string& address) {
  in_addr number{};
  return inet_pton(AF_INET, address.c_str(), &number) == 1 ? ntohl(number.s_addr) : 0;
}

/// `entry`: a name or a network.
bool names(const std::string& entry, const Interface& interface) {
  const std::size_t slash = entry.find('/');
  if (slash == std::string::npos) return entry == interface.name;
  int bits = 32;
  std::from_chars(entry.data() + slash + 1, entry.data() + entry.size(), bits);
  const std::uint64_t kept = ~std::uint64_t{0} << (32 - std::clamp(bits, 0, 32));
  return ((number_of(entry.substr(0, slash)) ^ number_of(interface.address)) & kept & 0xffffffffU) == 0;
}

bool names_any(const std::string& list, const Interface& interface) {
  return std::ranges::any_of(list_items(list, ','),
                             [&](const std::string& entry) { return names(entry, interface); });
}

std::string interfaces_text(const std::vector<Interface>& interfaces) {
  return join_texts(interfaces, " ", [](const Interface& each) { return each.name + "=" + each.address; });
}

std::vector<Interface> read_interfaces(const std::string& text) {
  std::vector<Interface> all;
  for (const std::string& word : list_items(text, ' ')) {
    const std::size_t equals = word.find('=');
    all.push_back({word.substr(0, equals), word.substr(equals + 1)});
  }
  return all;
}

}  // namespace

std::vector<Interface> own_interfaces() {
  std::vector<Interface> all;
  ifaddrs* first = nullptr;
  if (getifaddrs(&first) != 0) return all;
  for (const ifaddrs* each = first; each != nullptr; each = each->ifa_next) {
    if (each->ifa_addr == nullptr || each->ifa_addr->sa_family != AF_INET || (each->ifa_flags & IFF_UP) == 0)
      continue;
    char address[INET_ADDRSTRLEN] = {};
    inet_ntop(AF_INET, &reinterpret_cast<const sockaddr_in*>(each->ifa_addr)->sin_addr, address,
              sizeof address);
    all.push_back({each->ifa_name, address});
  }
  freeifaddrs(first);
  return all;
}

bool is_host_local(const std::string& interface) {
  constexpr std::string_view kLocal[] = {"docker", "veth", "virbr", "br-",  "cni", "flannel",
                                         "podman", "lxc",  "lxd",   "vnet", "tap"};
  return interface == "lo" ||
         std::ranges::any_of(kLocal, [&](std::string_view start) { return interface.starts_with(start); });
}

InterfaceChoice own_choice(const Variables& variable) {
  InterfaceChoice choice;
  if (const char* include = variable(kInclude)) choice.include = include;
  if (const char* exclude = variable(kExclude)) choice.exclude = exclude;
  return choice;
}

std::vector<Interface> taken(const std::vector<Interface>& all, const InterfaceChoice& choice) {
  std::vector<Interface> some;
  std::ranges::copy_if(all, std::back_inserter(some), [&](const Interface& each) {
    return choice.include.empty() ? !names_any(choice.exclude, each) : names_any(choice.include, each);
  });
  return some;
}

std::string interface_hint(const std::vector<Interface>& all, const InterfaceChoice& choice) {
  const auto good =
      std::ranges::find_if(all, [](const Interface& each) { return !is_host_local(each.name); });
  const std::string name = good == all.end() ? "NAME" : good->name;
  std::string wrong;
  for (const Interface& each : taken(all, choice))
    if (is_host_local(each.name)) wrong += (wrong.empty() ? "" : ", ") + each.name;
  return (wrong.empty() ? "MPI may have selected the wrong interface"
                        : "MPI may select " + wrong + ", which cannot reach other nodes") +
         ": export " + kInclude + "=" + name + " NCCL_SOCKET_IFNAME=" + name;
}

Finding assess_interfaces(const std::vector<std::vector<Interface>>& interfaces,
                          const InterfaceChoice& choice, const Places& places) {
  if (places.nodes.nodes() == 1) return {.value = "one node: no network interface is used"};
  Finding found{.value = "", .limit = "no container, virtual machine or loopback interface"};
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const auto& all = interfaces[static_cast<std::size_t>(node)];
    const std::string told = places.host_of_node(node) + ": " + interfaces_text(taken(all, choice));
    found.details.push_back(told);
    if (found.value.empty()) found.value = "used by MPI over TCP on " + told;
    const bool wrong = std::ranges::any_of(taken(all, choice),
                                           [](const Interface& each) { return is_host_local(each.name); });
    if (!wrong || found.state != State::ok) continue;
    // Where messages pass all the same, MPI has a better network, or luck.
    found.state = State::note;
    found.value = "used by MPI over TCP on " + told;
    found.cure = interface_hint(all, choice);
  }
  return found;
}

Finding check_interfaces(Job& job) {
  const std::vector<std::string> told = job.control.gather(interfaces_text(own_interfaces()));
  std::vector<std::vector<Interface>> interfaces;
  for (int node = 0; node < job.places.nodes.nodes(); ++node)
    interfaces.push_back(
        read_interfaces(told[static_cast<std::size_t>(job.places.nodes.ranks_of(node).front())]));
  return assess_interfaces(interfaces, own_choice(), job.places);
}

Finding assess_nccl_network(const std::vector<NcclNode>& nodes, const Places& places) {
  Finding found{.value = "TCP sockets: no node with GPUs has InfiniBand, RoCE or Slingshot"};
  for (int node = 0; node < places.nodes.nodes() && found.state == State::ok; ++node) {
    const auto& [network, obstacle] = nodes[static_cast<std::size_t>(node)];
    if (!network) continue;
    const std::string has =
        places.host_of_node(node) + " has " + network->kind + " (" + network->device + ")";
    found = {.value = has + ", and nothing was found that keeps NCCL from using it",
             .limit = "NCCL can use the fastest network"};
    if (obstacle.empty()) continue;
    found.state = State::note;
    found.value = has + ", but NCCL will use TCP sockets, because " + obstacle;
    found.cure = nccl_network_hint(*network);
  }
  return found;
}

Finding check_nccl_network(Job& job) {
  if (job.places.nodes.nodes() == 1) return {.value = "one node: no network is used"};
  std::optional<FastNetwork> own;
  if (job.places.is_node_leader(job.world.rank())) own = find_fast_network();
  if (own && !has_available_gpu()) own.reset();
  const auto told =
      job.control.gather(own ? own->kind + '\n' + own->device + '\n' + nccl_obstacle(*own) + '\n' : "");
  std::vector<NcclNode> nodes;
  for (int node = 0; node < job.places.nodes.nodes(); ++node) {
    const auto words =
        list_items(told[static_cast<std::size_t>(job.places.nodes.ranks_of(node).front())], '\n');
    nodes.push_back(words.empty() ? NcclNode{} : NcclNode{FastNetwork{words[0], words[1]}, words[2]});
  }
  return assess_nccl_network(nodes, job.places);
}

}  // namespace lockstep::doctor
