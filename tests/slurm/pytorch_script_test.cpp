// The job of a PyTorch script: what it launches, and which files of its ranks it reads.
#include "tests/slurm/batch_script.h"

namespace lockstep::slurm::pytorch_script_test {
namespace {

using namespace std::string_literals;

class PytorchScript : public BatchScript {
 protected:
  /// The first launch runs `first`, and the second one finishes.
  [[nodiscard]] int after_failure(const std::string& first) const {
    return run(job_, "CODE=1", "if ((LOCKSTEP_RELAUNCH == 0)); then " + first + "; else record done 0; fi");
  }

  Job job_{.name = "q", .script = {"train.py", "--name", "a b", "$x"}, .checkpoints = "my out"};
};

TEST_F(PytorchScript, runs_doctor_and_then_the_script_with_its_arguments) {
  job_.doctor = true;
  job_.settings = {"run.deadline_s=60"};
  job_.run_options = {"--python=my python"};
  EXPECT_EQ(
      run(job_, "CODE=0",
          "if [[ $* == *'doctor --for-script --run-dir'* ]]; then echo fit=true >runs/q-7/.doctor; else "
          "record done 0; fi"),
      0);
  EXPECT_TRUE(has("words",
                  "lockstep\0run\0--run-dir\0runs/q-7\0--set\0run.deadline_s=60\0--checkpoints\0my out\0"
                  "--python=my python\0--\0train.py\0--name\0a b\0$x\0"s));
}

TEST_F(PytorchScript, is_requeued_after_a_stop) {
  EXPECT_EQ(after_failure("record stopped 75"), 75);
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(PytorchScript, is_not_requeued_after_a_start_that_repeated_the_previous_one) {
  EXPECT_EQ(after_failure("echo why >runs/q-7/.repeated; record stopped 75"), 78);
  EXPECT_TRUE(has("log", "not requeuing: why"));
  EXPECT_EQ(calls(), "");
  EXPECT_EQ(after_failure("record stopped 75"), 75) << "the verdict of an earlier job does not count";
}

TEST_F(PytorchScript, its_own_exit_is_found_by_a_field) {
  EXPECT_EQ(after_failure("record failed 4 '' true"), 4);
  EXPECT_EQ(after_failure("record failed 4"), 0);
}

TEST_F(PytorchScript, only_the_record_of_its_ranks_is_progress) {
  const auto after_crashes = [&](const std::string& saves) {
    return run(job_, "CODE=4", "i=$LOCKSTEP_RELAUNCH; " + saves + "; ((i < 3)) || record done 0");
  };
  EXPECT_EQ(after_crashes("mkdir -p 'my out'; echo $i >'my out/last.pt'"), 78);
  for (const char* hint :
       {"saves in my out", "--checkpoints a directory or a pattern", "lockstep.saved(path)"})
    EXPECT_TRUE(has("log", hint));
  EXPECT_EQ(after_crashes(R"(printf '{"progress": %d, "latest": "my out/a.pt"}' $i >runs/q-7/.saves.json)"),
            0);
  EXPECT_TRUE(has("log", "relaunch 3 on n1: runs/q-7 from a.pt\n"));
}

TEST_F(PytorchScript, a_container_mounts_the_directory_of_a_pattern) {
  job_.pyxis = "image";
  job_.checkpoints = "out/run-*/step_*.pt";
  EXPECT_EQ(run(job_, "CODE=2"), 2);
  EXPECT_TRUE(has("line", "/work/out --container-workdir"));
  EXPECT_TRUE(has("line", " --checkpoints out/run-*/step_*.pt "));
  EXPECT_TRUE(std::filesystem::is_empty(place("work/out")));
}

}  // namespace
}  // namespace lockstep::slurm::pytorch_script_test
