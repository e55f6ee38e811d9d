#include "launch/relaunch/job_machine.h"

#include <utility>

#include "core/error.h"
#include "core/system/exit_codes.h"

namespace lockstep::launch {
namespace {

using Kind = Action::Kind;

constexpr int kFirstSignalCode = 128;

constexpr int code_of(Fault fault) { return static_cast<int>(fault); }

bool is_code_among(int code, std::initializer_list<Fault> faults) {
  return std::ranges::find(faults, code, code_of) != faults.end();
}

Action exit_with(int code) { return {.kind = Kind::exit, .code = code}; }

}  // namespace

JobMachine::JobMachine(JobPolicy policy, Nodes allocated, LaunchCount earlier)
    : policy_(std::move(policy)),
      count_(earlier),
      needs_check_(policy_.check_first),
      active_(std::move(allocated)) {}

Action JobMachine::next(Event event) {
  event_ = std::move(event);
  Action action = (this->*state_)();
  action.log = std::exchange(log_, {});
  action.gpu_faults = std::exchange(gpu_faults_, {});
  return action;
}

Action JobMachine::ask(Kind kind, Nodes nodes, State then) {
  state_ = then;
  return {.kind = kind, .nodes = std::move(nodes)};
}

// ---- The main path, in order.

Action JobMachine::begin() {
  if (!trim_to_node_count()) {
    log_.push_back("the job has " + std::to_string(active_.size()) + " node(s), but needs at least " +
                   std::to_string(policy_.node_counts.back()));
    return exit_with(code_of(Fault::config));
  }
  count_launch();
  return launch();
}

Action JobMachine::launch() {
  const bool is_futile = !policy_.max_restarts && count_.launches > kMaxLaunchesWithoutProgress;
  if (event_.stop_requested || is_futile) return requeue();
  retired_before_launch_ = retired_.size();
  if (needs_check_) return ask(Kind::check, active_, &JobMachine::after_check);
  return ask(Kind::train, active_, &JobMachine::after_training);
}

Action JobMachine::after_check() {
  take_launch_result();
  if (result_.fit == true && lost_.empty()) {
    needs_check_ = false;
    return launch();
  }
  if (result_.fit != false) {
    if (result_.code == 0) result_.code = code_of(Fault::communication);
    return after_launch();
  }
  result_.code = code_of(Fault::unfit);
  for (const std::string& host : result_.unfit_hosts) {
    const std::string node = node_of(host);
    if (has_node(active_, node) || has_node(lost_, node)) add_nodes(retired_, {node});
  }
  if (has_retired_node() || !lost_.empty()) return after_launch();
  return ask(Kind::find_lost, active_, &JobMachine::after_unexplained_check);
}

Action JobMachine::after_unexplained_check() {
  drop_dead(event_.nodes);
  if (!lost_.empty()) return after_launch();
  log_.emplace_back(
      "exited with code 77: lockstep doctor found a problem that other nodes would not fix; see above, or "
      "doctor.json in the run directory");
  return exit_with(result_.code);
}

Action JobMachine::after_training() {
  take_launch_result();
  // mpirun may return 0 after losing a node. summary.json is no proof either: it may be from a shorter run.
  if (result_.code == 0 && result_.status != "done") result_.code = code_of(Fault::communication);
  return after_launch();
}

Action JobMachine::after_launch() {
  const std::string latest = event_.run.latest.empty() ? "none" : event_.run.latest;
  log_.push_back("exited with code " + std::to_string(result_.code) + "; latest checkpoint: " + latest);
  retry_ = retry_rule();
  if (retry_ == Retry::never) return exit_with(result_.code);
  if (retry_ == Retry::if_node_lost && active_.size() <= 1) return exit_with(result_.code);
  if (retry_ == Retry::always && is_stopping()) return requeue();
  // Probe all nodes, because the rank that reported the failure may be the one that was cut off.
  return ask(Kind::probe, active_, &JobMachine::after_failure_probe);
}

Action JobMachine::after_failure_probe() {
  const Nodes& silent = event_.nodes;
  // If no node responds, the cause is a busy controller and not a lost node.
  const bool has_lost_node = !silent.empty() && silent.size() < active_.size();
  if (retry_ == Retry::if_node_lost && !has_lost_node) return exit_with(result_.code);
  add_nodes(lost_, silent);
  drop_silent(silent);

  const std::string previous = std::exchange(suspect_, node_of(result_.failed_host));
  if (suspect_.empty()) return replace_nodes();
  if (result_.code == code_of(Fault::unfit) && event_.node_of_host.contains(result_.failed_host)) {
    log_.push_back("GPU hardware fault on " + suspect_);
    gpu_faults_.push_back(suspect_);
    add_nodes(retired_, {suspect_});
  } else if (!has_node(active_, suspect_)) {
    add_nodes(dead_, {suspect_});
  } else if (lost_.empty() && suspect_ == previous && !has_progress()) {
    return search_nodes(active_.size() + 1, &JobMachine::after_spare_search);
  }
  return replace_nodes();
}

Action JobMachine::after_spare_search() {
  if (active_.size() > active_before_search_) {
    log_.push_back(suspect_ + " failed twice without a new checkpoint: replacing it with a spare");
    add_nodes(retired_, {suspect_});
    add_nodes(flaky_, {suspect_});
  }
  return replace_nodes();
}

Action JobMachine::replace_nodes() {
  if (const auto code = has_retired_node() ? std::nullopt : logs_reason_to_give_up()) return exit_with(*code);
  if (is_stopping()) return requeue();
  active_ = without(active_, retired_);
  return search_nodes(static_cast<std::size_t>(policy_.node_counts.front()), &JobMachine::relaunch);
}

Action JobMachine::relaunch() {
  if (!trim_to_node_count()) {
    log_.push_back("too few healthy nodes: " + std::to_string(active_.size()) + " of at least " +
                   std::to_string(policy_.node_counts.back()));
    return requeue();
  }
  ++relaunches_;
  if (!has_retired_node() || has_progress()) count_launch();
  return launch();
}

Action JobMachine::requeue() {
  if (policy_.max_restarts) return exit_with(result_.code);
  if (const auto code = logs_reason_to_give_up()) return exit_with(*code);
  return {.kind = Kind::requeue, .nodes = without(retired_, flaky_), .code = kStoppedExitCode};
}

// ---- The search for further nodes.

/// Looks for nodes until `wanted` are active, and continues in the state `then`. It tries the spares first,
/// then the nodes that may only be slow. It waits for dead nodes only if the job would be requeued without
/// them.
Action JobMachine::search_nodes(std::size_t wanted, State then) {
  searches_ = {{wanted, Kind::probe, lost_}, {wanted, Kind::long_probe, dead_}};
  if (!dead_.empty())
    searches_.push_back({static_cast<std::size_t>(policy_.node_counts.back()), Kind::long_probe, {}});
  active_before_search_ = active_.size();
  after_search_ = then;
  return continue_search();
}

Action JobMachine::continue_search() {
  while (!searches_.empty() && active_.size() >= searches_.front().wanted) searches_.pop_front();
  if (searches_.empty()) return (this->*after_search_)();
  return ask(Kind::list_nodes, {}, &JobMachine::after_node_list);
}

Action JobMachine::after_node_list() {
  const Search search = std::move(searches_.front());
  searches_.pop_front();
  candidates_ = without(event_.nodes, active_);
  candidates_ = without(candidates_, retired_);
  candidates_ = without(candidates_, search.skipped);
  if (candidates_.empty()) return continue_search();
  return ask(search.probe, candidates_, &JobMachine::after_search_probe);
}

Action JobMachine::after_search_probe() {
  add_nodes(active_, candidates_);
  drop_silent(event_.nodes);
  lost_ = without(lost_, active_);
  dead_ = without(dead_, active_);
  return continue_search();
}

// ---- Rules.

JobMachine::Retry JobMachine::retry_rule() {
  const int code = result_.code;
  const bool reported = result_.status == "failed";
  // A script may turn the loss of a node into any exception or exit code.
  Retry after_error = policy_.is_script ? Retry::if_node_lost : Retry::never;
  if (policy_.is_script && policy_.max_restarts && code != code_of(Fault::diverged))
    after_error = Retry::always;
  if (code == 0) return Retry::never;
  if (result_.needs_memory) return Retry::always;
  if (reported && result_.script_exit) return after_error;
  if (code == code_of(Fault::device)) {
    // A lost CUDA context comes from a transient hardware fault, or from a faulty kernel. The job relaunches
    // once, because a faulty kernel fails again before the next checkpoint.
    if (!result_.context_lost) return after_error;
    const bool recurs = std::exchange(context_lost_at_, event_.run.progress) == event_.run.progress;
    return recurs ? after_error : Retry::always;
  }
  if (!policy_.is_script) {
    const bool permanent =
        is_code_among(code, {Fault::config, Fault::data, Fault::checkpoint, Fault::diverged});
    return permanent ? Retry::never : Retry::always;
  }
  if (code == code_of(Fault::config)) return after_error;  // an exception in the script
  if (!reported || code >= kFirstSignalCode || code == kStoppedExitCode) return Retry::always;
  if (code == code_of(Fault::checkpoint)) return Retry::never;  // the ranks could not choose a checkpoint
  return is_code_among(code, {Fault::communication, Fault::busy, Fault::unfit}) ? Retry::always : after_error;
}

/// Returns whether this start of the job should end without a relaunch. That is the case if a stop was
/// requested, if another job uses the run directory, or if the ranks have stopped by themselves. A stop near
/// the memory limit does not count, because new processes release the memory.
bool JobMachine::is_stopping() const {
  return event_.stop_requested || (result_.code == kStoppedExitCode && !result_.needs_memory) ||
         result_.code == code_of(Fault::busy);
}

std::optional<int> JobMachine::logs_reason_to_give_up() {
  if (policy_.max_restarts && relaunches_ >= *policy_.max_restarts) {
    log_.push_back("not restarting: --max-restarts is " + std::to_string(*policy_.max_restarts));
    return result_.code;
  }
  // A launch has repeated the previous one. With --max-restarts, a script that restarts from the beginning
  // may still succeed, unless it ran out of memory.
  if (!event_.run.repeated.empty() && (!policy_.max_restarts || result_.needs_memory)) {
    log_.push_back((policy_.max_restarts ? "not restarting: " : "not requeuing: ") + event_.run.repeated);
    return kGaveUpExitCode;
  }
  if (policy_.max_restarts || count_.launches < kMaxLaunchesWithoutProgress || has_progress())
    return std::nullopt;
  static_assert(kMaxLaunchesWithoutProgress == 3);
  log_.push_back("no new checkpoint after three launches: not requeuing; " + policy_.no_progress_hint);
  return kGaveUpExitCode;
}

void JobMachine::count_launch() {
  count_.launches = has_progress() ? 1 : count_.launches + 1;
  count_.progress = event_.run.progress;
}

/// Reduces the active nodes to the largest count in the policy that they can fill. Returns false if there are
/// too few for any count.
bool JobMachine::trim_to_node_count() {
  for (const int count : policy_.node_counts) {
    if (count > std::ssize(active_)) continue;
    active_.resize(static_cast<std::size_t>(count));
    return true;
  }
  return false;
}

void JobMachine::take_launch_result() {
  result_ = event_.launch;
  drop_dead(result_.lost);
}

void JobMachine::drop_dead(const Nodes& silent) {
  lost_ = silent;
  add_nodes(dead_, silent);
  drop_silent(silent);
}

void JobMachine::drop_silent(const Nodes& silent) {
  if (!silent.empty()) log_.push_back("no response from " + comma_separated(silent));
  active_ = without(active_, silent);
}

/// Returns the node name of `host`. A host that has never answered a probe is assumed to have its node's
/// name, perhaps with a domain.
std::string JobMachine::node_of(const std::string& host) const {
  const auto known = event_.node_of_host.find(host);
  if (known != event_.node_of_host.end()) return known->second;
  return has_node(active_, host) ? host : host.substr(0, host.find('.'));
}

}  // namespace lockstep::launch
