#include "slurm/supervisor/node_prober.h"

#include <sstream>

namespace lockstep::slurm {

launch::Nodes NodeProber::long_probe(const launch::Nodes& nodes) {
  const launch::Nodes silent = probe(nodes, long_s_);
  if (silent.size() < nodes.size()) short_s_ = std::min(2 * short_s_, long_s_);
  return silent;
}

launch::Nodes NodeProber::find_lost(const launch::Nodes& nodes) {
  const launch::Nodes silent = short_probe(nodes);
  // If no node responds, the cause is a busy controller rather than the nodes.
  return silent.size() < nodes.size() ? long_probe(silent) : launch::Nodes();
}

/// Returns the nodes in `silent` that do not respond within `timeout_s`. A dead node can block a whole job
/// step, so each round divides the remaining nodes among several steps.
launch::Nodes NodeProber::probe(launch::Nodes silent, int timeout_s) {
  constexpr std::ptrdiff_t kStepsPerRound = 16;
  while (!silent.empty()) {
    const std::ptrdiff_t per_step = (std::ssize(silent) + kStepsPerRound - 1) / kStepsPerRound;
    std::vector<std::string> arguments{std::to_string(timeout_s)};
    for (auto first = silent.begin(); first != silent.end();) {
      const auto last = first + std::min(per_step, silent.end() - first);
      arguments.push_back(std::to_string(last - first) + ":" + launch::comma_separated({first, last}));
      first = last;
    }
    launch::Nodes responded;
    for (const std::string& line : shell_.call("probe", arguments).lines) {
      std::string node, host;
      if (!(std::istringstream(line) >> node >> host) || !launch::has_node(silent, node)) continue;
      responded.push_back(node);
      node_of_host_[host] = node;
    }
    silent = launch::without(silent, responded);
    if (per_step == 1 || responded.empty()) break;
  }
  return silent;
}

}  // namespace lockstep::slurm
