// A job after a failure: how the supervisor and the batch script carry out the decisions that
// job_machine_test.cpp checks.
#include <algorithm>

#include "tests/slurm/batch_script.h"

namespace lockstep::slurm::relaunch_test {
namespace {

using Relaunch = BatchScript;

/// Launch i runs `launches[i]`, and the next one completes the run.
std::string in_turn(const std::vector<std::string>& launches) {
  std::string text = "case $LOCKSTEP_RELAUNCH in ";
  for (std::size_t i = 0; i < launches.size(); ++i) text += std::to_string(i) + ") " + launches[i] + ";; ";
  return text + "*) record done 0;; esac";
}
std::string losing(const std::string& nodes) { return "save; echo " + nodes + " >../dead"; }

TEST_F(Relaunch, uses_spares_then_supported_sizes_then_the_queue) {
  const Job job{.name = "q", .nodes = 4, .fewer_nodes = {2}, .spare_nodes = 1};
  EXPECT_EQ(run(job, "CODE=4", in_turn({losing("n2"), losing("n2 n3"), losing("n4"), losing("n2 n3 n4 n5")})),
            75);
  for (const char* line : {"1 on n1,n3,n4,n5:", "2 on n1,n4:", "3 on n1,n2,n3,n5:", "too few healthy nodes"})
    EXPECT_TRUE(has("log", line));
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(Relaunch, the_sentinel_requeues_only_its_own_job) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1};
  const std::string launch = "until [ -s ../sentinel ]; do sleep 1; done; record done 0";
  // Job 7 is the last task of array 7. It may also have been submitted by a task of array 5.
  for (const auto& [array, expected] : {std::pair{"7", "7_2\n"}, std::pair{"5", "7\n"}}) {
    std::filesystem::remove(place("sentinel"));
    std::filesystem::remove(place("work/runs/q-7/outcome.json"));
    EXPECT_EQ(run(job, std::string("CODE=0 SLURM_ARRAY_TASK_ID=2 SLURM_ARRAY_JOB_ID=") + array, launch), 0);
    EXPECT_EQ(read_all(place("sentinel")), expected);
  }
}

TEST_F(Relaunch, finds_one_dead_node_of_a_thousand_with_few_job_steps) {
  EXPECT_EQ(run({.name = "q", .nodes = 1000, .spare_nodes = 2}, "CODE=4",
                "record running null; " + in_turn({losing("n500")})),
            0);
  EXPECT_TRUE(has("words", ",n499,n501,"));
  EXPECT_TRUE(has("words", std::string(",n1001") + '\0'));
  EXPECT_LT(std::ranges::count(read_all(place("probes")), '\n'), 100);
}

TEST_F(Relaunch, only_a_gpu_fault_retires_a_node_that_responds) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1};
  EXPECT_EQ(run(job, "CODE=1", in_turn({"record failed 4 n2.example", "record failed 77 n2.example"})), 0);
  EXPECT_TRUE(has("log", "1 on n1,n2:"));
  EXPECT_TRUE(has("log", "2 on n1,n3:"));
  EXPECT_TRUE(read_all(place("lockstep/bad-nodes")).starts_with("n2 "));
}

TEST_F(Relaunch, an_option_that_srun_rejects_ends_the_job_at_once) {
  EXPECT_EQ(run({.name = "q", .srun_options = {"--typo"}}, "CODE=0", "record done 0"), 2);
  EXPECT_TRUE(has("log", "srun rejects one of these options: --typo"));
  EXPECT_TRUE(has("log", "hint: correct --srun-options"));
  EXPECT_FALSE(has("log", "relaunch"));
  EXPECT_EQ(calls(), "");
  EXPECT_EQ(run({.name = "q", .srun_options = {"--label"}}, "CODE=0", "record done 0"), 0);
}

TEST_F(Relaunch, a_hanging_launcher_is_killed_after_the_survivor_has_saved) {
  const std::string rescue =
      "touch runs/q-7/.rescue-1; record failed 4; /bin/sleep 0.5; save; rm runs/q-7/.rescue-1; exec "
      "/bin/sleep 3600";
  EXPECT_EQ(run({.name = "q"}, "CODE=1", in_turn({rescue})), 0);
  EXPECT_TRUE(has("log", "relaunch 1 on n1: runs/q-7 from step-0"));
}

TEST_F(Relaunch, a_rank_reports_its_exit_code_past_the_launcher) {
  const std::string rank = "(wrapped sh -c 'exit 3')";
  for (const char* then : {"", "; exec /bin/sleep 3600"})
    EXPECT_EQ(run({.name = "q"}, "CODE=0", rank + then), 3);
}

TEST_F(Relaunch, doctor_replaces_unfit_nodes_and_ends_the_job_for_other_problems) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1, .doctor = true};
  const std::string doctor = R"(case $* in
    *--nodelist=n1,n2*doctor*) printf 'fit=false\n%s\n' "$BAD" >runs/q-7/.doctor;;
    *doctor*) echo fit=true >runs/q-7/.doctor;;
    *) record done 0;; esac)";
  EXPECT_EQ(run(job, "CODE=0 BAD=exclude=n2", doctor), 0);
  EXPECT_TRUE(has("words", "--nodelist=n1,n3"));
  EXPECT_EQ(run(job, "CODE=0", doctor), 77);
  EXPECT_TRUE(has("log", "exited with code 77: lockstep doctor"));
}

TEST_F(Relaunch, a_slow_node_is_not_lost_at_startup_and_lengthens_the_probe) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1};
  EXPECT_EQ(run(job, "CODE=0 SLOW=n2", "until grep -qs ^60,n2 ../probes; do sleep 1; done; record done 0"),
            0);
  EXPECT_FALSE(has("log", "relaunch 1"));
  EXPECT_EQ(run(job, "CODE=0", in_turn({losing("n2") + "; exec /bin/sleep 3600"})), 0);
  EXPECT_TRUE(has("log", "1 on n1,n3:"));
}

TEST_F(Relaunch, a_busy_controller_neither_prevents_a_requeue_nor_hides_spares) {
  EXPECT_EQ(run({.name = "q"}, "CODE=75 BUSY=2"), 75);
  EXPECT_EQ(calls(), "requeue 7\n") << "the refusal is not retried";
  EXPECT_EQ(run({.name = "q", .nodes = 2, .spare_nodes = 1}, "CODE=4 BUSY=99", in_turn({losing("n2")})), 0);
  EXPECT_TRUE(has("log", "1 on n1,n3:"));
}

TEST_F(Relaunch, a_job_outlasts_an_outage_of_the_controller_or_names_the_remedy) {
  EXPECT_EQ(run({.name = "q"}, "CODE=75 BUSY=20"), 75);
  EXPECT_EQ(calls(), "requeue 7\n");
  EXPECT_TRUE(has("log", "controller does not respond"));
  EXPECT_EQ(run({.name = "q"}, "CODE=75 BUSY=9999"), 75);
  EXPECT_EQ(calls(), "");
  EXPECT_TRUE(has("log", "did not requeue the job; to continue it, run: lockstep slurm --run-dir runs/q-7"));
}

TEST_F(Relaunch, overlaps_only_after_a_lost_node_and_only_if_that_keeps_all_gpus) {
  const Job job{.name = "q", .nodes = 2, .spare_nodes = 1, .gpus_per_node = 4};
  const auto overlaps = [&](const std::string& gpus) {
    std::filesystem::remove(place("overlaps"));
    std::ofstream(place("dead")) << "";
    std::filesystem::remove_all(place("work/runs/q-7/checkpoints"));
    const std::string record = "printf ${SLURM_OVERLAP:-0} >>../overlaps; ";
    EXPECT_EQ(
        run(job, "CODE=4 SLURM_OVERLAP=1 OVERLAPPING_GPUS=" + gpus, record + in_turn({"save", losing("n2")})),
        0);
    return read_all(place("overlaps"));
  };
  EXPECT_EQ(overlaps("0,1,2,3"), "001");
  EXPECT_TRUE(has("probe", "--overlap --mem=0 --gres=none"));
  EXPECT_EQ(overlaps("0,1"), "000");
  EXPECT_TRUE(has("log", "would not get all GPUs"));
}

TEST_F(Relaunch, strict_mode_in_setup_does_not_affect_the_script) {
  const Job job{.name = "q",
                .nodes = 2,
                .spare_nodes = 1,
                .setup = {R"(set -Ceuo pipefail; shopt -s failglob; IFS=$'\n\t'; trap 'exit 9' ERR)"}};
  EXPECT_EQ(run(job, "CODE=4", in_turn({losing("n2")})), 0);
  EXPECT_TRUE(has("log", "1 on n1,n3:"));
}

TEST_F(Relaunch, an_invalid_probe_time_is_rejected) {
  for (const std::string value : {"20s", "0", "08", "1.5"}) {
    EXPECT_EQ(run({.name = "q"}, "CODE=3 LOCKSTEP_PROBE_S=" + value), 2);
    EXPECT_TRUE(has("log", "LOCKSTEP_PROBE_S must be"));
  }
}

}  // namespace
}  // namespace lockstep::slurm::relaunch_test
