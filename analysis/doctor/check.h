// `lockstep doctor` checks the environment of a job. Each check measures on every rank, gathers the results
// and evaluates them into one finding; the evaluation is a pure function, tested on measured values. To add a
// check, write a function in the file of its group and list it in registry.cpp.
#pragma once

#include <cstdint>
#include <cstring>
#include <exception>
#include <span>
#include <string>
#include <string_view>
#include <type_traits>
#include <vector>

#include "analysis/doctor/deadline.h"
#include "analysis/doctor/limits.h"
#include "comm/collectives.h"
#include "comm/topology.h"
#include "core/config/options.h"
#include "core/system/launcher.h"

namespace lockstep::doctor {

enum class State : std::uint8_t {
  ok,
  note,  ///< works, but not well
  bad,   ///< the job should not start here
};

struct Finding {
  State state = State::ok;
  std::string value;                      ///< what was found, with ranks and hosts
  std::string limit = {};                 ///< the requirement
  std::string cure = {};                  ///< the hint; empty if the check passed
  std::vector<std::string> avoid = {};    ///< nodes that other jobs should exclude too
  std::vector<std::string> details = {};  ///< individual measurements, for --json
};

/// The placement of ranks on nodes.
struct Places {
  comm::Topology nodes = 1;
  std::vector<std::string> hosts;  ///< by rank

  [[nodiscard]] int ranks() const { return nodes.ranks(); }
  [[nodiscard]] const std::string& host(int rank) const { return hosts[static_cast<std::size_t>(rank)]; }
  [[nodiscard]] const std::string& host_of_node(int node) const { return host(nodes.ranks_of(node).front()); }
  /// Whether `rank` is the first on its node, which reports for the node.
  [[nodiscard]] bool is_node_leader(int rank) const {
    return nodes.ranks_of(nodes.node_of(rank)).front() == rank;
  }
  /// "rank 3 on n2"
  [[nodiscard]] std::string name(int rank) const {
    return "rank " + std::to_string(rank) + " on " + host(rank);
  }
};

/// The signal mask and dispositions that this process inherited.
struct Signals {
  std::uint64_t blocked = 0;  ///< bit N - 1: signal N
  std::uint64_t ignored = 0;
};

/// The job being checked.
struct Job {
  comm::World& world;
  comm::Control& control;
  const Config& config;
  bool recipe = false;      ///< the user gave a config, so its data should exist
  bool for_script = false;  ///< PyTorch will use the GPUs, whether or not this build can
  Launch launch;
  Signals signals;
  std::string run_directory, scratch;
  Places places;
  double time_limit_s = kDoctorTimeLimit_s;
  bool files_differ = false;  ///< between the hosts, as check_data() has found
};

struct Check {
  std::string_view name;
  Finding (*run)(Job& job);  ///< collective
};
/// In execution order: cheap checks, and those that explain other failures, come first.
[[nodiscard]] std::span<const Check> checks();

/// Collective. All-gathers `mine`; the result is indexed by rank.
template <class Facts>
[[nodiscard]] std::vector<Facts> gather(comm::Control& control, const Facts& mine) {
  std::string bytes(sizeof(Facts), '\0');
  std::memcpy(bytes.data(), &mine, sizeof(Facts));
  std::vector<Facts> all;
  for (const std::string& each : control.gather(bytes)) {
    Facts facts;
    std::memcpy(&facts, each.data(), sizeof(Facts));
    all.push_back(facts);
  }
  return all;
}

/// One rank's measurement or error.
template <class Facts>
struct Answer {
  Facts facts = {};
  bool late = false;       ///< timed out
  std::string error = {};  ///< empty: `facts` is valid
};

/// Collective. Runs `work` locally on every rank (with `nodes`: on the first rank of each node) with a
/// timeout of kLocalTimeout_s, and returns the results by rank. `work` must own its data: it keeps running
/// after a timeout.
enum class CheckScope : std::uint8_t { ranks, nodes };
template <class Work>
[[nodiscard]] auto ask(Job& job, CheckScope whom, const Work& work) {
  using Facts = decltype(work());
  static_assert(std::is_trivially_copyable_v<Facts>);
  Answer<Facts> mine;
  try {
    if (whom == CheckScope::ranks || job.places.is_node_leader(job.world.rank()))
      mine.facts = run_with_timeout(kLocalTimeout_s, work);
  } catch (const std::exception& error) {
    mine.late = dynamic_cast<const TimeoutError*>(&error) != nullptr;
    mine.error = error.what();
  }
  const std::vector<Facts> facts = gather(job.control, mine.facts);
  const std::vector<bool> late = gather(job.control, mine.late);
  const std::vector<std::string> errors = job.control.gather(mine.error);
  std::vector<Answer<Facts>> answers;
  for (std::size_t rank = 0; rank < facts.size(); ++rank)
    answers.push_back({facts[rank], late[rank], errors[rank]});
  return answers;
}

}  // namespace lockstep::doctor
