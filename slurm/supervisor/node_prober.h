// Finds the nodes that cannot run a task that sees the working directory. Slurm itself needs minutes to
// notice a dead node.
#pragma once

#include <map>
#include <string>

#include "slurm/supervisor/batch_shell.h"
#include "slurm/supervisor/nodes.h"

namespace lockstep::slurm {

/// Each probe returns the nodes that did not respond.
class NodeProber {
 public:
  NodeProber(BatchShell& shell, int probe_s) : shell_(shell), short_s_(probe_s), long_s_(5 * probe_s) {}

  [[nodiscard]] Nodes short_probe(const Nodes& nodes) { return probe(nodes, short_s_); }
  /// For nodes that missed a short probe. If one responds, later short probes wait longer.
  [[nodiscard]] Nodes long_probe(const Nodes& nodes);
  /// The nodes that miss both. None if no node responds, because then the controller is busy.
  [[nodiscard]] Nodes find_lost(const Nodes& nodes);

  [[nodiscard]] int short_s() const noexcept { return short_s_; }
  [[nodiscard]] const std::map<std::string, std::string>& node_of_host() const { return node_of_host_; }

 private:
  Nodes probe(Nodes silent, int timeout_s);

  BatchShell& shell_;
  int short_s_;
  int long_s_;
  std::map<std::string, std::string> node_of_host_;
};

}  // namespace lockstep::slurm
