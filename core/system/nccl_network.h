// Notices that NCCL sends over TCP sockets although the node has InfiniBand, RoCE or Slingshot. NCCL falls
// back to them without an error, and reports its choice only in its debug log. This needs no CUDA build.
//
// `root` is a prefix for the paths in /sys, /dev and /etc.
#pragma once

#include <optional>
#include <string>

namespace lockstep {

struct FastNetwork {
  std::string kind;    ///< "InfiniBand", "RoCE" or "Slingshot"
  std::string device;  ///< "mlx5_0"
};
/// An adapter of this node with an active port, if it has one.
[[nodiscard]] std::optional<FastNetwork> find_fast_network(const std::string& root = "");

/// A setting or a missing file that certainly keeps NCCL from using the network. Empty if none is found.
[[nodiscard]] std::string nccl_obstacle(const FastNetwork& network, const std::string& root = "");
/// The usual causes, as advice.
[[nodiscard]] std::string nccl_network_hint(const FastNetwork& network);

/// Create it before this process first calls NCCL. If the node has a fast network and the user has no
/// NCCL_DEBUG settings, it directs NCCL's log to memory. Otherwise it changes nothing.
class NcclNetworkWatch {
 public:
  explicit NcclNetworkWatch(std::string root = "");
  NcclNetworkWatch(const NcclNetworkWatch&) = delete;
  NcclNetworkWatch& operator=(const NcclNetworkWatch&) = delete;
  ~NcclNetworkWatch() { withdraw(); }

  /// Removes its variables from the environment, as before the user sets their own.
  void withdraw();
  /// Call it once NCCL has a communicator. Empty unless NCCL uses sockets in place of a fast network.
  [[nodiscard]] std::string warning() const;

 private:
  std::string root_;
  std::optional<FastNetwork> network_;
  std::string log_;  ///< a path; empty if NCCL's log is the user's
  bool has_variables_ = false;
};

}  // namespace lockstep
