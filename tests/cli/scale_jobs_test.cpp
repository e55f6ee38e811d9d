// `lockstep scale --nodes` with stand-ins for sbatch and scontrol. tests/cluster runs it on a real Slurm.
#include <filesystem>

#include "tests/cli/program_test.h"

namespace lockstep::cli::scale_jobs_test {
namespace {

/// sbatch stores script N as the file N. A job is pending while the file queued-N exists.
class ScaleJobs : public ProgramTest {
 protected:
  ScaleJobs() {
    write_images("q.yaml", "mlp");
    write_text(file("sbatch"),
               "#!/bin/bash\nn=1; while [ -e $n ]; do n=$((n + 1)); done\n"
               "cp \"${@: -1}\" $n; echo \"$*\" >queued-$n; echo $n\n");
    write_text(file("scontrol"),
               "#!/bin/bash\n[ -e queued-$3 ] || { echo Invalid job id; exit 1; }\n"
               "printf 'JobId=%s\\n   JobState=PENDING Reason=None\\n' $3\n");
    write_text(file("srun"), "#!/bin/bash\necho \"$*\" >launched; exit 1\n");
  }
  [[nodiscard]] Ran in_folder(const std::string& command) const {
    return shell(
        "cd " + file("") +
        "; chmod +x sbatch scontrol srun; unset SLURM_JOB_ID; export PATH=$PWD:$PATH XDG_STATE_HOME=$PWD; " +
        command);
  }
  [[nodiscard]] Ran scale(const std::string& words) const {
    return in_folder("$L scale q.yaml --launcher srun " + words);
  }
};

TEST_F(ScaleJobs, states_the_cost_and_writes_nothing_without_submit) {
  const Ran ran = scale(
      "--nodes 1,2,4 --mode weak --ranks-per-node 2 -c 3 --time 1:30:00 "
      "--set eval.every_steps=2 --set train.until.loss=0.5");
  EXPECT_EQ(ran.code, 0) << ran.output;
  EXPECT_PRED2(holds, ran.output, "at most 10.5 node-hours (63.0 core-hours)");
  EXPECT_PRED2(holds, ran.output, "Each training runs until loss 0.5");
  EXPECT_FALSE(std::filesystem::exists(file("runs")) || std::filesystem::exists(file("1")));
}

TEST_F(ScaleJobs, submits_one_job_per_size_and_again_only_those_that_ended_unfinished) {
  const std::string study = "--nodes 1,2,4 --submit --qos=low -d afterok:7";
  EXPECT_PRED2(holds, scale(study).output, "submitted job 3 on 4 nodes");
  for (const char* option : {"--nodes=2 ", "--qos=low", "--time=30:00", "--dependency=afterok:7,singleton"})
    EXPECT_PRED2(holds, text_of(file("queued-2")), option);
  EXPECT_FALSE(holds(scale(study).output, "submitted job"));
  expect_refused(scale(study + " --set rate.peak=0.5"), 2, {"rate.peak"});
  std::filesystem::remove(file("queued-2"));
  EXPECT_PRED2(holds, scale(study + " --time 50").output, "submitted job 4 on 2 nodes");
  EXPECT_FALSE(std::filesystem::exists(file("5")));
}

TEST_F(ScaleJobs, a_job_starts_only_its_own_size_in_the_container_and_reports_its_failure) {
  ASSERT_EQ(scale("--nodes 1,2 --ranks-per-node 2 --pyxis ubuntu:24.04 --mpi pmi2 --submit").code, 0);
  expect_refused(in_folder("rm q.yaml; SLURM_JOB_ID=2 SLURM_JOB_NUM_NODES=2 bash ./2"), 4,
                 {"launch on 4 ranks failed"});
  for (const char* part : {"--mpi=pmi2 --ntasks=4 --nodes=2 --ntasks-per-node=2 ",
                           "--job-name=lockstep --container-image=ubuntu:24.04 ", " lockstep train "})
    EXPECT_PRED2(holds, text_of(file("launched")), part);
  EXPECT_PRED2(holds, text_of(file("runs/q-scaling/report.html")), "Not measured: 2 ranks; 4 ranks (failed)");
}

TEST_F(ScaleJobs, looks_for_a_job_on_the_cluster_that_it_was_submitted_to) {
  write_text(file("scontrol"),
             "#!/bin/bash\n[ \"$SLURM_CLUSTERS\" = far ] || { echo Invalid job id; exit 1; }\n"
             "printf 'JobId=%s\\n   JobState=PENDING Reason=None\\n' $3\n");
  EXPECT_PRED2(holds, scale("--nodes 1 --submit -M far").output, "submitted job 1");
  EXPECT_PRED2(holds, scale("--nodes 1 --submit").output, "1, already submitted");
}

TEST_F(ScaleJobs, starts_one_rank_per_gpu_of_an_allocation_without_tasks) {
  expect_refused(in_folder("SLURM_JOB_ID=9 SLURM_JOB_NUM_NODES=2 SLURM_GPUS_PER_NODE=a100:2 "
                           "$L scale q.yaml --launcher srun --nodes 2"),
                 4, {"launch on 4 ranks failed"});
}

TEST_F(ScaleJobs, rejects_what_could_not_run_as_asked) {
  expect_refused(scale("--submit"), 2, {"--nodes"});
  expect_refused(scale("--nodes 1,2 --ranks 1,2"), 2, {"--ranks-per-node"});
  expect_refused(scale("--nodes 1-4"), 2, {"node counts"});
  expect_refused(scale("--nodes 1,5 --submit"), 2, {"5 ranks"});
  expect_refused(scale("--nodes 1,2 -M a,b"), 2, {"one cluster"});
  expect_refused(scale("--nodes 1,2 -d 'afterok:1?afterok:2'"), 2, {"singleton"});
  expect_refused(scale("--nodes 1,2 --ntasks=4"), 2, {"--ntasks"});
  expect_refused(scale("--nodes 1,2 --submit --set data.files=none.h5"), 3, {"none.h5", "--force"});
  const std::string allocated = "SLURM_JOB_ID=9 SLURM_JOB_NUM_NODES=2 $L scale q.yaml ";
  expect_refused(in_folder(allocated + "--nodes 1,4"), 2, {"allocation has 2"});
  expect_refused(in_folder(allocated + "--nodes 1,2 --time 5"), 2, {"--time", "--submit"});
  expect_refused(in_folder("$L slurm q.yaml --array slurm.nodes=1,2,4"), 2, {"lockstep scale"});
  EXPECT_FALSE(std::filesystem::exists(file("1")));
}

}  // namespace
}  // namespace lockstep::cli::scale_jobs_test
