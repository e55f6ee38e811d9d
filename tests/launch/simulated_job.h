// Drives a JobMachine on a cluster that exists only in memory.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "launch/relaunch/job_machine.h"

namespace lockstep::launch {

/// Node nK has the host name nK.example.
struct SimulatedJob {
  using Launch = std::function<LaunchResult(SimulatedJob&)>;

  SimulatedJob(JobPolicy job_policy, int nodes) : policy(std::move(job_policy)) {
    for (int node = 1; node <= nodes; ++node) allocated.push_back("n" + std::to_string(node));
  }

  /// One start of the job, in which `launch` plays the ranks. Returns the final action, or the latest one if
  /// the machine does not end.
  Action start(const Launch& launch) {
    constexpr int kEndless = 10'000;
    JobMachine machine(policy, allocated, count);
    Event event{.run = run, .stop_requested = stop_requested};
    for (int step = 0; step < kEndless; ++step) {
      actions.push_back(machine.next(event));
      count = machine.count();
      const Action& action = actions.back();
      for (const std::string& line : action.log) log += line + "\n";
      if (action.kind == Action::Kind::requeue || action.kind == Action::Kind::exit) break;
      event = perform(action, launch);
    }
    return actions.back();
  }

  /// Launch i is `launches[i]`, and the next one completes the run.
  Action start(const std::vector<Launch>& launches) {
    std::size_t next = 0;
    return start([&](SimulatedJob& job) {
      return next < launches.size() ? launches[next++](job) : LaunchResult{.status = "done"};
    });
  }

  /// The nodes of each action of that kind: "n1,n2 n1,n3".
  [[nodiscard]] std::string nodes_of(Action::Kind kind) const {
    std::string text;
    for (const Action& action : actions)
      if (action.kind == kind) text += (text.empty() ? "" : " ") + comma_separated(action.nodes);
    return text;
  }

  JobPolicy policy;
  Nodes allocated;
  Nodes dead;
  Nodes slow;  ///< these answer only a long probe
  RunState run;
  bool stop_requested = false;
  LaunchCount count;
  std::vector<Action> actions;
  std::string log;

 private:
  Event perform(const Action& action, const Launch& launch) {
    Event event;
    if (action.kind == Action::Kind::check || action.kind == Action::Kind::train)
      event.launch = launch(*this);
    else
      event.nodes = action.kind == Action::Kind::list_nodes ? allocated : silent(action);
    event.run = run;
    event.stop_requested = stop_requested;
    event.node_of_host = node_of_host_;
    return event;
  }

  Nodes silent(const Action& probe) {
    Nodes responding = without(probe.nodes, dead);
    if (probe.kind == Action::Kind::probe) responding = without(responding, slow);
    for (const std::string& node : responding) node_of_host_[node + ".example"] = node;
    if (probe.kind == Action::Kind::find_lost && responding.empty()) return {};
    return without(probe.nodes, responding);
  }

  std::map<std::string, std::string> node_of_host_;
};

}  // namespace lockstep::launch
