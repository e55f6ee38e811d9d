// `lockstep slurm`: what it takes from the recipe and the command line, and what it leaves to sbatch. What
// becomes of the jobs is tested on a real Slurm in tests/cluster.
#include "tests/cli/program_test.h"

namespace lockstep::cli::slurm_test {
namespace {

class SlurmCommand : public ProgramTest {
 protected:
  SlurmCommand() {
    write_images(
        "q.yaml", "mlp",
        "device: " LOCKSTEP_TEST_DEVICE
        "\nslurm: {nodes: 1, ranks_per_node: 2, time: 1:00:00, launcher: srun, options: [--qos=high]}\n");
    write_text(file("sbatch"),
               "#!/bin/bash\ncp \"${@: -1}\" " + file("submitted") + "; echo \"4711;here\"\n");
    write_text(file("refuses"), "#!/bin/bash\necho 'sbatch: error: no such account' >&2; exit 1\n");
  }
  /// The command in a shell whose sbatch only keeps what it is given.
  [[nodiscard]] Ran slurm(const std::string& words) const {
    return shell("export XDG_STATE_HOME=" + file("state") + " PATH=" + file("bin") + ":$PATH; mkdir -p " +
                 file("bin") + "; cp " + file("sbatch") + " " + file("bin/sbatch") + "; chmod +x " +
                 file("bin/sbatch") + "; $L slurm " + file("q.yaml") + " " + words);
  }
};

TEST_F(SlurmCommand, the_command_line_overrides_the_recipe_and_what_is_unknown_goes_to_sbatch) {
  const Ran ran = slurm("-N 2 --cpus-per-rank 8 --comment 'two words' --mem=8G --set rate.peak=0.1");
  EXPECT_EQ(ran.code, 0) << ran.output;
  for (const char* line : {"--nodes=2\n", "--ntasks-per-node=2\n", "--cpus-per-task=8\n", "--time=1:00:00\n",
                           "--qos=high\n", "--comment \"two words\"\n", "--mem=8G\n"})
    EXPECT_PRED2(holds, ran.output, std::string("\n#SBATCH ") + line);
  EXPECT_PRED2(holds, ran.output,
               "settings=(--set rate.peak=0.1 --set device." LOCKSTEP_TEST_DEVICE ".threads=\"$cpus\")\n");
}

TEST_F(SlurmCommand, a_rank_computes_on_all_cores_that_options_of_sbatch_reserve) {
  const std::string threads = "device." LOCKSTEP_TEST_DEVICE ".threads=\"$cpus\"";
  for (const char* words : {"", "-c 8", "-c8", "--cpus-per-task=8", "--cpus-per-task 8"})
    EXPECT_PRED2(holds, slurm(words).output, threads) << words;
  for (const char* words : {"-c 1", "--cpus-per-rank 8 -c 1"})
    EXPECT_FALSE(holds(slurm(words).output, threads)) << words;
}

TEST_F(SlurmCommand, a_gpu_rank_gets_cores_for_its_threads) {
  EXPECT_PRED2(holds, slurm("").output, "--cpus-per-task=1\n");
  EXPECT_PRED2(holds, slurm("--gres=gpu:2 --set data.threads=4").output, "--cpus-per-task=7\n");
  for (const char* words : {"--gpus-per-node=a100:2", "--gpus-per-node a100:2"})
    EXPECT_PRED2(holds, slurm(words).output, "--ntasks-per-node=2\n#SBATCH --cpus-per-task=4\n") << words;
  EXPECT_PRED2(holds, slurm("--gpus-per-node 2 --cpus-per-rank 1").output, "--cpus-per-task=1\n");
}

TEST_F(SlurmCommand, a_node_range_keeps_the_sizes_that_the_batch_allows) {
  const Ran ran = slurm("--doctor -N 2-6 --spare-nodes 1 --set batch.global=24 --set batch.microbatch=0");
  for (const char* text : {"--nodes=3-7\n#SBATCH --no-kill\n", "node_counts=(6 {4..2})",
                           "such as 5: ", "\ndoctor=1", "slurm.doctor: true"})
    EXPECT_PRED2(holds, ran.output, text);
  EXPECT_PRED2(
      holds,
      slurm("-N 2-4 --set batch.global=24 --set batch.microbatch=1 --set train.reproducible=true").output,
      "node_counts=(4 2)");
  EXPECT_FALSE(holds(slurm("").output, "#SBATCH --no-kill"));
  for (const std::string range : {"2-1", "1-", "x", "1-2-3"})
    expect_refused(slurm("-N " + range), 2, {"slurm.nodes"});
  expect_refused(slurm("-N 1-2 --gpus=4"), 2, {"--gpus", "range of nodes"});
  EXPECT_PRED2(holds, slurm("-N 2 --spare-nodes 1 --gpus=4").output, "#SBATCH --gpus-per-node=2\n");
}

/// A minute and twice as long as saving took.
TEST_F(SlurmCommand, the_warning_time_is_that_of_the_recipes_own_runs) {
  const auto lead = [&](const std::string& run, const std::string& words = "") {
    const std::string saved = "echo '{\"event\": \"checkpoint\", \"seconds\": 100}' > ";
    return after(shell("export XDG_STATE_HOME=" + file("state") + "; mkdir -p '" + run + "'; " + saved + "'" +
                       run + "/metrics.jsonl'; $L slurm " + file("q.yaml") + " " + words)
                     .output,
                 "--signal=B:USR1@")
        .substr(0, 3);
  };
  EXPECT_EQ(lead("runs/q-4711"), "260");
  EXPECT_EQ(lead("runs/q-4711/rate.peak=0.1"), "260") << "of a sweep";
  EXPECT_EQ(lead("own/rate.peak=0.1", "--run-dir own"), "260");
  for (const char* other : {"runs/q-large-4711", "runs/q-", "runs/q-scaling"})
    EXPECT_EQ(lead(other), "120") << other;
}

TEST_F(SlurmCommand, a_job_is_submitted_and_says_where_its_files_are) {
  const Ran ran = slurm("--submit --array rate.peak=0.1,0.2");
  EXPECT_EQ(ran.code, 0) << ran.output;
  EXPECT_PRED2(holds, ran.output, "submitted job 4711: run directory runs/q-4711, log q-4711_*.out");
  EXPECT_PRED2(holds, text_of(file("submitted")), "run+=/rate.peak=0.2 settings+=(--set rate.peak=0.2)");
}

TEST_F(SlurmCommand, prints_the_runtime_of_the_templates_without_a_config) {
  for (const std::string launcher : {"srun", "mpirun"}) {
    const Ran ran = shell("$L slurm --print-runtime " + launcher + " >" + file("runtime") + " && bash -n " +
                          file("runtime"));
    EXPECT_EQ(ran.code, 0) << ran.output;
    EXPECT_EQ(holds(text_of(file("runtime")), "launch+=(srun "), launcher == "srun");
  }
  EXPECT_EQ(shell("$L slurm --print-runtime jsrun").code, 2);
}

/// With these options people want to know what sbatch says; that of a job that failed is no refusal.
TEST_F(SlurmCommand, answers_of_sbatch_itself_are_passed_on) {
  write_text(file("sbatch"),
             "#!/bin/bash\n[[ $* == *--wait* ]] && code=7\necho \"4711 ${*%/*}\"; exit $code\n");
  const Ran waited = slurm("--submit --wait");
  EXPECT_EQ(waited.code, 7);
  EXPECT_TRUE(waited.output.starts_with("4711 --wait ")) << waited.output;
  const Ran bare = slurm("--submit --parsable");
  EXPECT_EQ(bare.code, 0);
  EXPECT_TRUE(bare.output.starts_with("4711 --parsable ")) << bare.output;
  EXPECT_TRUE(slurm("--submit --test-only").output.starts_with("4711 --test-only "));
}

TEST_F(SlurmCommand, the_log_has_the_name_that_options_of_sbatch_give_it) {
  const std::pair<const char*, const char*> logs[] = {
      {"--job-name=night", "night-4711.out"},
      {"-J night", "night-4711.out"},
      {"--output logs/%j.txt", "logs/4711.txt"},
      {"--output=%x.%A.%a --array rate.peak=1,2", "q.4711.*"}};
  for (const auto& [options, log] : logs)
    EXPECT_PRED2(holds, slurm(std::string("--submit ") + options).output, std::string(", log ") + log + "\n");
}

TEST_F(SlurmCommand, what_training_would_refuse_is_refused_before_it_waits_in_the_queue) {
  expect_refused(slurm("--nodes 0"), 2, {"slurm.nodes"});
  expect_refused(slurm("--array rate.peek=1"), 2, {"rate.peek", "rate.peak"});
  expect_refused(slurm("--time soon"), 2, {"soon"});
  expect_refused(slurm("--account $'a\\nb'"), 2, {"line break"});
  expect_refused(slurm("--nodes 3"), 2, {"6 ranks share 4 microbatches"});
  EXPECT_EQ(slurm("--nodes 3 --ntasks=4").code, 0);
  expect_refused(slurm("--array sync.name=bulk,local_sgd --set compress.name=dgc"), 2,
                 {"local_sgd", "compress"});
  write_text(file("sbatch"), text_of(file("refuses")));
  expect_refused(slurm("--submit"), 2, {"no such account", "rejected the job"});
}

TEST_F(SlurmCommand, a_dry_run_refuses_what_training_would) {
  expect_refused(shell("$MPI -n 2 $L train " + file("q.yaml") +
                       " --dry-run --set sync.name=local_sgd --set compress.name=dgc"),
                 2, {"local_sgd", "compress"});
}

TEST_F(SlurmCommand, every_command_lists_the_same_conflicts) {
  const std::string wrong =
      " " + file("q.yaml") + " --set sync=diloco --set sync.diloco.fragments=3 --set compress=onebit_adam";
  const std::vector<std::pair<std::string, int>> commands{
      {"train --dry-run", 2},   {"train", 2},   {"slurm", 2},
      {"scale --ranks 1,2", 2}, {"doctor", 77}, {"forecast --ranks 2 --compute-ms 10", 0}};
  for (const auto& [command, code] : commands) {
    const Ran ran = shell("$L " + command + wrong);
    EXPECT_EQ(ran.code, code) << command << ran.output;
    for (const char* conflict : {"fragments do not divide", "compressor 'onebit_adam'"})
      EXPECT_PRED2(holds, ran.output, conflict);
  }
}

TEST_F(SlurmCommand, training_takes_no_notice_of_the_section) {
  run("$L train " + file("q.yaml") + " --run-dir " + file("run") + " --set train.steps=1");
  EXPECT_FALSE(holds(text_of(file("run/config.yaml")), "slurm"));
  const std::string longer = run("$L train " + file("q.yaml") + " --run-dir " + file("run") +
                                 " --resume --set train.steps=2 --set slurm.time=9:00:00");
  EXPECT_PRED2(holds, longer, "train.steps 1, now 2");
  EXPECT_FALSE(holds(longer, ", now 9:00:00"));
  EXPECT_PRED2(holds, longer, "'slurm.time' has no effect");
}

}  // namespace
}  // namespace lockstep::cli::slurm_test
