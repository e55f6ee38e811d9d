// The batch script after a failure: which nodes it relaunches on, and when it gives up.
#include "tests/slurm/batch_script.h"

namespace lockstep::relaunch_test {
namespace {

using Relaunch = BatchScript;

/// Launch i runs `launches[i]`, and the next one completes the run.
std::string in_turn(const std::vector<std::string>& launches) {
  std::string text = "case $LOCKSTEP_RELAUNCH in ";
  for (std::size_t i = 0; i < launches.size(); ++i) text += std::to_string(i) + ") " + launches[i] + ";; ";
  return text + "*) record done 0;; esac";
}
std::string losing(const std::string& nodes) { return "save; echo " + nodes + " >../dead"; }

TEST_F(Relaunch, failed_ranks_restart_in_place_while_there_is_progress) {
  EXPECT_EQ(run({.name = "q"}, "CODE=137"), 78);
  EXPECT_TRUE(has("log", "relaunch 2 on n1:"));
  EXPECT_FALSE(has("log", "relaunch 3"));
  EXPECT_EQ(run({.name = "q"}, "CODE=137", in_turn({":", ":", "save", ":", ":"})), 0);
  EXPECT_EQ(calls(), "");
}

TEST_F(Relaunch, uses_spares_then_supported_sizes_then_the_queue) {
  const Job job{.name = "q", .nodes = 4, .fewer_nodes = {2}, .spare_nodes = 1};
  EXPECT_EQ(run(job, "CODE=4", in_turn({losing("n2"), losing("n2 n3"), losing("n4"), losing("n2 n3 n4 n5")})),
            75);
  for (const char* line : {"1 on n1,n3,n4,n5:", "2 on n1,n4:", "3 on n1,n2,n3,n5:", "too few healthy nodes"})
    EXPECT_TRUE(has("log", line));
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(Relaunch, finds_one_dead_node_of_a_thousand_with_few_job_steps) {
  EXPECT_EQ(run({.name = "q", .nodes = 1000, .spare_nodes = 2}, "CODE=4",
                "record running null; " + in_turn({losing("n500")})),
            0);
  EXPECT_TRUE(has("words", ",n499,n501,"));
  EXPECT_TRUE(has("words", std::string(",n1001") + '\0'));
  EXPECT_LT(read_all(place("probes")).size(), 100U);
}

TEST_F(Relaunch, only_a_gpu_fault_retires_a_node_that_responds) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1};
  EXPECT_EQ(run(job, "CODE=1", in_turn({"record failed 4 n2.example", "record failed 77 n2.example"})), 0);
  EXPECT_TRUE(has("log", "1 on n1,n2:"));
  EXPECT_TRUE(has("log", "2 on n1,n3:"));
  EXPECT_TRUE(read_all(place("lockstep/bad-nodes")).starts_with("n2 "));
}

TEST_F(Relaunch, a_hanging_launcher_is_killed_after_the_survivor_has_saved) {
  const std::string rescue =
      "touch runs/q-7/.rescue-1; record failed 4; /bin/sleep 0.5; save; rm runs/q-7/.rescue-1; /bin/sleep "
      "100";
  EXPECT_EQ(run({.name = "q"}, "CODE=1", in_turn({rescue})), 0);
  EXPECT_TRUE(has("log", "relaunch 1 on n1: runs/q-7 from step-0"));
}

TEST_F(Relaunch, a_rank_reports_its_exit_code_past_the_launcher) {
  const std::string rank = R"(while [ "$1" != sh ]; do shift; done; "${@:1:4}" sh -c 'exit 3')";
  for (const char* then : {"", "; /bin/sleep 100"}) EXPECT_EQ(run({.name = "q"}, "CODE=0", rank + then), 3);
}

TEST_F(Relaunch, doctor_replaces_unfit_nodes_and_ends_the_job_for_other_problems) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1, .doctor = true};
  const std::string doctor = R"(case $* in
    *n2*doctor*) printf '  "fit": false,\n  "exclude": [%b],\n' "$BAD" >runs/q-7/doctor.json;;
    *doctor*) echo '  "fit": true,' >runs/q-7/doctor.json;;
    *) record done 0;; esac)";
  EXPECT_EQ(run(job, R"(CODE=0 BAD='\n    "n2"\n  ')", doctor), 0);
  EXPECT_TRUE(has("words", "--nodelist=n1,n3"));
  EXPECT_EQ(run(job, "CODE=0", doctor), 77);
}

}  // namespace
}  // namespace lockstep::relaunch_test
