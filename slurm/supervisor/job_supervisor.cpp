#include "slurm/supervisor/job_supervisor.h"

#include <sstream>
#include <utility>

#include "core/error.h"
#include "core/system/exit_codes.h"
#include "launch/relaunch/job_files.h"
#include "launch/relaunch/job_machine.h"
#include "launch/relaunch/launch_watch.h"
#include "launch/shell_text.h"
#include "slurm/bad_nodes.h"
#include "slurm/supervisor/job_order.h"
#include "slurm/supervisor/node_prober.h"

namespace lockstep::slurm {
namespace {

/// Returns the value of `key` in the output of `scontrol show job`, or an empty string if it is not set.
std::string job_field(const ShellReply& job, const std::string& key) {
  for (const std::string& line : job.lines) {
    std::istringstream fields(line);
    for (std::string field; fields >> field;)
      if (field.starts_with(key + "=") && field != key + "=(null)") return field.substr(key.size() + 1);
  }
  return "";
}

launch::JobPolicy policy_of(const JobOrder& order) {
  launch::JobPolicy policy{.node_counts = order.node_counts,
                           .check_first = !order.check.empty(),
                           .is_script = !order.checkpoints.empty(),
                           .no_progress_hint = "check the log above"};
  if (policy.is_script)
    policy.no_progress_hint +=
        ", and that the script saves in " + order.checkpoints +
        " within one time limit. If it saves elsewhere, give --checkpoints a directory "
        "or a pattern, or call lockstep.saved(path) after each save";
  return policy;
}

class JobSupervisor {
 public:
  JobSupervisor(const JobOrder& order, BatchShell& shell, const WrapCommand& wrap)
      : order_(order),
        shell_(shell),
        wrap_(wrap),
        files_(order.run, order.checkpoints),
        prober_(shell, order.probe_s),
        machine_(policy_of(order), expand(order.node_list),
                 order.restart > 0 ? files_.read_count() : launch::LaunchCount()) {}

  /// Performs the actions of the state machine until a final one, and returns the exit code of the job.
  int run() {
    check_name();
    log_launch("job " + order_.id + " on " + order_.node_list + ", restart " +
               std::to_string(order_.restart));
    launch::LaunchCount stored;
    for (launch::Event event;;) {
      event.run = files_.state();
      event.stop_requested = shell_.warned() || shell_.terminated();
      event.node_of_host = prober_.node_of_host();
      const launch::Action action = machine_.next(std::exchange(event, {}));
      if (std::exchange(stored, machine_.count()) != machine_.count()) files_.write_count(stored);
      for (const std::string& line : action.log) shell_.log(line);
      for (const std::string& node : action.gpu_faults) record_gpu_fault(node);
      switch (action.kind) {
        case launch::Action::Kind::check:
          event.launch = check(action.nodes);
          break;
        case launch::Action::Kind::train:
          event.launch = launch(action.nodes, order_.train);
          break;
        case launch::Action::Kind::list_nodes:
          event.nodes = remaining_nodes();
          break;
        case launch::Action::Kind::probe:
          event.nodes = prober_.short_probe(action.nodes);
          break;
        case launch::Action::Kind::long_probe:
          event.nodes = prober_.long_probe(action.nodes);
          break;
        case launch::Action::Kind::find_lost:
          event.nodes = prober_.find_lost(action.nodes);
          break;
        case launch::Action::Kind::requeue:
          requeue(action.nodes);
          return action.code;
        case launch::Action::Kind::exit:
          return action.code;
      }
    }
  }

 private:
  launch::LaunchResult check(const launch::Nodes& nodes) {
    std::vector<std::string> arguments = order_.check;
    for (const std::string& option : files_.prepare_check()) arguments.push_back(option);
    launch::LaunchResult result = launch(nodes, arguments);
    files_.read_verdict(result);
    return result;
  }

  /// Runs `lockstep ARGUMENT...` on `nodes`.
  launch::LaunchResult launch(const launch::Nodes& nodes, const std::vector<std::string>& arguments) {
    const int relaunch = machine_.relaunches();
    if (std::exchange(prepared_relaunch_, relaunch) != relaunch) prepare(nodes, relaunch);
    const launch::LaunchFiles files(order_.run, order_.id,
                                    std::to_string(order_.restart) + "-" + std::to_string(relaunch));
    std::vector<std::string> command = order_.program;
    command.insert(command.end(), arguments.begin(), arguments.end());
    std::vector<std::string> request{std::to_string(relaunch), std::to_string(ranks_on(nodes)),
                                     is_rigid() ? "0" : std::to_string(nodes.size()),
                                     launch::comma_separated(nodes)};
    for (const std::string& argument : wrap_(files.exit_file(), command)) request.push_back(argument);
    shell_.call("launch", request);
    const launch::Nodes lost = watch(files, nodes);
    launch::LaunchResult result = files.result(shell_.call("reap").code);
    result.lost = lost;
    return result;
  }

  void prepare(const launch::Nodes& nodes, int relaunch) {
    if (relaunch > 0) {
      files_.remove_rescue_tokens();
      const ShellReply ranges = shell_.scontrol({"show", "hostlist", launch::comma_separated(nodes)});
      const std::string list = ranges.lines.empty() ? launch::comma_separated(nodes) : ranges.lines.front();
      log_launch("relaunch " + std::to_string(relaunch) + " on " + list);
    }
    if (!is_rigid()) start_sentinel(nodes);
  }

  /// Waits until the launcher has exited or must be killed. Returns the nodes that were lost during startup.
  launch::Nodes watch(const launch::LaunchFiles& files, const launch::Nodes& nodes) {
    for (launch::LaunchWatch watch; shell_.launcher_runs();) {
      shell_.sleep(1);
      const launch::LaunchSigns signs = files.signs();
      pass_on_stop(files, watch.may_signal(signs));
      const launch::LaunchWatch::Advice advice = watch.tick(signs);
      if (advice == launch::LaunchWatch::Advice::kill) break;
      if (advice == launch::LaunchWatch::Advice::wait || nodes.size() == 1) continue;
      const launch::Nodes lost = prober_.find_lost(nodes);
      if (!lost.empty() && files.signs().status.empty()) return lost;
    }
    return {};
  }

  /// Forwards a stop request to the ranks through the stop file, because a launcher would kill them on
  /// SIGTERM. SIGUSR1 is also sent as a signal, in case the file system is full or slow.
  void pass_on_stop(const launch::LaunchFiles& files, bool may_signal) {
    files.repeat_stop_request(shell_.terminated() ? "TERM" : shell_.warned() ? "USR1" : "");
    if (may_signal && shell_.warned() && !std::exchange(has_warned_, true)) shell_.call("warn");
  }

  /// Starts a task on another node that requeues the job if the batch script's node dies. It prefers an
  /// active node, because active nodes have just responded.
  void start_sentinel(const launch::Nodes& active) {
    launch::Nodes candidates = launch::without(active, {order_.batch_node});
    if (candidates.empty())
      candidates = launch::without(launch::without(remaining_nodes(), machine_.lost()), {order_.batch_node});
    std::vector<std::string> arguments{std::to_string(6 * prober_.short_s())};
    if (!candidates.empty()) arguments.push_back(candidates.back());
    shell_.call("sentinel", arguments);
  }

  /// Requeues the job without the nodes in `excluded`. Does nothing if the job was cancelled, or if Slurm is
  /// already requeueing it.
  void requeue(const launch::Nodes& excluded) {
    const std::string remedy =
        "to continue it, run: lockstep slurm --run-dir " + launch::shell_quote(order_.run) + " --submit";
    // Waiting wastes nothing, because a controller that is down starts no other job on these nodes.
    constexpr int kOutage_s = 1800;
    ShellReply job = show_job();
    if (job.is_unanswered) {
      shell_.log("Slurm's controller does not respond, so the job keeps trying for 30 minutes. If it ends " +
                 ("without a requeue: " + remedy));
      job = shell_.scontrol({"show", "job", name_}, kOutage_s);
    }
    const bool is_over = job_field(job, "JobState") != "RUNNING" && job_field(job, "Reason") != "TimeLimit";
    if (job.code == 0 && is_over) return;
    // If Slurm did not report the job's state, only a SIGTERM shows that the job may have been cancelled.
    const bool may_requeue = job.code == 0 || (!job.is_unanswered && !shell_.terminated());
    if (!may_requeue || shell_.scontrol({"requeue", name_}, kOutage_s).code != 0)
      return shell_.log("Slurm did not requeue the job; " + remedy);
    if (!excluded.empty()) {  // the list can be changed only while the job is pending
      const std::string earlier = job_field(job, "ExcNodeList");
      const std::string list = (earlier.empty() ? "" : earlier + ",") + launch::comma_separated(excluded);
      shell_.scontrol({"update", "JobId=" + name_, "ExcNodeList=" + list});
    }
    constexpr int kAwaitTermination_s = 60;
    for (int waited_s = 0; waited_s < kAwaitTermination_s && !shell_.terminated(); ++waited_s)
      shell_.sleep(1);
  }

  /// Returns whether every launch uses the whole allocation.
  [[nodiscard]] bool is_rigid() const { return order_.node_counts == std::vector{order_.nodes}; }

  [[nodiscard]] int ranks_on(const launch::Nodes& nodes) const {
    const int count = static_cast<int>(nodes.size());
    const int most = count * order_.tasks_per_node;
    // With a range of nodes, Slurm does not set SLURM_NTASKS, so its value may be left over from the job that
    // submitted this job.
    const bool tasks_fit = order_.tasks >= count && order_.tasks < most;
    return is_rigid() && tasks_fit ? order_.tasks : most;
  }

  /// Returns the nodes that the job still has. Slurm removes nodes that are down.
  launch::Nodes remaining_nodes() {
    const std::string list = job_field(show_job(), "NodeList");
    return expand(list.empty() ? order_.node_list : list);
  }
  launch::Nodes expand(const std::string& node_list) {
    return shell_.scontrol({"show", "hostnames", node_list}).lines;
  }
  ShellReply show_job() { return shell_.scontrol({"show", "job", name_}); }

  /// Uses the plain job ID for scontrol if the array task name refers to another job. That happens if this
  /// job was submitted from an array task, whose variables it inherits.
  void check_name() {
    if (name_ == order_.id) return;
    const std::string named = job_field(show_job(), "JobId");
    if (!named.empty() && named != order_.id) name_ = order_.id;
  }

  void record_gpu_fault(const std::string& node) {
    try {
      record_bad_node(node, "GPU hardware fault in job " + order_.name);
    } catch (const Error& error) {
      shell_.log(error.what());
    }
  }

  /// Logs the start of a launch. `lockstep watch` reads the run directory from this line. The checkpoint of a
  /// script is unknown until its ranks have looked for one.
  void log_launch(const std::string& launch) {
    const std::string latest = files_.state().latest;
    const char* const unknown =
        order_.checkpoints.empty() ? "the beginning" : "its checkpoint, if it has one";
    shell_.log(launch + ": " + order_.run + " from " + (latest.empty() ? unknown : latest));
  }

  const JobOrder& order_;
  BatchShell& shell_;
  const WrapCommand& wrap_;
  launch::JobFiles files_;
  NodeProber prober_;
  launch::JobMachine machine_;
  std::string name_ = order_.name;  ///< for scontrol
  int prepared_relaunch_ = -1;      ///< a check and the training after it share the preparation
  bool has_warned_ = false;
};

}  // namespace

void supervise_job(const std::vector<std::string>& arguments, BatchShell& shell, const WrapCommand& wrap,
                   const DescribeUsage& describe_usage) {
  try {
    const JobOrder order = parse_job_order(arguments);
    const int code = JobSupervisor(order, shell, wrap).run();
    // Ranks that finish or stop normally print the usage themselves.
    if (code != 0 && code != kStoppedExitCode)
      for (const std::string& line : describe_usage(order.run, order.id)) shell.log(line);
    shell.exit(code);
  } catch (const Error& error) {
    shell.log(error.what() + (error.hint().empty() ? "" : "; " + error.hint()));
    shell.exit(error.exit_code());
  }
}

}  // namespace lockstep::slurm
