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
/// Returns an adapter of this node with an active port, if it has one.
[[nodiscard]] std::optional<FastNetwork> find_fast_network(const std::string& root = "");

/// Returns the setting or missing file that certainly keeps NCCL from using `network`, or an empty string if
/// none is found.
[[nodiscard]] std::string nccl_obstacle(const FastNetwork& network, const std::string& root = "");
/// Returns a hint with the usual reasons why NCCL does not use `network`.
[[nodiscard]] std::string nccl_network_hint(const FastNetwork& network);

/// Finds out which network NCCL chooses. Create it before this process first calls NCCL. If the node has a
/// fast network and the user has no NCCL_DEBUG settings, it redirects NCCL's log to a file in memory.
/// Otherwise it changes nothing.
class NcclNetworkWatch {
 public:
  explicit NcclNetworkWatch(std::string root = "");
  NcclNetworkWatch(const NcclNetworkWatch&) = delete;
  NcclNetworkWatch& operator=(const NcclNetworkWatch&) = delete;
  ~NcclNetworkWatch() { withdraw(); }

  /// Removes the NCCL_DEBUG variables that the constructor has set, so that the user can set their own.
  void withdraw();
  /// Returns a warning if NCCL uses sockets instead of a fast network, and otherwise an empty string. Call it
  /// after NCCL has created a communicator.
  [[nodiscard]] std::string warning() const;

 private:
  std::string root_;
  std::optional<FastNetwork> network_;
  std::string log_;  ///< a path; empty if NCCL's log is the user's
  bool has_variables_ = false;
};

}  // namespace lockstep
