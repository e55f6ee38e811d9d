// The wrapper of each rank, and the stop file. As with proctrack/cgroup, only the wrapper gets signals.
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
               "JOB=$PPID wrapped env --default-signal=TERM,USR1,USR2 rank " + redirections);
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

/// Rank 1 of the step fails. Rank 0 saves once the wrapper has seen that, and the wrapper must then be alive.
TEST_F(Wrapper, outlives_a_failed_rank_under_slurm_pmix_while_another_rank_may_save) {
  tool("rank", "touch runs/q-7/.rescue-5-1; exit 3");
  const std::string rank_1 = "record running; (SLURM_PROCID=1 SLURM_STEP_NUM_TASKS=2 wrapped rank) & ";
  const std::string rank_0 =
      "until ls runs/q-7/.exit-*.ended-1; do sleep; done; sleep; sleep; kill -0 $! && echo outlived; rm "
      "runs/q-7/.rescue-*; ";
  EXPECT_EQ(run({.name = "q"}, "CODE=0 PMIX_NAMESPACE=slurm.pmix.7.0", rank_1 + rank_0 + "wait"), 3);
  EXPECT_TRUE(has("log", "outlived"));
  EXPECT_EQ(run({.name = "q"}, "CODE=0 PMIX_NAMESPACE=prterun-n1-5@1", rank_1 + "wait"), 3);
}

}  // namespace
}  // namespace lockstep::slurm::wrapper_test
