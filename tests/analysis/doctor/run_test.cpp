// The real command on this machine: all is well, then one fault after another. Links, disks and interfaces of
// several hosts are in ../cluster/doctor_test.sh.
#include <unistd.h>

#include <thread>

#include "tests/cli/program_test.h"
#include "tests/support/slow_machine.h"

namespace lockstep::cli::run_test {
namespace {

class Doctor : public ProgramTest {
 protected:
  Doctor() { write_images("recipe.yaml", "mlp"); }
  /// The checks whose lines begin with "bad". Not the speed: other tests may run beside this one.
  static std::vector<std::string> alarms(const std::string& json) {
    std::vector<std::string> names;
    const Json found = json_of(json);
    for (const Json& check : found["checks"])
      if (check["state"] == "bad" && check["check"] != "speed") names.push_back(check["check"]);
    return names;
  }
};
using Names = std::vector<std::string>;

TEST_F(Doctor, a_healthy_machine_gives_no_alarm) {
  const std::string words = " doctor " + file("recipe.yaml") + " --json " + file("found.json");
  for (const std::string& start : {std::string("$L"), std::string("$MPI -n 2 $L")}) {
    const Ran ran = shell(start + words);
    EXPECT_EQ(alarms(file("found.json")), Names{}) << ran.output;
    const Json found = json_of(file("found.json"));
    EXPECT_EQ(ran.code, found["exit_code"]) << ran.output;
    EXPECT_EQ(found["checks"].size(), 21U);
    for (const Json& check : found["checks"]) EXPECT_PRED2(holds, ran.output, std::string(check["value"]));
  }
}

TEST_F(Doctor, a_missing_gpu_is_bad_and_the_other_checks_still_run) {
  for (const std::string& config : {file("recipe.yaml"), std::string()}) {
    const Ran ran = shell("CUDA_VISIBLE_DEVICES= $L doctor " + config + " --set device=cuda --json " +
                          file("found.json"));
    expect_refused(ran, 77, {"device cuda was requested, but", "set device: cpu"});
    EXPECT_EQ(alarms(file("found.json")), Names{"gpus"}) << ran.output;
    EXPECT_EQ(json_of(file("found.json"))["checks"].size(), 21U);
  }
}

TEST_F(Doctor, an_unknown_setting_is_rejected_without_a_config) {
  expect_refused(shell("$L doctor --set nonsense=1"), 2, {"nonsense"});
}

TEST_F(Doctor, tasks_that_do_not_see_each_other_are_bad) {
  const Ran ran = shell("SLURM_JOB_ID=1 SLURM_STEP_NUM_TASKS=4 SLURM_PROCID=0 $L doctor");
  expect_refused(ran, 77, {"bad   ranks", "Slurm started 4 tasks but MPI sees 1", "--mpi=pmix"});
}

TEST_F(Doctor, a_time_limit_too_short_to_save_is_bad) {
  const std::string job = "SLURM_JOB_ID=1 SLURM_NTASKS=1 SLURM_PROCID=0 SLURM_JOB_END_TIME=$(($(date +%s) + ";
  expect_refused(shell(job + "90)) $L doctor --json " + file("found.json")), 77,
                 {"bad   time left", "--time"});
  EXPECT_EQ(alarms(file("found.json")), Names{"time left"});
  static_cast<void>(shell(job + "9000)) $L doctor --json " + file("found.json")));
  EXPECT_EQ(alarms(file("found.json")), Names{});
}

TEST_F(Doctor, a_blocked_warning_signal_is_a_note) {
  const auto ran = shell("env --block-signal=USR1 $L doctor");
  EXPECT_NE(ran.output.find("note  signals"), std::string::npos) << ran.output;
  EXPECT_NE(ran.output.find("SIGUSR1 blocked"), std::string::npos) << ran.output;
}

TEST_F(Doctor, a_home_that_cannot_be_written_is_a_note) {
  EXPECT_PRED2(holds, shell("HOME= XDG_CACHE_HOME= $L doctor").output, "note  home");
  EXPECT_PRED2(
      holds,
      shell("HOME= XDG_STATE_HOME=" + file("a") + " XDG_CACHE_HOME=" + file("b") + " $L doctor").output,
      "ok    home");
}

TEST_F(Doctor, data_that_cannot_be_read_is_bad) {
  const Ran ran = shell("$L doctor " + file("recipe.yaml") + " --set data.files=[gone.h5]");
  expect_refused(ran, 77, {"bad   data", "gone.h5"});
}

TEST_F(Doctor, what_hangs_is_ended_and_named) {
  Ran ran;
  with_growing_margin([&](int factor) {
    ran = shell("mkfifo pipe; $L doctor " + file("recipe.yaml") + " --set data.files=[pipe] --time-limit " +
                std::to_string(2 * factor));
    // The recipe is checked before the data, and must fit into the time limit.
    return missed_deadline_if(!holds(ran.output, "ok    recipe"));
  });
  EXPECT_EQ(ran.code, 77);
  EXPECT_PRED2(holds, ran.output, "bad   data        did not finish in time");
  EXPECT_PRED2(holds, ran.output, "ok    ranks") << "what was found before is told";
}

/// Ranks on cores of their own, of which the second is wanted by others too. A session of its own, so that it
/// can be raised above whatever else runs on this machine, where that is allowed. A loop finds out first,
/// without asking the doctor, whether the first core is free.
constexpr const char* kThrottled = R"(
echo -20 2>/dev/null >/proc/self/autogroup
for i in 1 2 3 4; do
  taskset -c 1 timeout 30 sh -c 'while :; do :; done' &
  busy="$busy $!"
done
trap 'kill $busy' EXIT
share=$( (TIMEFORMAT=%P; time taskset -c 0 timeout 0.5 sh -c 'while :; do :; done') 2>&1)
[ "${share%[.,]*}" -ge 80 ] || echo "the first core is busy"
$MPI -n 2 sh -c 'exec taskset -c ${OMPI_COMM_WORLD_RANK:-$PMI_RANK} $L doctor --scratch .'
)";

TEST_F(Doctor, a_throttled_rank_is_named) {
  if (std::thread::hardware_concurrency() < 2) GTEST_SKIP() << "needs two cores";
  write_text(file("throttled.sh"), kThrottled);
  // Other work can reach the first core after the probe, but hardly three times in a row.
  Ran ran;
  for (int attempt = 0; attempt < 3 && ran.code != 77; ++attempt)
    ran = shell("setsid -w bash " + file("throttled.sh"));
  if (ran.code == 0 && holds(ran.output, "the first core is busy")) GTEST_SKIP() << "needs an idle core";
  EXPECT_EQ(ran.code, 77);
  EXPECT_PRED2(holds, ran.output, "bad   speed       rank 1 on ");
  EXPECT_PRED2(holds, ran.output, "other processes are using the rank's core");
}

TEST_F(Doctor, words_that_make_no_sense_are_errors_of_the_command_line) {
  expect_refused(shell("$L doctor --time-limit 0"), 2, {"--time-limit must be between 1 and 3600 seconds"});
  expect_refused(shell("$L doctor gone.yaml"), 2, {"gone.yaml"});
  write_text(file("precious.json"), "[1, 2]");
  expect_refused(shell("$L doctor --json " + file("precious.json")), 2, {"was not written by Lockstep"});
}

}  // namespace
}  // namespace lockstep::cli::run_test
