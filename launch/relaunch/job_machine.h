// The decisions of a job: when to launch again, on which nodes, and when to requeue or give up.
//
// The machine does no I/O and knows no scheduler. Its driver performs each Action, and reports the result in
// the next Event. The ranks run on the *active* nodes, and the others are *spares*. A *retired* node is never
// used again. *Progress* is a number that grows with each new checkpoint.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "launch/relaunch/nodes.h"

namespace lockstep::launch {

/// A Slurm job gives up after this many consecutive launches without progress, counted across requeues. A
/// launch after which a node is retired does not count.
inline constexpr int kMaxLaunchesWithoutProgress = 3;

struct JobPolicy {
  std::vector<int> node_counts = {1};  ///< that the job can train on, descending
  bool check_first = false;            ///< check the nodes before training
  bool is_script = false;              ///< the ranks run a user's script, whose exit codes may mean anything
  std::string no_progress_hint = {};
  /// Set for -n, which cannot be requeued. As under torchrun, it limits all relaunches, with or without
  /// progress, and a script is relaunched after its own errors too.
  std::optional<int> max_restarts = {};
};

/// The state that survives a requeue.
struct LaunchCount {
  int launches = 0;           ///< consecutive ones that began with the same progress, including the latest
  std::int64_t progress = 0;  ///< with which the latest one began
  bool operator==(const LaunchCount&) const = default;
};

struct RunState {
  std::int64_t progress = 0;
  std::string latest = {};    ///< the newest checkpoint, for the log; empty if there is none
  std::string repeated = {};  ///< not empty: why the ranks found that a launch repeated the previous one
};

struct LaunchResult {
  int code = 0;
  std::string status = {};  ///< of outcome.json; empty if the ranks have not connected
  std::string failed_host = {};
  bool context_lost = false;     ///< a CUDA error has destroyed the context
  bool script_exit = false;      ///< the script called sys.exit() with an error
  bool needs_memory = false;     ///< it has stopped near the memory limit, or a worker was killed
  Nodes lost = {};               ///< that stopped responding before the ranks had connected
  std::optional<bool> fit = {};  ///< the verdict of a check, if it reached one
  Nodes unfit_hosts = {};        ///< that failed the check
};

/// The state of the run after an action, and the result of that action.
struct Event {
  RunState run = {};
  bool stop_requested = false;
  LaunchResult launch = {};                              ///< of `check` and `train`
  Nodes nodes = {};                                      ///< of `list_nodes`, `find_lost` and the probes
  std::map<std::string, std::string> node_of_host = {};  ///< for all nodes that have ever answered a probe
};

struct Action {
  enum class Kind : std::uint8_t {
    check,       ///< launch the health check on `nodes`
    train,       ///< launch the training on `nodes`
    list_nodes,  ///< report the nodes that the job still has
    probe,       ///< report those of `nodes` that do not respond soon
    long_probe,  ///< the same, with more patience
    find_lost,   ///< report those of `nodes` that miss both probes while another one responds
    requeue,     ///< final: continue later, but not on `nodes`
    exit,        ///< final: end with `code`
  };
  Kind kind = Kind::exit;
  Nodes nodes = {};
  int code = 0;
  std::vector<std::string> log = {};  ///< lines to print first
  Nodes gpu_faults = {};              ///< nodes to exclude from later jobs
};

/// One start of a job, from its first launch to its end or requeue.
class JobMachine {
 public:
  /// `earlier` is count() of the previous start, if the job was requeued.
  JobMachine(JobPolicy policy, Nodes allocated, LaunchCount earlier = {});

  /// The first event has only the state of the run. Must not be called after a final action.
  [[nodiscard]] Action next(Event event);

  /// The driver must store it before each action, because the job may be killed at any time.
  [[nodiscard]] const LaunchCount& count() const noexcept { return count_; }
  /// The number of relaunches so far.
  [[nodiscard]] int relaunches() const noexcept { return relaunches_; }
  /// The nodes that failed in the last launch, and have not responded since.
  [[nodiscard]] const Nodes& lost() const noexcept { return lost_; }

 private:
  /// A state is the function that handles the next event.
  using State = Action (JobMachine::*)();
  enum class Retry : std::uint8_t { never, if_node_lost, always };
  /// While fewer than `wanted` nodes are active, adds all that answer `probe`, except those in `skipped`.
  struct Search {
    std::size_t wanted;
    Action::Kind probe;
    Nodes skipped;
  };

  Action begin();
  Action launch();
  Action after_check();
  Action after_unexplained_check();
  Action after_training();
  Action after_launch();
  Action after_failure_probe();
  Action after_spare_search();
  Action replace_nodes();
  Action relaunch();
  Action requeue();

  Action search_nodes(std::size_t wanted, State then);
  Action continue_search();
  Action after_node_list();
  Action after_search_probe();

  Action ask(Action::Kind kind, Nodes nodes, State then);
  Retry retry_rule();
  /// Returns the exit code.
  std::optional<int> logs_reason_to_give_up();
  bool trim_to_node_count();
  void count_launch();
  void take_launch_result();
  void drop_silent(const Nodes& silent);
  void drop_dead(const Nodes& silent);
  [[nodiscard]] std::string node_of(const std::string& host) const;
  [[nodiscard]] bool has_progress() const { return event_.run.progress > count_.progress; }
  [[nodiscard]] bool has_retired_node() const { return retired_.size() > retired_before_launch_; }
  [[nodiscard]] bool is_stopping() const;

  JobPolicy policy_;
  State state_ = &JobMachine::begin;
  Event event_;
  std::vector<std::string> log_;  ///< for the next action
  Nodes gpu_faults_;              ///< likewise

  LaunchCount count_;
  int relaunches_ = 0;
  bool needs_check_;
  LaunchResult result_;  ///< of the last launch
  Retry retry_ = Retry::always;
  std::optional<std::int64_t> context_lost_at_;  ///< the progress at that time

  Nodes active_, lost_, retired_;
  Nodes dead_;           ///< missed a long probe at startup, or a short one after the ranks reported them
  Nodes flaky_;          ///< retired only until the job is requeued
  std::string suspect_;  ///< the node that the ranks reported last
  std::size_t retired_before_launch_ = 0;

  std::deque<Search> searches_;
  Nodes candidates_;  ///< that the first search is probing
  std::size_t active_before_search_ = 0;
  State after_search_ = nullptr;
};

}  // namespace lockstep::launch
