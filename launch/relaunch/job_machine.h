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
  std::vector<int> node_counts = {1};  ///< the numbers of nodes that the job can train on, descending
  bool check_first = false;            ///< check the nodes before training
  bool is_script = false;              ///< the ranks run a user's script, whose exit codes may mean anything
  std::string no_progress_hint = {};
  /// The value of --max-restarts under -n, where nothing can be requeued. As under torchrun, it limits all
  /// relaunches, with or without progress, and a script is relaunched after its own errors too.
  std::optional<int> max_restarts = {};
};

/// The state that survives a requeue.
struct LaunchCount {
  int launches = 0;  ///< consecutive launches that began with the same progress, including the latest
  std::int64_t progress = 0;  ///< the progress with which the latest launch began
  bool operator==(const LaunchCount&) const = default;
};

struct RunState {
  std::int64_t progress = 0;
  std::string latest = {};    ///< the newest checkpoint, for the log; empty if there is none
  std::string repeated = {};  ///< if not empty, the ranks' evidence that a launch repeated the previous one
};

struct LaunchResult {
  int code = 0;
  std::string status = {};  ///< the status in outcome.json; empty if the ranks have not connected
  std::string failed_host = {};
  bool context_lost = false;     ///< a CUDA error has destroyed the context
  bool script_exit = false;      ///< the script called sys.exit() with an error
  bool needs_memory = false;     ///< the ranks stopped near the memory limit, or a worker was killed
  Nodes lost = {};               ///< nodes that stopped responding before the ranks had connected
  std::optional<bool> fit = {};  ///< whether the nodes passed the health check, if it reached a result
  Nodes unfit_hosts = {};        ///< hosts that failed the health check
};

/// The state of the run after an action, and the result of that action.
struct Event {
  RunState run = {};
  bool stop_requested = false;
  LaunchResult launch = {};  ///< the result of `check` or `train`
  Nodes nodes = {};          ///< the result of `list_nodes`, `find_lost` or a probe
  std::map<std::string, std::string> node_of_host = {};  ///< for all nodes that have ever answered a probe
};

struct Action {
  enum class Kind : std::uint8_t {
    check,       ///< launch the health check on `nodes`
    train,       ///< launch the training on `nodes`
    list_nodes,  ///< report the nodes that the job still has
    probe,       ///< report those of `nodes` that do not respond soon
    long_probe,  ///< like `probe`, with a longer timeout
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

  /// Returns the next action, given the result of the previous one. The first event has only the state of the
  /// run. Do not call it after a final action.
  [[nodiscard]] Action next(Event event);

  /// Returns the count of launches. The driver must store it before each action, because the job may be
  /// killed at any time.
  [[nodiscard]] const LaunchCount& count() const noexcept { return count_; }
  /// Returns the number of relaunches so far.
  [[nodiscard]] int relaunches() const noexcept { return relaunches_; }
  /// Returns the nodes that failed in the last launch, and have not responded since.
  [[nodiscard]] const Nodes& lost() const noexcept { return lost_; }

 private:
  /// A state is the function that handles the next event.
  using State = Action (JobMachine::*)();
  enum class Retry : std::uint8_t { never, if_node_lost, always };
  /// A step of the search for nodes. If fewer than `wanted` nodes are active, it adds all nodes that answer
  /// `probe`, except those in `skipped`.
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
  /// If the job should give up, logs the reason and returns the exit code.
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
  std::vector<std::string> log_;  ///< lines for the next action
  Nodes gpu_faults_;              ///< nodes for the next action

  LaunchCount count_;
  int relaunches_ = 0;
  bool needs_check_;
  LaunchResult result_;  ///< the result of the last launch
  Retry retry_ = Retry::always;
  std::optional<std::int64_t> context_lost_at_;  ///< the progress when the CUDA context was last lost

  Nodes active_, lost_, retired_;
  Nodes dead_;  ///< nodes that missed a long probe at startup, or a short probe after the ranks reported them
  Nodes flaky_;          ///< nodes that are retired only until the job is requeued
  std::string suspect_;  ///< the node that the ranks reported last
  std::size_t retired_before_launch_ = 0;

  std::deque<Search> searches_;
  Nodes candidates_;  ///< the nodes that the current search is probing
  std::size_t active_before_search_ = 0;
  State after_search_ = nullptr;
};

}  // namespace lockstep::launch
