// Finds the nodes that cannot run a task that sees the working directory. Slurm itself needs minutes to
// notice a dead node.
#pragma once

#include <map>
#include <string>

#include "launch/relaunch/nodes.h"
#include "slurm/supervisor/batch_shell.h"

namespace lockstep::slurm {

/// Each probe returns the nodes that did not respond.
class NodeProber {
 public:
  NodeProber(BatchShell& shell, int probe_s) : shell_(shell), short_s_(probe_s), long_s_(5 * probe_s) {}

  [[nodiscard]] launch::Nodes short_probe(const launch::Nodes& nodes) { return probe(nodes, short_s_); }
  /// Probes nodes that missed a short probe, with a longer timeout. If one of them responds, later short
  /// probes wait longer.
  [[nodiscard]] launch::Nodes long_probe(const launch::Nodes& nodes);
  /// Returns the nodes that miss both the short and the long probe. Returns none if no node responds, because
  /// the cause is then a busy controller.
  [[nodiscard]] launch::Nodes find_lost(const launch::Nodes& nodes);

  [[nodiscard]] int short_s() const noexcept { return short_s_; }
  [[nodiscard]] const std::map<std::string, std::string>& node_of_host() const { return node_of_host_; }

 private:
  launch::Nodes probe(launch::Nodes silent, int timeout_s);

  BatchShell& shell_;
  int short_s_;
  int long_s_;
  std::map<std::string, std::string> node_of_host_;
};

}  // namespace lockstep::slurm
