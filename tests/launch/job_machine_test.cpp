// The decisions of a job, case by case.
#include <gtest/gtest.h>

#include "tests/launch/simulated_job.h"

namespace lockstep::launch::job_machine_test {
namespace {

using Kind = Action::Kind;
using Launch = SimulatedJob::Launch;
using Launches = std::vector<Launch>;

Launch ends(const LaunchResult& result) {
  return [=](SimulatedJob&) { return result; };
}
Launch fails(int code, const std::string& host = "") {
  return ends({.code = code, .status = "failed", .failed_host = host});
}
Launch saves_and(const Launch& launch) {
  return [=](SimulatedJob& job) {
    ++job.run.progress;
    return launch(job);
  };
}
/// Saves, and leaves exactly `nodes` dead.
Launch loses(const Nodes& nodes, const Launch& launch = fails(4)) {
  return [=](SimulatedJob& job) {
    job.dead = nodes;
    return saves_and(launch)(job);
  };
}
const Launch kKilled = ends({.code = 137, .status = "running"});
const Launch kStopped = ends({.code = 75, .status = "stopped"});
const Launch kFit = ends({.fit = true});

/// The exit code of a job whose first launch is `first`, and whose second one would complete it.
int code_after(const Launch& first, const JobPolicy& policy = {}, int nodes = 1) {
  return SimulatedJob(policy, nodes).start(Launches{first}).code;
}

TEST(JobMachine, failed_ranks_restart_in_place_while_there_is_progress) {
  SimulatedJob stuck({.no_progress_hint = "a hint"}, 1);
  EXPECT_EQ(stuck.start(kKilled).code, 78);
  EXPECT_EQ(stuck.nodes_of(Kind::train), "n1 n1 n1");
  EXPECT_TRUE(stuck.log.ends_with("no new checkpoint after three launches: not requeuing; a hint\n"));
  EXPECT_EQ(SimulatedJob({}, 1).start({kKilled, kKilled, saves_and(kKilled), kKilled, kKilled}).code, 0);
}

TEST(JobMachine, a_stop_for_memory_relaunches_in_place_unless_a_stop_was_requested) {
  const Launch full = ends({.code = 75, .status = "stopped", .needs_memory = true});
  EXPECT_EQ(SimulatedJob({}, 1).start(Launches(5, saves_and(full))).code, 0);
  EXPECT_EQ(SimulatedJob({}, 1).start(full).code, 78);
  EXPECT_EQ(code_after(ends({.code = 3, .status = "failed", .needs_memory = true})), 0) << "a killed worker";
  const auto warned = [&](SimulatedJob& job) {
    job.stop_requested = true;
    return saves_and(full)(job);
  };
  EXPECT_EQ(SimulatedJob({}, 1).start(warned).kind, Kind::requeue);
}

TEST(JobMachine, max_restarts_limits_all_relaunches_and_never_requeues) {
  const JobPolicy script{.is_script = true, .max_restarts = 4};
  for (const Launch& launch : {kKilled, saves_and(kKilled)}) {
    SimulatedJob job(script, 1);
    EXPECT_EQ(job.start(launch).code, 137);
    EXPECT_EQ(job.nodes_of(Kind::train), "n1 n1 n1 n1 n1");
  }
  EXPECT_EQ(code_after(fails(2), script), 0);
  for (const int code : {6, 7, 73}) EXPECT_EQ(code_after(fails(code), script), code);
  EXPECT_EQ(code_after(fails(2), {.max_restarts = 4}), 2) << "a config stays invalid";
  EXPECT_EQ(SimulatedJob(script, 1).start(kStopped).kind, Kind::exit);
}

TEST(JobMachine, launches_without_progress_are_counted_across_requeues) {
  SimulatedJob job({}, 1);
  for (const Launch& launch : {kStopped, kStopped, saves_and(kStopped), kStopped, kStopped})
    EXPECT_EQ(job.start(launch).kind, Kind::requeue);
  EXPECT_EQ(job.start(kStopped).code, 78);
  job.actions.clear();
  EXPECT_EQ(job.start(kStopped).code, 78) << "Slurm itself may requeue the job";
  EXPECT_EQ(job.nodes_of(Kind::train), "");
}

TEST(JobMachine, a_lost_record_of_checkpoints_is_no_progress) {
  SimulatedJob job({}, 1);
  job.run.progress = 5;
  const Launch forgets = [](SimulatedJob& self) {
    self.run.progress = 0;
    return kKilled(self);
  };
  EXPECT_EQ(job.start({kKilled, kKilled, forgets}).code, 78);
}

TEST(JobMachine, permanent_errors_end_the_job_and_stops_requeue_it) {
  for (const int code : {2, 3, 5, 6, 7}) EXPECT_EQ(code_after(fails(code)), code);
  for (const int code : {73, 75}) EXPECT_EQ(code_after(fails(code)), 75);
  for (const int code : {1, 4, 70, 77, 137}) EXPECT_EQ(code_after(fails(code)), 0) << code;
}

TEST(JobMachine, code_0_without_the_status_done_is_a_failure) {
  for (const char* status : {"", "running"})
    EXPECT_EQ(SimulatedJob({}, 1).start(ends({.status = status})).code, 78);
}

TEST(JobMachine, nothing_is_launched_after_a_stop_request) {
  SimulatedJob job({.check_first = true}, 1);
  const Launch warned = [](SimulatedJob& self) {
    self.stop_requested = true;
    return kFit(self);
  };
  EXPECT_EQ(job.start(warned).kind, Kind::requeue);
  EXPECT_EQ(job.start(warned).kind, Kind::requeue);
  EXPECT_EQ(job.nodes_of(Kind::check), "n1");
  EXPECT_EQ(job.nodes_of(Kind::train), "");
}

TEST(JobMachine, too_small_an_allocation_is_an_error) {
  SimulatedJob job({.node_counts = {4, 3}}, 2);
  EXPECT_EQ(job.start(kKilled).code, 2);
  EXPECT_EQ(job.log, "the job has 2 node(s), but needs at least 3\n");
}

TEST(JobMachine, uses_spares_then_supported_sizes_then_the_queue) {
  SimulatedJob job({.node_counts = {4, 2}}, 5);
  const Action last =
      job.start({loses({"n2"}), loses({"n2", "n3"}), loses({"n4"}), loses({"n2", "n3", "n4", "n5"})});
  EXPECT_EQ(last.kind, Kind::requeue);
  EXPECT_EQ(job.nodes_of(Kind::train), "n1,n2,n3,n4 n1,n3,n4,n5 n1,n4 n1,n2,n3,n5");
  EXPECT_TRUE(job.log.ends_with("too few healthy nodes: 1 of at least 2\n"));
}

TEST(JobMachine, only_a_gpu_fault_retires_a_node_that_responds) {
  SimulatedJob job({.node_counts = {2}}, 3);
  const Action last = job.start({fails(4, "n2.example"), fails(77, "n2.example"), kStopped});
  EXPECT_EQ(job.nodes_of(Kind::train), "n1,n2 n1,n2 n1,n3");
  EXPECT_EQ(last.nodes, Nodes{"n2"});
  EXPECT_EQ(std::ranges::count(job.actions, Nodes{"n2"}, &Action::gpu_faults), 1);
}

TEST(JobMachine, a_node_that_fails_twice_without_progress_is_replaced_until_the_requeue) {
  const Launch failure = fails(4, "n2.example");
  SimulatedJob job({.node_counts = {2}}, 3);
  EXPECT_EQ(job.start({failure, saves_and(failure), failure, kStopped}).nodes, Nodes{});
  EXPECT_EQ(job.nodes_of(Kind::train), "n1,n2 n1,n2 n1,n2 n1,n3");
  for (const int nodes : {2, 3}) EXPECT_EQ(SimulatedJob({.node_counts = {2}}, nodes).start(failure).code, 78);
}

TEST(JobMachine, only_shrinking_by_an_unreported_node_needs_a_long_probe) {
  SimulatedJob spare({.node_counts = {2}}, 3), reported({.node_counts = {3, 2}}, 3),
      slow({.node_counts = {3, 2}}, 3);
  EXPECT_EQ(spare.start(Launches{loses({"n2"})}).code, 0);
  EXPECT_EQ(reported.start(Launches{loses({"n3"}, fails(4, "n3.example"))}).code, 0);
  EXPECT_EQ(spare.nodes_of(Kind::long_probe) + reported.nodes_of(Kind::long_probe), "");
  slow.slow = {"n2"};
  EXPECT_EQ(slow.start(Launches{fails(4)}).code, 0);
  EXPECT_EQ(slow.nodes_of(Kind::train), "n1,n2,n3 n1,n3,n2");
}

TEST(JobMachine, a_dead_node_gets_a_long_probe_before_a_requeue) {
  SimulatedJob job({.node_counts = {2}}, 2);
  job.slow = {"n2"};
  EXPECT_EQ(job.start(Launches{fails(4, "n2.example")}).code, 0);
  EXPECT_EQ(job.nodes_of(Kind::long_probe), "n2");
}

TEST(JobMachine, a_lost_cuda_context_is_retried_once_per_checkpoint) {
  const Launch lost = ends({.code = 5, .status = "failed", .context_lost = true});
  EXPECT_EQ(SimulatedJob({}, 1).start({lost, lost}).code, 5);
  EXPECT_EQ(SimulatedJob({}, 1).start({lost, saves_and(lost)}).code, 0);
}

TEST(JobMachine, a_check_replaces_unfit_nodes_and_ends_the_job_for_other_problems) {
  const JobPolicy policy{.node_counts = {2}, .check_first = true};
  for (const char* host : {"n2", "n2.example"}) {
    SimulatedJob job(policy, 3);
    EXPECT_EQ(job.start({ends({.fit = false, .unfit_hosts = {host}}), kFit, kKilled}).code, 0);
    EXPECT_EQ(job.nodes_of(Kind::check), "n1,n2 n1,n3");
    EXPECT_EQ(job.nodes_of(Kind::train), "n1,n3 n1,n3");
  }
  EXPECT_EQ(code_after(ends({.fit = false}), policy, 3), 77);
  EXPECT_EQ(SimulatedJob(policy, 3).start(ends({.fit = false, .unfit_hosts = {"other"}})).code, 77);
  EXPECT_EQ(SimulatedJob(policy, 3).start({loses({"n2"}, ends({.fit = false})), kFit}).code, 0);
  EXPECT_EQ(SimulatedJob(policy, 3).start(ends({})).code, 78) << "no verdict";
}

const JobPolicy kScript{.is_script = true};

TEST(ScriptJob, its_own_errors_end_the_job) {
  for (const int code : {1, 4, 77, 200})
    EXPECT_EQ(code_after(ends({.code = code, .status = "failed", .script_exit = true}), kScript), code);
  for (const int code : {1, 2, 5}) EXPECT_EQ(code_after(fails(code), kScript), code);
  for (const Launch& retried : {fails(4), fails(77), fails(137), kKilled, ends({.code = 1})})
    EXPECT_EQ(code_after(retried, kScript), 0);
}

TEST(ScriptJob, an_exception_is_retried_only_if_a_node_was_lost) {
  const JobPolicy policy{.node_counts = {3}, .is_script = true};
  EXPECT_EQ(code_after(fails(2), policy, 4), 2);
  EXPECT_EQ(code_after(loses({"n2"}, fails(2)), policy, 4), 0);
  EXPECT_EQ(code_after(loses({"n1", "n2", "n3"}, fails(2)), policy, 4), 2) << "the controller is busy";
  EXPECT_EQ(code_after(loses({"n2"}, fails(2)), policy, 3), 75) << "the job must not shrink";
}

TEST(ScriptJob, doubt_about_the_checkpoint_ends_the_job_even_if_a_node_was_lost) {
  EXPECT_EQ(code_after(loses({"n2"}, fails(6)), {.node_counts = {2}, .is_script = true}, 3), 6);
}

TEST(ScriptJob, a_launch_that_repeated_the_previous_one_is_the_last) {
  for (const Launch& launch : {kStopped, kKilled}) {
    SimulatedJob job(kScript, 1);
    job.run.repeated = "why";
    EXPECT_EQ(job.start(Launches{saves_and(launch)}).code, 78);
    EXPECT_TRUE(job.log.ends_with("not requeuing: why\n"));
  }
}

}  // namespace
}  // namespace lockstep::launch::job_machine_test
