// A job trains what was submitted, and a run resumes from its directory alone. The batch scripts run in bash,
// with stand-ins for sbatch and srun; tests/cluster uses a real Slurm.
#include <filesystem>

#include "core/device/backends.h"
#include "core/system/usable_cores.h"
#include "tests/cli/program_test.h"

namespace lockstep::cli::submission_test {
namespace {

class Submission : public ProgramTest {
 protected:
  Submission() {
    for (const char* folder : {"bin", "project", "other"}) std::filesystem::create_directory(file(folder));
    trainer::write_tiny_images(file("project/images.h5"));
    write_recipe("0.05");
    stand_in("sbatch",
             "printf '%s\\n' \"$@\" >../arguments; cp \"${@: -1}\" ../job.sh; env >../variables; echo 7");
    stand_in("srun",
             "[ $1 != --mpi=list ] || exec echo pmix; while [[ $1 == -* ]]; do shift; done; exec \"$@\"");
    stand_in("scontrol", "[ $2 = hostnames ] && echo n1 || { [ $2 = partition ] && echo $DEFAULTS; }");
    stand_in("sinfo", "echo 'big 128 gpu:h100:8(S:0,1)'; echo \"small* ${CPUS:-64} gpu:a100:4(S:0-1)\"");
    stand_in("sleep", "exec /bin/sleep 0.1");
  }
  void write_recipe(const std::string& rate, const std::string& more = "") const {
    write_text(
        file("project/q.yaml"),
        "model: mlp\ndata: {files: [images.h5]}\nbatch: {global: 16, microbatch: 2}\ntrain: {steps: 3}\n"
        "device: " LOCKSTEP_TEST_DEVICE "\nrate: {peak: " +
            rate + "}\n" + more);
  }
  [[nodiscard]] Ran attempt(const std::string& command, const std::string& folder = "project") const {
    return shell("export XDG_STATE_HOME=" + file("state") + " PATH=" + file("bin") + ":$PATH; cd '" +
                 file(folder) + "'; " + command);
  }
  std::string succeed(const std::string& command, const std::string& folder = "project") const {
    const Ran ran = attempt(command, folder);
    EXPECT_EQ(ran.code, 0) << command << "\n" << ran.output;
    return ran.output;
  }
  std::string start_job(const std::string& variables = "") const {
    return succeed("SLURM_JOB_ID=7 SLURM_ARRAY_JOB_ID=7 SLURM_JOB_NUM_NODES=1 SLURM_NTASKS_PER_NODE=1 " +
                   variables + " bash ../job.sh");
  }
  [[nodiscard]] std::string stored(const std::string& run = "runs/q-7") const {
    return text_of(file("project/" + run + "/config.yaml"));
  }
  [[nodiscard]] bool sbatch_got(const std::string& argument) const {
    return holds(text_of(file("arguments")), argument + "\n");
  }

 private:
  void stand_in(const std::string& name, const std::string& text) const {
    write_text(file("bin/" + name), "#!/bin/bash\n" + text + "\n");
    std::filesystem::permissions(file("bin/" + name), std::filesystem::perms::owner_all);
  }
};

TEST_F(Submission, editing_the_recipe_changes_neither_a_queued_job_nor_a_written_script) {
  const std::string expected = hash_in(succeed("$L train q.yaml"));
  for (const char* how : {"--submit", "-o ../job.sh --run-dir 'a #b'"}) {
    write_recipe("0.05");
    succeed(std::string("$L slurm q.yaml ") + how);
    write_recipe("0.5");
    EXPECT_EQ(hash_in(start_job("SLURM_RESTART_COUNT=1")), expected) << how;
  }
  EXPECT_NE(hash_in(succeed("$L train q.yaml")), expected);
}

TEST_F(Submission, a_new_job_does_not_resume_another_run_that_has_its_number) {
  succeed("$L train q.yaml --run-dir runs/q-7");
  EXPECT_PRED2(holds, succeed("$L slurm q.yaml --set rate.peak=0.01 --submit"), "runs/q-7-job,");
  start_job();
  EXPECT_PRED2(holds, stored("runs/q-7-job"), "peak: 0.01 ");
  EXPECT_PRED2(holds, start_job("SLURM_RESTART_COUNT=1"), "runs/q-7-job from step-3");
}

TEST_F(Submission, resubmitting_keeps_settings_and_job_unless_options_are_typed) {
  succeed(
      "$L slurm q.yaml -N2 -t 30 -c 2 --qos long --mem=1G --begin=now+8 -d afterok:3 --set rate.peak=0.002 "
      "--submit");
  start_job("SLURM_CPUS_PER_TASK=2");
  EXPECT_PRED2(holds, stored(), "threads: 2 ");
  write_recipe("0.5", "run: {seed: 9}\nslurm: {nodes: 4}\n");
  for (const std::string recipe : {"q.yaml", ""}) {
    const std::string output = succeed("$L slurm " + recipe + " --run-dir runs/q-7 --submit");
    EXPECT_EQ(holds(output, "run.seed=1 rate.peak=0.002"), !recipe.empty()) << output;
    EXPECT_PRED2(holds, output, ", log q-7.out");
    for (const char* kept : {"--nodes=2", "--time=30", "--qos\nlong", "-c\n2"})
      EXPECT_TRUE(sbatch_got(kept)) << kept;
    for (const char* once : {"--begin=now+8", "afterok:3"}) EXPECT_FALSE(sbatch_got(once)) << once;
  }
  succeed(
      "$L slurm --run-dir ../project/runs/q-7 -N1 --cpus-per-rank 1 --mem-per-cpu=1G --set train.steps=5 "
      "--submit",
      "other");
  EXPECT_TRUE(sbatch_got("--nodes=1") && sbatch_got("--time=30"));
  EXPECT_FALSE(sbatch_got("-c") || sbatch_got("--mem=1G"));
  start_job();
  for (const char* line : {"peak: 0.002 ", " steps: 5 ", "seed: 1 ", "threads: 1 "})
    EXPECT_PRED2(holds, stored(), line);
  const std::string reloaded = succeed("$L slurm q.yaml --run-dir runs/q-7 --reload-recipe");
  for (const char* line : {"peak: 0.5 ", "--nodes=4\n"}) EXPECT_PRED2(holds, reloaded, line);
  expect_refused(attempt("$L slurm --run-dir runs/none"), 2, {"no run in 'runs/none'"});
}

TEST_F(Submission, a_job_that_never_started_keeps_its_options_and_takes_a_corrected_recipe) {
  succeed("$L slurm q.yaml -N2 --set run.seed=4 --submit");
  write_recipe("0.5");
  for (const std::string recipe : {"", "q.yaml"}) {
    succeed("$L slurm " + recipe + " --run-dir runs/q-7 --submit");
    for (const char* line : {"--nodes=2\n", "seed: 4 ", recipe.empty() ? "peak: 0.05 " : "peak: 0.5 "})
      EXPECT_PRED2(holds, text_of(file("job.sh")), line);
  }
}

TEST_F(Submission, a_sweep_is_resubmitted_whole_or_by_member) {
  const std::string member = "runs/q-7/optimizer.name=adamw";
  write_recipe("0.05", "optimizer: {adamw: {beta2: 0.5}}\n");
  succeed("$L slurm q.yaml -N2 --array optimizer.name=sgd,adamw --submit");
  write_recipe("0.5");
  succeed("$L slurm --run-dir " + member + "/ --set rate.peak=0.01 --submit");
  EXPECT_TRUE(sbatch_got("--nodes=2"));
  EXPECT_FALSE(sbatch_got("--array=0-1"));
  start_job();
  succeed("$L slurm q.yaml --run-dir runs/q-7 --set train.steps=5 --submit");
  EXPECT_TRUE(sbatch_got("--array=0-1"));
  start_job("SLURM_ARRAY_TASK_ID=0");
  start_job("SLURM_ARRAY_TASK_ID=1");
  EXPECT_PRED2(holds, stored("runs/q-7/optimizer.name=sgd"), "peak: 0.05 ");
  for (const char* line : {"name: adamw ", "beta2: 0.5 ", "peak: 0.01 ", " steps: 5 "})
    EXPECT_PRED2(holds, stored(member), line);
}

TEST_F(Submission, requested_options_go_on_the_command_line_where_variables_cannot_override_them) {
  const std::string command =
      "SBATCH_ACCOUNT=old SBATCH_TIMELIMIT=3 SBATCH_QOS=low $L slurm q.yaml -A new --time infinite --comment "
      "'a #b'";
  succeed(command + " --submit");
  for (const char* typed : {"--account=new", "--time=infinite", "--comment\na #b"})
    EXPECT_TRUE(sbatch_got(typed)) << typed;
  const std::string written = succeed(command + " -o job.sh");
  EXPECT_PRED2(holds, written, "SBATCH_TIMELIMIT overrides");
  EXPECT_FALSE(holds(written, "SBATCH_QOS"));
}

TEST_F(Submission, a_job_that_would_fail_is_not_queued_unless_forced) {
  const std::string slurm = "$L slurm q.yaml ", missing = slurm + "--set data.files=gone.h5 ";
  expect_refused(attempt(missing + "--set init.weights=w.h5 --submit"), 3, {"gone.h5", "w.h5", "--force"});
  expect_refused(attempt(slurm + "--set init.weights=w.h5 --submit"), 6, {"init.weights"});
  expect_refused(attempt(slurm + "--array data.files=images.h5,gone.h5 --submit"), 3, {"gone.h5"});
  if (!is_built(DeviceKind::cuda)) expect_refused(attempt(slurm + "--set device=cuda --submit"), 5, {"cuda"});
  EXPECT_FALSE(std::filesystem::exists(file("arguments")));
  for (const char* how : {"-o job.sh", "--submit --force", "--submit --dependency=afterok:3"})
    EXPECT_PRED2(holds, succeed(missing + how), "warning: data.files");
  EXPECT_PRED2(holds, succeed(slurm + "--set 'data.files=$SET_BY_JOB/a.h5' --submit"), "not checked");
  EXPECT_PRED2(holds, succeed(slurm + "--output logs/%j --submit"), "directory 'logs' of --output");
  EXPECT_FALSE(holds(succeed(missing + "--set data.generate=weather --submit"), "warning"));
}

TEST_F(Submission, there_is_one_rank_per_gpu_and_idle_gpus_are_reported) {
  const std::string output = succeed("$L slurm q.yaml -N2 --gpus-per-node 4 --submit");
  EXPECT_TRUE(sbatch_got("--ntasks-per-node=4"));
  EXPECT_PRED2(holds, output, "no rank would use the 4 GPU(s)");
  succeed("$L slurm --run-dir runs/q-7 --gres=gpu:2 --submit");
  EXPECT_TRUE(sbatch_got("--ntasks-per-node=2"));
  EXPECT_PRED2(holds, succeed("$L slurm q.yaml -N2 --gpus-per-node 4 --ranks-per-node 1"),
               "6 GPU(s) would be idle");
}

TEST_F(Submission, options_per_gpu_become_options_per_node_and_rank) {
  for (const std::string size :
       {"--gpus-per-node 2", "--ntasks-per-gpu=1 --gpus 2", "--ntasks-per-gpu=1 -n2"}) {
    succeed("$L slurm q.yaml --submit --cpus-per-gpu 7 " + size);
    EXPECT_TRUE(sbatch_got("--ntasks-per-node=2") && sbatch_got("--cpus-per-task=7")) << size;
    EXPECT_FALSE(holds(text_of(file("arguments")), "-per-gpu"));
  }
  succeed("$L slurm --run-dir runs/q-7 --cpus-per-rank 3 --submit");
  EXPECT_TRUE(sbatch_got("--cpus-per-task=3"));
  expect_refused(attempt("$L slurm q.yaml --cpus-per-gpu 4"), 2, {"--gpus-per-node"});
}

TEST_F(Submission, the_defaults_fit_the_nodes_and_give_what_the_site_would) {
  succeed("$L slurm q.yaml --gpus=8 --submit");
  EXPECT_TRUE(sbatch_got("--nodes=2") && sbatch_got("--gpus-per-node=4") && sbatch_got("--cpus-per-task=4"));
  succeed("$L slurm q.yaml --gpus=8 -p big --submit");
  EXPECT_TRUE(sbatch_got("--nodes=1") && sbatch_got("--ntasks-per-node=8"));
  succeed("DEFAULTS=JobDefaults=DefCpuPerGPU=12 $L slurm q.yaml --gres=gpu:2 --submit");
  EXPECT_TRUE(sbatch_got("--cpus-per-task=12"));
  succeed("CPUS=12 $L slurm q.yaml --gres=gpu:4 --submit");
  EXPECT_TRUE(sbatch_got("--cpus-per-task=3"));
}

TEST_F(Submission, a_job_passes_on_the_variables_of_the_site_but_not_its_own) {
  const std::string submit =
      "SLURM_CPU_BIND=mask_cpu:0x1 SLURM_MEM_PER_NODE=1 SLURM_GPUS=1 SLURM_ARRAY_JOB_ID=3 PMIX_RANK=0 "
      "SLURM_CONF=c SLURM_MPI_TYPE=pmix PMIX_MCA_gds=hash $L slurm q.yaml --submit";
  succeed("SLURM_JOB_ID=3 " + submit);
  for (const char* name : {"SLURM_JOB_ID", "SLURM_CPU_BIND", "SLURM_MEM", "SLURM_GPUS", "ARRAY", "PMIX_RANK"})
    EXPECT_FALSE(holds(text_of(file("variables")), name)) << name;
  for (const char* kept : {"SLURM_CONF=c", "SLURM_MPI_TYPE=pmix", "PMIX_MCA_gds=hash"})
    EXPECT_PRED2(holds, text_of(file("variables")), kept);
  succeed(submit);
  EXPECT_PRED2(holds, text_of(file("variables")), "SLURM_CPU_BIND") << "outside a job, it is the user's";
}

TEST_F(Submission, options_of_srun_reach_only_the_launch_and_are_kept) {
  succeed("$L slurm q.yaml --launcher srun --mpi pmix --srun-options \"--environment='a b,c' -l\" --submit");
  EXPECT_FALSE(holds(text_of(file("arguments")), "--environment"));
  succeed("$L slurm --run-dir runs/q-7 --submit");
  EXPECT_PRED2(holds, text_of(file("job.sh")), "srun_options=(--job-name=lockstep '--environment=a b,c' -l)");
  expect_refused(attempt("$L slurm q.yaml --srun-options=-l --launcher mpirun"), 2, {"--launcher srun"});
}

TEST_F(Submission, a_script_sees_all_gpus_of_its_job_or_is_told_so) {
  write_text(file("project/python"), "#!/bin/sh\necho sees $CUDA_VISIBLE_DEVICES.\n");
  const auto run = [&](const std::string& variables) {
    return succeed("chmod +x python; LOCKSTEP_NODE_GPUS=4 " + variables + " $L run --python ./python q.yaml");
  };
  const std::string step = "SLURM_GPUS_ON_NODE=4 SLURM_STEP_GPUS=0,1,2,3 ";
  EXPECT_EQ(run(step + "CUDA_VISIBLE_DEVICES=0,1,2,3"), "sees 0,1,2,3.\n");
  EXPECT_EQ(run(step + "CUDA_VISIBLE_DEVICES=2 PSSLURM_BIND_GPUS=2"), "sees 0,1,2,3.\n");
  const std::string chosen = run(step + "CUDA_VISIBLE_DEVICES=1 PSSLURM_BIND_GPUS=2");
  for (const char* text : {"see 1 of the job's 4 GPU(s)", "--gpu-bind", "sees 1.\n"})
    EXPECT_PRED2(holds, chosen, text);
  EXPECT_PRED2(holds, run(""), "add --gpus-per-node");
}

TEST_F(Submission, the_mpi_plugin_and_the_container_are_checked) {
  const std::string slurm = "$L slurm q.yaml --submit ";
  expect_refused(attempt(slurm + "--mpi bogus --mounts /data"), 2, {"bogus", "needs a container", "--force"});
  expect_refused(attempt(slurm + "--apptainer nope.sif"), 3, {"nope.sif"});
  for (const char* accepted : {"--mpi bogus --apptainer nope.sif --force", "--mpi pmix --pyxis team/image",
                               "--apptainer docker://image", "--apptainer '$SET_BY_JOB/a.sif'"})
    succeed(slurm + accepted);
}

TEST_F(Submission, resubmitting_elsewhere_keeps_container_paths_and_prints_the_typed_size) {
  write_text(file("project/a.sif"), "");
  succeed("$L slurm q.yaml -N1-2 --spare-nodes 1 --apptainer a.sif --mounts d:/d --submit --force");
  const std::string output = succeed("$L slurm --run-dir ../project/runs/q-7", "other");
  for (const char* text :
       {"with --nodes=1-2 --spare-nodes=1 --ntasks-per-node=1 ", "/project/a.sif)", "/project/d)"})
    EXPECT_PRED2(holds, output, text);
}

TEST_F(Submission, doctor_accepts_data_that_will_be_generated) {
  const std::string output =
      attempt("$L doctor q.yaml --set data.files=w.h5 --set data.generate=weather").output;
  EXPECT_PRED2(holds, output, "training will generate 'w.h5'");
  EXPECT_FALSE(holds(output, "no file")) << output;
}

TEST_F(Submission, threads_follow_the_cores_of_each_start_unless_they_are_set) {
  if (usable_cores() < 2) GTEST_SKIP() << "needs two cores and OpenMP";
  const std::string train = "SLURM_CPUS_PER_TASK=2 $L train q.yaml ";
  succeed(train + "--run-dir a");
  EXPECT_PRED2(holds, stored("a"), "threads: 2  # automatic");
  succeed("$L train --resume --run-dir a --set train.steps=4");
  EXPECT_PRED2(holds, stored("a"), "threads: 1 ");
  for (const char* setting : {"train.reproducible=true", "device." LOCKSTEP_TEST_DEVICE ".threads=1"})
    EXPECT_PRED2(holds, succeed(train + "--dry-run --set " + setting), "threads: 1 ");
}

TEST_F(Submission, a_run_resumes_without_its_recipe_from_any_directory_and_after_a_move) {
  write_recipe("0.05",
               "compress: {rules: ['*=topk'], exact_steps: 0, min_elements: 1, topk: {density: 0.3}}\n");
  const std::string expected = hash_in(succeed("$L train q.yaml --set train.steps=6"));
  succeed(
      "$L train q.yaml --set 'data.files=im*.h5' --run-dir a && rm q.yaml && cp -a a b && cp -a a ../moved");
  write_text(file("other/images.h5"), "another file of the same name");
  const std::string resume = "$L train --resume --set train.steps=6 --run-dir ";
  succeed("$L eval ../project/a", "other");
  expect_refused(attempt(resume + "../moved --set data.files=images.h5", "other"), 3, {"images.h5"});
  for (const char* run : {"../project/a", "../moved"})
    EXPECT_EQ(hash_in(succeed(resume + run, "other")), expected) << run;
  std::filesystem::rename(file("project"), file("renamed [1]"));
  EXPECT_EQ(hash_in(succeed(resume + "'../renamed [1]/b'", "bin")), expected);
}

}  // namespace
}  // namespace lockstep::cli::submission_test
