#include "slurm/supervisor/node_prober.h"

#include <sstream>

namespace lockstep::slurm {

Nodes NodeProber::long_probe(const Nodes& nodes) {
  const Nodes silent = probe(nodes, long_s_);
  if (silent.size() < nodes.size()) short_s_ = std::min(2 * short_s_, long_s_);
  return silent;
}

Nodes NodeProber::find_lost(const Nodes& nodes) {
  const Nodes silent = short_probe(nodes);
  return silent.size() < nodes.size() ? long_probe(silent) : Nodes();
}

/// A dead node can block a whole job step, so each round divides the silent nodes among several steps.
Nodes NodeProber::probe(Nodes silent, int timeout_s) {
  constexpr std::ptrdiff_t kStepsPerRound = 16;
  while (!silent.empty()) {
    const std::ptrdiff_t per_step = (std::ssize(silent) + kStepsPerRound - 1) / kStepsPerRound;
    std::vector<std::string> arguments{std::to_string(timeout_s)};
    for (auto first = silent.begin(); first != silent.end();) {
      const auto last = first + std::min(per_step, silent.end() - first);
      arguments.push_back(std::to_string(last - first) + ":" + comma_separated({first, last}));
      first = last;
    }
    Nodes responded;
    for (const std::string& line : shell_.call("probe", arguments).lines) {
      std::string node, host;
      if (!(std::istringstream(line) >> node >> host) || !has_node(silent, node)) continue;
      responded.push_back(node);
      node_of_host_[host] = node;
    }
    silent = without(silent, responded);
    if (per_step == 1 || responded.empty()) break;
  }
  return silent;
}

}  // namespace lockstep::slurm
