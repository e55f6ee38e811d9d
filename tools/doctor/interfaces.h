// The network interfaces that MPI would take. Open MPI takes all that are up; one of containers or virtual
// machines has the same address on every node, and a message sent there never arrives.
#pragma once

#include <string>
#include <vector>

#include "tools/doctor/check.h"

namespace lockstep::doctor {

/// One that is up and has an IPv4 address.
struct Interface {
  std::string name;     ///< "eth0"
  std::string address;  ///< "10.77.0.1"
};
[[nodiscard]] std::vector<Interface> own_interfaces();

/// True for loopback, and for bridges and ends of containers and virtual machines.
[[nodiscard]] bool leads_nowhere(const std::string& interface);

/// What Open MPI was told: names and networks ("10.77.0.0/24") to take, or not to take.
struct InterfaceChoice {
  std::string include;
  std::string exclude = "127.0.0.1/8,sppp";  ///< Open MPI's own default
};
[[nodiscard]] InterfaceChoice own_choice(const Variables& variable = environment_variable);
/// Those of `all` that Open MPI takes then.
[[nodiscard]] std::vector<Interface> taken(const std::vector<Interface>& all, const InterfaceChoice& choice);

/// `interfaces` by node.
[[nodiscard]] Finding judge_interfaces(const std::vector<std::vector<Interface>>& interfaces,
                                       const InterfaceChoice& choice, const Places& places);

/// What to set where ranks of several nodes do not find each other.
[[nodiscard]] std::string interface_cure(const std::vector<Interface>& all, const InterfaceChoice& choice);

[[nodiscard]] Finding check_interfaces(Job& job);

}  // namespace lockstep::doctor
