// Checks the network interfaces that MPI would use. Open MPI uses all that are up; a container or virtual
// machine interface has the same address on every node, so messages sent to it never arrive.
// Also checks that NCCL can use a node's fast network.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "analysis/doctor/check.h"
#include "core/system/nccl_network.h"

namespace lockstep::doctor {

/// An interface that is up and has an IPv4 address.
struct Interface {
  std::string name;     ///< "eth0"
  std::string address;  ///< "10.77.0.1"
};
[[nodiscard]] std::vector<Interface> own_interfaces();

/// True for loopback, and for bridges and endpoints of containers and virtual machines.
[[nodiscard]] bool is_host_local(const std::string& interface);

/// Open MPI's include and exclude lists of interface names and subnets ("10.77.0.0/24").
struct InterfaceChoice {
  std::string include;
  std::string exclude = "127.0.0.1/8,sppp";  ///< Open MPI's own default
};
[[nodiscard]] InterfaceChoice own_choice(const Variables& variable = environment_variable);
/// The interfaces in `all` that Open MPI uses with these lists.
[[nodiscard]] std::vector<Interface> taken(const std::vector<Interface>& all, const InterfaceChoice& choice);

/// `interfaces` by node.
[[nodiscard]] Finding assess_interfaces(const std::vector<std::vector<Interface>>& interfaces,
                                        const InterfaceChoice& choice, const Places& places);

/// The hint for ranks on different nodes that cannot connect.
[[nodiscard]] std::string interface_hint(const std::vector<Interface>& all, const InterfaceChoice& choice);

[[nodiscard]] Finding check_interfaces(Job& job);

/// What a node with GPUs offers NCCL (core/system/nccl_network.h).
struct NcclNode {
  std::optional<FastNetwork> network = {};
  std::string obstacle = {};
};
/// Assesses whether NCCL can use the fast network. `nodes` has one entry per node.
[[nodiscard]] Finding assess_nccl_network(const std::vector<NcclNode>& nodes, const Places& places);
/// Checks NCCL's network without starting NCCL, because only PyTorch may have that library.
[[nodiscard]] Finding check_nccl_network(Job& job);

}  // namespace lockstep::doctor
