// The shell that wraps each rank, and the stop file. As with proctrack/cgroup, only that shell gets signals.
#include "tests/slurm/batch_script.h"

namespace lockstep::slurm::wrapper_test {
namespace {

class Wrapper : public BatchScript {
 protected:
  /// The launcher becomes the wrapper, with `redirections`. The rank is the bash script `rank`, which can
  /// trap any signal and sees the batch script as $JOB.
  [[nodiscard]] int launch(const std::string& rank, const std::string& redirections = "") const {
    tool("rank", rank);
    return run({.name = "q"}, "CODE=0",
               R"(while [ "$1" != sh ]; do shift; done; JOB=$PPID exec env --default-signal "${@:1:4}" )"
               "env --default-signal=TERM,USR1,USR2 rank " +
                   redirections);
  }
  /// Waits for `condition`, and then exits with code 3.
  static std::string await(const std::string& condition) {
    return "until " + condition + "; do sleep; done; exit 3";
  }
};

TEST_F(Wrapper, forwards_each_stop_signal_and_keeps_the_exit_code) {
  for (const std::string name : {"INT", "HUP", "TERM", "USR1", "USR2"})
    EXPECT_EQ(launch("trap 'got=1' " + name + "; kill -" + name + " $PPID; " + await("[ $got ]")), 3) << name;
}

TEST_F(Wrapper, writes_its_signal_to_the_stop_file_which_is_gone_afterwards) {
  EXPECT_EQ(launch("trap '' TERM; kill -TERM $PPID; " + await("grep -x TERM $LOCKSTEP_STOP_FILE")), 3);
  EXPECT_EQ(launch("sleep; sleep; [ -s $LOCKSTEP_STOP_FILE ] || exit 6"), 6);
}

TEST_F(Wrapper, the_batch_script_repeats_its_request_for_ranks_that_are_still_starting) {
  EXPECT_EQ(launch("kill -TERM $JOB; (" + await("grep -x TERM $LOCKSTEP_STOP_FILE") + "); touch started; " +
                   await("[ $LOCKSTEP_STOP_FILE -nt started ]")),
            3);
}

TEST_F(Wrapper, keeps_standard_input_and_the_descriptors_of_the_launcher) {
  EXPECT_EQ(
      launch("read a; read -u 9 b; read -u 3 c; [ $a$b$c = 123 ] && exit 3; exit 2", "<<<1 9<<<2 3<<<3"), 3);
}

/// Rank 1 of the step fails. Each `sleep` of its wrapper adds a line to `waits`, and the third runs `then`.
TEST_F(Wrapper, outlives_a_failed_rank_under_slurm_pmix_while_another_rank_may_save) {
  const auto waits = [&](const std::string& pmix_namespace, const std::string& then) {
    tool("rank", "touch runs/q-7/.rescue-5-1; : >../waits; exit 3");
    tool("sleep",
         "[ $SLURM_PROCID ] || exec /bin/sleep 0.02\necho >>../waits; (($(wc -l <../waits) < 3)) || " + then);
    EXPECT_EQ(
        run({.name = "q"}, "CODE=0",
            R"(record running; while [ "$1" != sh ]; do shift; done; SLURM_PROCID=1 SLURM_STEP_NUM_TASKS=2 )"
            "PMIX_NAMESPACE=" +
                pmix_namespace + R"( exec "${@:1:4}" rank)"),
        3);
    return read_all(place("waits")).size();
  };
  EXPECT_EQ(waits("slurm.pmix.7.0", "rm runs/q-7/.rescue-*"), 3);
  EXPECT_EQ(waits("slurm.pmix.7.0", "touch ${LOCKSTEP_STOP_FILE%.stop}.ended-0"), 3);
  EXPECT_EQ(waits("prterun-n1-5@1", "rm runs/q-7/.rescue-*"), 0);
}

/// The files are those that Slurm's cgroup/v1 and cgroup/v2 plugins read.
TEST_F(Wrapper, reports_a_rank_that_exceeded_the_memory_limit) {
  const std::string group = "/slurm/job_7/step_0/task_0";
  const auto reports = [&](const std::string& line, const std::string& file, int kills) {
    tool("cat", "case \"$*\" in /proc/self/cgroup) echo " + line + group + ";; */sys/fs/cgroup" + file +
                    "*) echo oom_kill " + std::to_string(kills) + ";; esac");
    EXPECT_EQ(launch("kill -KILL $$"), 78);
    return has("log", "exceeded its memory limit");
  };
  EXPECT_TRUE(reports("0::", group + "/memory.events", 1));
  EXPECT_TRUE(reports("4:memory:", "/memory" + group + "/memory.oom_control", 1));
  EXPECT_FALSE(reports("0::", group + "/memory.events", 0));
}

}  // namespace
}  // namespace lockstep::slurm::wrapper_test
