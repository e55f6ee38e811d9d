// Nodes that failed a health check. A broken node is usually idle, so the scheduler would assign it to every
// retry; later submissions exclude the nodes recorded here. The list is a per-user text file with lines of
// `HOST SECONDS_SINCE_1970 REASON`: ${XDG_STATE_HOME:-~/.local/state}/lockstep/bad-nodes
#pragma once

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::slurm {

struct BadNode {
  std::string host;
  std::int64_t since = 0;  ///< seconds since 1970
  std::string reason;      ///< one line
};

/// Appends to the list; safe to call from concurrent processes. Throws Fault::config if `host` is not a valid
/// node name or the file cannot be written.
void record_bad_node(const std::string& host, const std::string& reason);

/// The nodes recorded in the last 7 days, each once with its latest reason, sorted by name. Skips corrupt
/// lines; empty if the file does not exist.
[[nodiscard]] std::vector<BadNode> bad_nodes();

/// The path of the list. Throws Fault::config when neither XDG_STATE_HOME nor HOME is set.
[[nodiscard]] std::string bad_nodes_file();

}  // namespace lockstep::slurm
