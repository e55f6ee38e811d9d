// The job of a PyTorch script: what it launches, which failures it retries, and what counts as progress.
#include "tests/slurm/batch_script.h"

namespace lockstep::slurm::pytorch_script_test {
namespace {

using namespace std::string_literals;

class PytorchScript : public BatchScript {
 protected:
  /// Each launch runs `saves` in the checkpoint directory, with its number in $i, and loses a rank. The fifth
  /// one finishes, so the exit code is 0 if that counts as progress and 78 if not.
  [[nodiscard]] int after_crashes(const std::string& saves) const {
    std::filesystem::remove_all(place("work/runs/q-7"));
    std::filesystem::remove_all(place("work/my out"));
    std::filesystem::create_directories(place("work/my out"));
    return run(job_, "CODE=4",
               "i=$LOCKSTEP_RELAUNCH; ((i < 4)) || { record done 0; exit 0; }; (cd 'my out'; " + saves +
                   "); record failed 4");
  }
  /// The first launch runs `first`, and the second one finishes.
  [[nodiscard]] int after_failure(const std::string& first) const {
    std::filesystem::remove(place("work/runs/q-7/outcome.json"));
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

TEST_F(PytorchScript, its_own_errors_end_the_job) {
  const std::string exits = R"(echo '"error": "the script exited with status"' >runs/q-7/outcome.json; )";
  for (const int code : {1, 4, 77, 200})
    EXPECT_EQ(after_failure(exits + "record failed " + std::to_string(code)), code);
  for (const int code : {2, 5}) EXPECT_EQ(after_failure("record failed " + std::to_string(code)), code);
  EXPECT_EQ(calls(), "");
  for (const char* retried : {"record failed 4", "record failed 77", "exit 137", "exit 1"})
    EXPECT_EQ(after_failure(retried), 0) << retried;
}

TEST_F(PytorchScript, an_exception_is_retried_only_if_a_node_was_lost) {
  job_.nodes = 3;
  job_.spare_nodes = 1;
  EXPECT_EQ(after_failure("record failed 2"), 2);
  EXPECT_EQ(after_failure("echo n2 >../dead; record failed 2"), 0);
  EXPECT_TRUE(has("log", "relaunch 1 on n1,n3,n4:"));
  job_.spare_nodes = 0;
  EXPECT_EQ(after_failure("record failed 4"), 75) << "the job must not shrink";
}

TEST_F(PytorchScript, new_checkpoints_are_progress) {
  for (const char* saves :
       {"echo $i >step.txt", "echo $i >state.json; echo $i >>train.log",
        "head -c 2000000 /dev/zero >last.pt; echo 1 >done", R"(printf 'PK\3\4%dPK\5\6%18s' $i '' >last.ckpt)",
        "mkdir $i; echo $i | tee $i/__0_0.distcp >$i/.metadata",
        "mkdir checkpoint-$i; echo | tee checkpoint-$i/{rng_state.pth,trainer_state.json}"})
    EXPECT_EQ(after_crashes(saves), 0) << saves;
  job_.checkpoints.clear();
  EXPECT_EQ(after_crashes("echo $i >../runs/q-7/last.pt"), 0);
  EXPECT_TRUE(has("log", "runs/q-7 from last.pt"));
  EXPECT_EQ(after_crashes("echo $i | tee last.pt ../runs/q-7/{rank-0.log,summary.json,status.json}"), 78);
}

TEST_F(PytorchScript, logs_and_partial_or_repeated_checkpoints_are_not) {
  for (const char* saves :
       {"echo $i | tee train.log log.txt events.out.tfevents.$i hparams.yaml; seq $((i + 2)) >>output",
        "mkdir $i; echo {} >$i/args.json", R"(echo $i >last.pt.tmp; printf 'PK\3\4%d' $i >last.pt)",
        "mkdir $i; echo $i >$i/__0_0.distcp",
        "mkdir checkpoint-$i; echo $i | tee checkpoint-$i/{rng_state_1.pth,model.safetensors}",
        "echo $i >step=100-v$i.ckpt",
        R"(echo $i >last.pt; echo '{"event": "step", "elapsed_s": 1}' >../runs/q-7/metrics.jsonl)"})
    EXPECT_EQ(after_crashes(saves), 78) << saves;
  EXPECT_TRUE(has("log", "that the script saves in my out (--checkpoints)"));
}

}  // namespace
}  // namespace lockstep::slurm::pytorch_script_test
