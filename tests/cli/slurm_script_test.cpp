// `lockstep slurm -- train.py`: the command line, the checks before submission, and resubmission.
#include "tests/cli/program_test.h"

namespace lockstep::cli::slurm_script_test {
namespace {

class SlurmScript : public ProgramTest {
 protected:
  SlurmScript() {
    write_text(file("train.py"), "");
    write_text(file("sbatch"), "#!/bin/bash\necho 4711\n");
    run("chmod +x " + file("sbatch"));
  }
  /// In the scratch directory, whose programs come first on the PATH.
  [[nodiscard]] Ran in_scratch(const std::string& command) const {
    return shell("cd " + file("") + "; export XDG_STATE_HOME=$PWD PATH=$PWD:$PATH; " + command);
  }
  [[nodiscard]] Ran slurm(const std::string& words) const { return in_scratch("$L slurm " + words); }
};

TEST_F(SlurmScript, options_go_to_sbatch_to_run_and_to_the_script) {
  const Ran ran = slurm(
      "-N 3 --gpus-per-task 1 --ranks-per-node 4 --exclusive --checkpoints out --python py --cpu-backend "
      "gloo "
      "--set slurm.time=30 --set compress.name=powersgd --apptainer a.sif -- train.py --nodes 9 -o 'a,b c' "
      "--");
  EXPECT_EQ(ran.code, 0) << ran.output;
  for (const char* text :
       {"--job-name=train\n", "#SBATCH --nodes=3\n", "#SBATCH --gpus-per-node=4\n", "#SBATCH --time=30\n",
        "#SBATCH --exclusive\n", "$(printf %s out)", "directories+=(\"$saves\")",
        "\nsettings=(--set compress.name=powersgd)\n", "train.py --nodes 9 -o 'a,b c' --)"})
    EXPECT_PRED2(holds, ran.output, text);
  for (const char* option : {"--python=py", "--cpu-backend=gloo"})
    EXPECT_PRED2(holds, after(ran.output, "\nscript=("), option);
  EXPECT_FALSE(holds(ran.output, "#SBATCH --gpus-per-task"));
  EXPECT_FALSE(holds(ran.output, "note:"));
  EXPECT_PRED2(holds, slurm("-- -m project.fit").output, "add --checkpoints DIR");
}

TEST_F(SlurmScript, a_gpu_job_is_submitted_by_any_build_and_repeated_from_any_directory) {
  const Ran first = slurm(
      "-N 3 --gpus-per-node 4 --qos=high --checkpoints out --freeze off --submit -- train.py 'a: #b' 1");
  EXPECT_EQ(first.output, "submitted job 4711: run directory runs/train-4711, log train-4711.out\n");
  const Ran again = in_scratch("cd runs; $L slurm --run-dir train-4711 -t 5");
  for (const char* text : {"--nodes=3\n", "--qos=high\n", "--time=5\n", "script=(-- train.py 'a: #b' 1)",
                           "/runs/train-4711\n", "printf %s out"})
    EXPECT_PRED2(holds, again.output, text);
  EXPECT_FALSE(holds(again.output, "warning"));
}

TEST_F(SlurmScript, restart_arguments_are_checked_and_stored) {
  EXPECT_EQ(slurm("--on-restart '--resume {checkpoint}' --checkpoints out --submit -- train.py").code, 0);
  EXPECT_PRED2(holds, slurm("--run-dir runs/train-4711").output,
               "script=('--on-restart=--resume {checkpoint}' --");
  expect_refused(slurm("--on-restart '--resume {ckpt}' -- train.py"), 2, {"unknown placeholder {ckpt}"});
  expect_refused(slurm("--on-restart '--resume \"a' -- train.py"), 2, {"unclosed quote"});
  expect_refused(in_scratch("$L run --on-restart --resume train.py"), 2, {"add --checkpoints DIR"});
}

TEST_F(SlurmScript, the_resume_argument_of_a_known_trainer_is_suggested) {
  write_text(file("options.py"), "parser.add_argument('--resume-from', default=str())");
  for (const auto& [source, argument] : std::vector<std::pair<std::string, std::string>>{
           {"add_argument('--resume', type=str)\nadd_argument('-v', action='store_true')",
            "--resume {checkpoint}"},
           {"add_argument(\"--resume\", help='(all)',\n action='store_true')", "--resume"},
           {"from options import parser", "--resume-from {checkpoint}"},
           {"HfArgumentParser(x)\ntrain(args.resume_from_checkpoint)",
            "--resume_from_checkpoint {checkpoint}"},
           {"LightningCLI(Model)", "--ckpt_path {checkpoint}"},
           {"import hydra\nfit(ckpt_path=cfg.get(\"ckpt_path\"))", "ckpt_path={checkpoint}"},
           {"if init_from == 'resume':", "--init_from=resume"}}) {
    write_text(file("train.py"), source);
    EXPECT_PRED2(holds, slurm("-- train.py").output, "itself, add --on-restart '" + argument + "'\n");
  }
  EXPECT_PRED2(holds, slurm("-- -m trl.scripts.sft").output, "'--resume_from_checkpoint {checkpoint}'\n");
  for (const char* words : {"-- train.py --init_from=resume", "--on-restart=-r -- train.py", "-- -m other"})
    EXPECT_FALSE(holds(slurm(words).output, "itself, add --on-restart")) << words;
}

TEST_F(SlurmScript, mistakes_are_rejected_before_submission) {
  EXPECT_PRED2(holds, slurm("--submit -- gone.py").output, "the job would fail: the script 'gone.py'");
  EXPECT_EQ(slurm("--submit --force -- gone.py").code, 0);
  expect_refused(slurm("-- torchrun train.py"), 2, {"'torchrun' is not a script"});
  expect_refused(slurm("--set rate.peak=1 -- train.py"), 2, {"rate.peak"});
  expect_refused(slurm("--cpu-backend mpi -- train.py"), 2, {"gloo"});
  expect_refused(slurm("--array compress.name=none,topk -- train.py"), 2, {"--array"});
  expect_refused(slurm("quickstart -- train.py"), 2, {"both a config"});
  expect_refused(slurm("quickstart --checkpoints out"), 2, {"--checkpoints applies only to a script"});
}

TEST_F(SlurmScript, a_sweep_fills_arguments_settings_and_checkpoints) {
  const Ran ran = slurm(
      "--array lr=0.1,0.15 --array 'c=fp16' --checkpoints '~/out/{lr}/*.pt' --set 'compress.name={c}' -- "
      "train.py '--lr={lr}' '{other}'");
  for (const char* text : {"--array=0-1\n", "1) run+=/lr-0.15_c-fp16 settings+=(--set compress.name=fp16)",
                           "script=(-- train.py --lr=0.15 '{other}')", "\"${HOME:?}\"'/out/0.15/*.pt'"})
    EXPECT_PRED2(holds, ran.output, text);
}

TEST_F(SlurmScript, the_directory_of_a_task_depends_only_on_its_values) {
  const auto directory = [&](const std::string& values, const std::string& task) {
    const std::string rest =
        after(slurm("--array 'b=" + values + "' -- train.py '{b}' '{run}'").output, task + ") run+=/");
    return rest.substr(0, rest.find(' '));
  };
  EXPECT_EQ(directory("(1,2),[1,2]", "1"), directory("[1,2]", "0"));
  EXPECT_NE(directory("(1,2)", "0"), directory("[1,2]", "0"));
}

TEST_F(SlurmScript, a_sweep_whose_tasks_could_share_checkpoints_is_rejected) {
  for (const char* options :
       {"--array lr=1,2", "--array lr=1,2 --checkpoints out", "--array lr=1,1 --checkpoints 'o{lr}'",
        "--array lr=1,15 --checkpoints 'out/{lr}*.pt'", "--array lr=a,a/b --checkpoints '{lr}'",
        "--array lr=a,./a/ --checkpoints '{lr}'", "--array lr=1,2 --checkpoints '{run}/..'"})
    expect_refused(slurm(std::string(options) + " -- train.py '{lr}'"), 2, {"would share", "{run}"});
  expect_refused(slurm("--array 'lr=$A,b' --checkpoints '{lr}' -- train.py '{lr}'"), 2,
                 {"would be expanded"});
  expect_refused(slurm("--array lr=1,2 --checkpoints '{lr}' -- train.py"), 2, {"no argument has {lr}"});
  expect_refused(slurm("--array lr=1,2 -- train.py '{lr}' '{run}/../out'"), 2, {"would share"});
  expect_refused(slurm("-- train.py --out '{run}'"), 2, {"there is no --array"});
  expect_refused(slurm("--array lr=1,2, -- train.py '{lr}' '{run}'"), 2, {"is empty"});
  expect_refused(slurm("--array run=1,2 -- train.py '{run}'"), 2, {"which is taken"});
  expect_refused(slurm("--array 'a=[1,2' -- train.py '{a}' '{run}'"), 2, {"unclosed"});
  expect_refused(slurm("--array c=fp16,zip --set 'compress.name={c}' -- train.py '{run}'"), 2, {"zip"});
}

TEST_F(SlurmScript, options_after_the_dashes_still_go_to_sbatch) {
  const Ran ran = slurm("quickstart -- -m cyclic --qos=high");
  EXPECT_EQ(ran.code, 0) << ran.output;
  EXPECT_PRED2(holds, ran.output, "\n#SBATCH -m cyclic\n#SBATCH --qos=high\n");
}

TEST_F(SlurmScript, doctor_asks_the_driver_about_gpus_that_it_cannot_open) {
  if (holds(shell("$L --version").output, "CUDA      yes")) return;  // it opens them itself
  write_text(file("nvidia-smi"),
             "#!/bin/sh\n[ $1 = -L ] && echo 'GPU 0: H200' || echo \"GPU-1, $ERRORS, Not Active\"\n");
  const auto doctor = [&](const std::string& variables, const std::string& option) {
    return in_scratch("chmod +x nvidia-smi; unset CUDA_VISIBLE_DEVICES; " + variables + " $L doctor " +
                      option)
        .output;
  };
  EXPECT_PRED2(holds, doctor("SLURM_GPUS_ON_NODE=1 ERRORS=0", ""), "Lockstep cannot use");
  EXPECT_PRED2(holds, doctor("SLURM_GPUS_ON_NODE=1 ERRORS=0", "--for-script"), "ok    gpus");
  EXPECT_PRED2(holds, doctor("SLURM_GPUS_ON_NODE=1 ERRORS=3", "--for-script"), "3 uncorrectable ECC");
  EXPECT_PRED2(holds, doctor("SLURM_GPUS_ON_NODE=2 ERRORS=0", "--for-script"), "nvidia-smi lists 1");
}

}  // namespace
}  // namespace lockstep::cli::slurm_script_test
