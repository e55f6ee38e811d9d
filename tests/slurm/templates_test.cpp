// slurm/*.sbatch, run with a stand-in for `lockstep slurm --print-runtime`.
#include <algorithm>

#include "tests/slurm/batch_script.h"
#include "tests/support/paths.h"

namespace lockstep::slurm::templates_test {
namespace {

using namespace std::string_literals;

class Templates : public BatchScript {
 protected:
  Templates() {
    std::ofstream(place("srun.sh")) << template_runtime({});
    std::ofstream(place("mpirun.sh")) << template_runtime({.kind = launch::JobLauncher::Kind::open_mpi});
    std::ofstream(place("work/recipe.yaml")) << "model: mlp\n";
    std::filesystem::rename(place("bin/lockstep"), place("bin/real-lockstep"));
    tool("lockstep", R"([ "$1 $2" = "slurm --print-runtime" ] || exec real-lockstep "$@"; cat "../$3.sh")");
  }
  /// `setup` goes where a user loads modules. A launch leaves its outcome in the run directory `run`.
  [[nodiscard]] int submit(const std::string& name, const std::string& variables,
                           const std::string& setup = "", const std::string& run = "runs/train-7") const {
    std::string script = read_all(source_path("slurm/" + name));
    EXPECT_LT(std::ranges::count(script, '\n'), 100);
    script.insert(script.find("# Load modules"), setup + "\n");
    return run_text(
        script, 2, "SLURM_CPUS_PER_TASK=8 " + variables,
        R"([ $CODE != 0 ] || { echo '{"status": "done"}' >new; mv new )" + run + "/outcome.json; }");
  }
};

TEST_F(Templates, train_on_a_copy_of_the_config_with_either_launcher) {
  EXPECT_EQ(submit("train.sbatch", "CODE=0"), 0);
  EXPECT_TRUE(has("words", "--ntasks=2\0--cpus-per-task=8"s));
  EXPECT_TRUE(has("words", "\0train\0runs/train-7/job-7.yaml\0--run-dir\0runs/train-7\0--resume"s));
  EXPECT_TRUE(has("work/runs/train-7/job-7.yaml", "model: mlp"));
  EXPECT_EQ(submit("train-mpirun.sbatch", "CODE=0"), 0);
  EXPECT_TRUE(has("line", "-n 2 --map-by slot:PE=8"));
  EXPECT_EQ(calls(), "");
}

TEST_F(Templates, requeue_a_stopped_run_even_after_strict_shell_options) {
  EXPECT_EQ(submit("train.sbatch", "CODE=75", "set -euo pipefail; shopt -s nullglob; export SHELLOPTS"), 75);
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(Templates, remember_a_warning_that_arrives_while_modules_load) {
  EXPECT_EQ(submit("train.sbatch", "CODE=0", "kill -USR1 $$"), 75);
  EXPECT_EQ(calls(), "requeue 7\n");
  EXPECT_FALSE(std::filesystem::exists(place("words")));
}

TEST_F(Templates, fail_if_the_program_is_missing) {
  EXPECT_EQ(submit("train.sbatch", "CODE=0", "PATH=/nowhere"), 2);
}

TEST_F(Templates, give_each_task_of_a_sweep_its_value_and_directory) {
  const std::string array = "CODE=0 SLURM_ARRAY_JOB_ID=5 SLURM_ARRAY_TASK_ID=";
  EXPECT_EQ(submit("sweep.sbatch", array + "1", "", "runs/sweep-5/rate.peak=0.03"), 0);
  EXPECT_TRUE(has("words", "--set\0rate.peak=0.03"s));
  EXPECT_NE(submit("sweep.sbatch", array + "3"), 0);
  EXPECT_TRUE(has("log", "--array has more tasks than there are values"));
}

}  // namespace
}  // namespace lockstep::slurm::templates_test
