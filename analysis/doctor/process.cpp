#include "analysis/doctor/process.h"

#include <sched.h>
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <csignal>
#include <cstddef>
#include <string>

#include "comm/transport/library_choice.h"
#include "trainer/external/torch_model.h"
#include "trainer/setup/placement.h"

namespace lockstep::doctor {
namespace {

struct Named {
  int number;
  const char* name;
};
/// Those by which batch systems ask a job to end.
constexpr Named kWarnings[] = {{SIGTERM, "SIGTERM"}, {SIGUSR1, "SIGUSR1"}, {SIGUSR2, "SIGUSR2"}};

std::uint64_t bit(int signal) { return std::uint64_t{1} << (signal - 1); }

std::string names_of(std::uint64_t signals) {
  std::string names;
  for (const Named& each : kWarnings)
    if ((signals & bit(each.number)) != 0) names += (names.empty() ? "" : ", ") + std::string(each.name);
  return names;
}

comm::ProcessorSet both(const comm::ProcessorSet& a, const comm::ProcessorSet& b) {
  comm::ProcessorSet common{};
  for (std::size_t i = 0; i < a.size(); ++i) common[i] = a[i] & b[i];
  return common;
}
void add(const comm::ProcessorSet& more, comm::ProcessorSet& all) {
  for (std::size_t i = 0; i < all.size(); ++i) all[i] |= more[i];
}

/// All that the system lets a thread of this process run on, whatever its launcher chose.
comm::ProcessorSet usable_processors() {
  return run_with_timeout(kLocalTimeout_s, [] {
    cpu_set_t all;
    for (std::size_t i = 0; i < CPU_SETSIZE; ++i) CPU_SET(i, &all);
    static_cast<void>(sched_setaffinity(0, sizeof all, &all));  // of this thread alone
    return comm::own_processors();
  });
}

/// What a node's ranks have together.
struct NodeCores {
  comm::ProcessorSet used = {}, usable = {};
  int threads = 0;
  std::string starved, sharing;  ///< the first rank with fewer cores than threads, the first two that share
};

NodeCores cores_of(const std::vector<Answer<Cores>>& cores, const Places& places, int node) {
  NodeCores all;
  for (const int rank : places.nodes.ranks_of(node)) {
    const Cores& mine = cores[static_cast<std::size_t>(rank)].facts;
    if (all.starved.empty() && comm::count(mine.own) < mine.threads)
      all.starved = places.name(rank) + " may use " + std::to_string(comm::count(mine.own)) +
                    " core(s) for " + std::to_string(mine.threads) + " threads";
    if (all.sharing.empty() && comm::count(both(mine.own, all.used)) > 0)
      all.sharing = places.name(rank) + " shares cores with a lower rank";
    add(mine.own, all.used);
    add(mine.usable, all.usable);
    all.threads += mine.threads;
  }
  return all;
}

/// Too few cores for the helper threads only slow a GPU down, so this is a note.
Finding assess_helpers(Finding found, const std::vector<Answer<Cores>>& cores, const Places& places) {
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const int share = comm::count(cores_of(cores, places, node).used) / places.nodes.size_of(node);
    for (const int rank : places.nodes.ranks_of(node)) {
      const Cores& mine = cores[static_cast<std::size_t>(rank)].facts;
      const int available = std::min(share, comm::count(mine.own)), needed = mine.threads + mine.helpers;
      if (mine.helpers == 0) continue;
      found.limit =
          fmt::format("{} cores per GPU, for kernel launches, data loading and communication", needed);
      if (available >= needed) continue;
      found.state = State::note;
      found.value = fmt::format("{} has {} core(s) for {} threads", places.name(rank), available, needed);
      found.cure = fmt::format(
          "use srun --cpus-per-task={0}, or mpirun --map-by slot:PE={0} or --bind-to none", needed);
      return found;
    }
  }
  return found;
}

}  // namespace

Signals own_signals() {
  Signals own;
  sigset_t blocked;
  static_cast<void>(pthread_sigmask(SIG_BLOCK, nullptr, &blocked));
  for (const Named& each : kWarnings) {
    struct sigaction action = {};
    if (sigismember(&blocked, each.number) == 1) own.blocked |= bit(each.number);
    if (sigaction(each.number, nullptr, &action) == 0 && action.sa_handler == SIG_IGN)
      own.ignored |= bit(each.number);
  }
  return own;
}

Finding assess_ranks(const Launch& launch, const Places& places) {
  const int ranks = places.ranks();
  const std::string started = launch.launcher == Launcher::srun ? "srun" : "mpirun";
  Finding found{.value = std::to_string(ranks) + " rank(s) on " + std::to_string(places.nodes.nodes()) +
                         " node(s)"};
  if (launch.launcher == Launcher::none) return found;
  found.limit = std::to_string(std::max(launch.ranks, ranks)) + " started by " + started;
  if (launch.ranks <= ranks) return found;
  found.state = State::bad;
  found.value = "MPI sees " + std::to_string(ranks) + " rank(s)";
  found.cure = launch.launcher == Launcher::srun
                   ? "start the program with 'srun --mpi=pmix' or with 'mpirun'; for a single rank in a "
                     "Slurm job use 'srun -n 1'"
                   : "use the mpirun of the MPI library that `lockstep --version` prints";
  return found;
}

Finding assess_cores(const std::vector<Answer<Cores>>& cores, const Places& places) {
  Finding found{.limit = "one core per compute thread"};
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const NodeCores all = cores_of(cores, places, node);
    const int used = comm::count(all.used), usable = comm::count(all.usable);
    const std::string& host = places.host_of_node(node);
    const std::string summary = std::to_string(places.nodes.ranks_of(node).size()) + " rank(s) use " +
                                std::to_string(used) + " of " + std::to_string(usable) + " cores on " + host;
    if (found.value.empty()) found.value = summary;
    found.details.push_back(summary);
    const bool crowded = all.threads > used;
    const bool idle = used < usable;
    if ((all.starved.empty() && !crowded) || found.state == State::bad) continue;
    // Where every core is in use already, ranks are merely many; else the launcher bound them wrongly.
    found.state = idle ? State::bad : State::note;
    found.value = (all.starved.empty() ? all.sharing : all.starved) + "; " + summary;
    found.cure = idle ? "use mpirun --map-by slot:PE=CORES or --bind-to none, or srun --cpus-per-task=CORES "
                        "--cpu-bind=cores"
                      : "start fewer ranks, or lower device.cpu.threads";
  }
  return found.state == State::ok ? assess_helpers(found, cores, places) : found;
}

int gpu_helper_threads(const Config& config, int ranks) {
  const std::int64_t workers = trainer::workload_of(config)->needs().loader_processes;
  return static_cast<int>(std::max(workers, config.section("data").integer("threads"))) + (ranks > 1 ? 1 : 0);
}

Finding assess_signals(const std::vector<Answer<Signals>>& signals, const Places& places) {
  Finding found{.value = "SIGTERM, SIGUSR1 and SIGUSR2 reach every rank", .limit = "unblocked signals"};
  for (int rank = 0; rank < places.ranks(); ++rank) {
    const Signals& own = signals[static_cast<std::size_t>(rank)].facts;
    // Training unblocks and handles them; a shell between it and the launcher does not.
    if ((own.blocked | own.ignored) != 0 && found.state == State::ok) {
      found.state = State::note;
      found.value =
          places.name(rank) + " was started with " +
          (own.blocked != 0 ? names_of(own.blocked) + " blocked" : names_of(own.ignored) + " ignored");
      found.cure =
          "training still handles these signals; if the job script should receive them too, remove `trap '' "
          "...`, `env --block-signal` or nohup from it";
    }
  }
  return found;
}

Finding check_ranks(Job& job) { return assess_ranks(job.launch, job.places); }

Finding check_mpi_library(Job& job) {
  Finding found{.value = comm::describe_mpi_library()};
  const auto choice = comm::library_choice();
  if (!choice || !choice->is_fallback || job.places.nodes.nodes() == 1) return found;
  found.state = State::note;
  found.limit = "the site's library on several nodes";
  found.cure = comm::kFallbackHint;
  return found;
}

Finding check_cores(Job& job) {
  const bool gpu = trainer::wants_gpu(job.config);
  const int helpers = gpu ? gpu_helper_threads(job.config, job.world.size()) : 0;
  const int threads = gpu ? 1 : static_cast<int>(trainer::device_settings(job.config, {}).integer("threads"));
  const comm::ProcessorSet own = comm::own_processors();
  const auto cores = ask(job, CheckScope::ranks, [=] {
    return Cores{.own = own, .usable = usable_processors(), .threads = threads, .helpers = helpers};
  });
  return assess_cores(cores, job.places);
}

Finding check_signals(Job& job) {
  return assess_signals(ask(job, CheckScope::ranks, [own = job.signals] { return own; }), job.places);
}

}  // namespace lockstep::doctor
