// The CPUs, GPUs and memory that the batch script asks srun for. tests/cluster/slurm_plain.py checks what a
// real Slurm makes of that.
#include "tests/slurm/batch_script.h"

namespace lockstep::slurm::resources_test {
namespace {

class Resources : public BatchScript {
 protected:
  /// The command of the launch, on two nodes with four ranks and GPUs each.
  [[nodiscard]] std::string launch_with(const std::string& variables) const {
    const std::string job = "CODE=2 SLURM_JOB_NUM_NODES=2 SLURM_NTASKS_PER_NODE=4 SLURM_NTASKS=8 ";
    EXPECT_EQ(run(job_, job + "SLURM_CPUS_PER_TASK=4 SLURM_GPUS_ON_NODE=4 " + variables, "env >../variables"),
              2)
        << read_all(place("log"));
    return read_all(place("line"));
  }
  [[nodiscard]] std::string layout_with(const std::string& variables) const {
    const std::string line = launch_with(variables);
    const std::size_t first = line.find(' ', line.find("--ntasks=")) + 1;
    return line.substr(first, line.find("--kill-on-bad-exit") - first);
  }

  Job job_{.name = "q", .ranks_per_node = 4, .cpus_per_rank = 4, .divides_cpus = true, .gpus_per_node = 4};
};

TEST_F(Resources, the_ranks_divide_whole_nodes_unless_the_user_has_chosen_their_cpus) {
  const std::string whole = "SLURM_JOB_CPUS_PER_NODE='64(x2)' ";
  EXPECT_EQ(layout_with("SLURM_JOB_CPUS_PER_NODE='16(x2)'"), "--cpus-per-task=4 --distribution=*:block ");
  EXPECT_EQ(layout_with(whole), "--cpus-per-task=16 --distribution=*:block ");
  EXPECT_TRUE(has("line", " SLURM_CPUS_PER_TASK=16 sh "));
  EXPECT_EQ(layout_with(whole + "SLURM_CPUS_PER_TASK=2"), "--cpus-per-task=2 ") << "sbatch -c 2";
  job_.divides_cpus = false;
  EXPECT_EQ(layout_with(whole), "--cpus-per-task=4 ");
}

TEST_F(Resources, the_ranks_share_cpus_that_they_cannot_divide_equally) {
  for (const std::string cpus :
       {"'30(x2)'", "64,32", "'64(x2)' SLURM_NTASKS=7", "64 SLURM_HINT=nomultithread"})
    EXPECT_EQ(layout_with("SLURM_JOB_CPUS_PER_NODE=" + cpus), "--cpu-bind=none ") << cpus;
}

TEST_F(Resources, only_the_ranks_get_the_variables_that_srun_would_read_as_options) {
  job_.variables = {"SLURM_GPUS=8"};
  const std::string line = launch_with(
      "SLURM_MEM_PER_NODE=1 SLURM_MEM_PER_CPU=2 SLURM_GPUS_PER_TASK=1 SLURM_TRES_BIND=gres/gpu:per_task:1 "
      "SLURM_STEP_ID=0 SLURM_CPU_BIND=mask_cpu:0x1");
  for (const char* name :
       {"SLURM_MEM_PER", "SLURM_GPUS_PER", "SLURM_TRES_BIND", "SLURM_STEP_ID", "SLURM_CPU_BIND"})
    EXPECT_FALSE(has("variables", std::string("\n") + name));
  for (const char* kept : {"SLURM_GPUS=8", "SLURM_MEM_PER_CPU=2", "SLURM_GPUS_PER_TASK=1"})
    EXPECT_NE(line.find(kept), std::string::npos) << line;
  EXPECT_TRUE(has("variables", "LOCKSTEP_NODE_GPUS=4"));
}

TEST_F(Resources, a_script_on_one_whole_node_gets_all_its_gpus) {
  job_.script = {"train.py"};
  const std::string shards = "SLURM_GPUS_ON_NODE=8 SLURM_JOB_NUM_NODES=1 SLURM_SHARDS_ON_NODE=8";
  EXPECT_EQ(launch_with("").find("--gpus-per-node"), std::string::npos);
  EXPECT_FALSE(has("log", "the job holds"));
  EXPECT_EQ(launch_with(shards).find("--gpus-per-node"), std::string::npos);
  EXPECT_EQ(launch_with("SLURM_GPUS_ON_NODE=8").find("--gpus-per-node"), std::string::npos);
  EXPECT_TRUE(has("log", "the job holds 8 GPUs on this node for 4 rank(s)"));
  EXPECT_NE(launch_with("SLURM_GPUS_ON_NODE=8 SLURM_JOB_NUM_NODES=1").find("--gpus-per-node=8"),
            std::string::npos);
}

TEST_F(Resources, a_gpu_request_in_the_srun_options_replaces_that_for_a_whole_node) {
  job_.script = {"train.py"};
  const std::string whole = "SLURM_GPUS_ON_NODE=8 SLURM_JOB_NUM_NODES=1";
  for (const char* option : {"--gpus-per-node=4", "--gpus=4", "-G4", "--gres=gpu:4", "--gpus-per-task=1"}) {
    job_.srun_options = {option};
    const std::string line = launch_with(whole);
    EXPECT_NE(line.find(option), std::string::npos) << line;
    EXPECT_EQ(line.find("--gpus-per-node=8"), std::string::npos) << line;
  }
  job_.srun_options = {"--gres-flags=enforce-binding"};
  EXPECT_NE(launch_with(whole).find("--gpus-per-node=8"), std::string::npos);
}

}  // namespace
}  // namespace lockstep::slurm::resources_test
