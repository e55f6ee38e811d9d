// The batch script: its launch line, exit codes, signals and requeueing.
#include "slurm/sweep.h"
#include "tests/slurm/batch_script.h"

namespace lockstep::slurm::script_test {
namespace {

namespace fs = std::filesystem;

const Job kPlain{.name = "q", .recipe = "q.yaml"};
/// Makes a checkpoint of the given name the newest.
std::string saving(const std::string& name) {
  return "'mkdir -p runs/q-7/checkpoints; ln -sfn " + name + " runs/q-7/checkpoints/latest' ";
}

TEST_F(BatchScript, names_reach_the_program_as_they_are) {
  const std::string odd = "it's a \"$HOME\" \\ `id`\n#1";
  const Job job{.name = "q",
                .program = odd,
                .recipe = odd,
                .run_directory = odd,
                .settings = {"data.files=[" + odd + "]"}};
  fs::create_symlink("lockstep", place("bin/" + odd));
  EXPECT_EQ(run(job, "CODE=2"), 2) << read_all(place("log"));
  std::string expected;
  for (const std::string& word : {odd, std::string("train"), odd, std::string("--run-dir"), odd,
                                  std::string("--resume"), std::string("--set"), "data.files=[" + odd + "]"})
    expected += word + '\0';
  EXPECT_TRUE(read_all(place("words")).ends_with(expected)) << read_all(place("words"));
}

TEST_F(BatchScript, mpirun_is_told_how_many_ranks_the_job_has) {
  Job job = kPlain;
  job.launcher.kind = launch::JobLauncher::Kind::open_mpi;
  const std::string places = "CODE=2 SLURM_CPUS_PER_TASK=8 SLURM_JOB_NUM_NODES=3 SLURM_NTASKS_PER_NODE=4 ";
  EXPECT_EQ(run(job, places), 2) << read_all(place("log"));
  EXPECT_TRUE(read_all(place("line")).starts_with("-n 12 --map-by slot:PE=8 ")) << read_all(place("line"));
  EXPECT_EQ(run(job, places + "SMT=1"), 2);
  EXPECT_TRUE(has("line", "-n 12 --bind-to none ")) << "8 CPUs may be 4 cores";
  EXPECT_EQ(run(job, places + "SLURM_NTASKS=6"), 2) << read_all(place("log"));
  EXPECT_TRUE(read_all(place("line")).starts_with("-n 6 ")) << "sbatch --ntasks";
}

TEST_F(BatchScript, ranks_follow_the_nodes_that_the_job_got_whatever_another_job_left_behind) {
  for (const bool mpirun : {false, true}) {
    Job job = kPlain;
    if (mpirun) job.launcher.kind = launch::JobLauncher::Kind::open_mpi;
    for (const char* inherited : {"1", "3", "9"}) {
      const std::string places = "CODE=2 SLURM_JOB_NUM_NODES=4 SLURM_NTASKS_PER_NODE=2 SLURM_NTASKS=";
      EXPECT_EQ(run(job, places + inherited), 2) << read_all(place("log"));
      EXPECT_TRUE(has("line", mpirun ? "-n 8 " : "--ntasks=8")) << inherited;
      fs::remove(place("line"));
    }
  }
}

TEST_F(BatchScript, permanent_errors_end_the_job_and_clean_stops_requeue_it) {
  EXPECT_EQ(run(kPlain, "CODE=0", "record done 0"), 0);
  EXPECT_EQ(run(kPlain, "CODE=3"), 3);
  EXPECT_EQ(calls(), "");
  EXPECT_EQ(run(kPlain, "CODE=75"), 75) << "RequeueExit may name it";
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(BatchScript, setup_reaches_the_ranks_and_its_failure_ends_the_job) {
  Job job = kPlain;
  job.setup = {"export A='b c' # comment", "export SLURM_MPI_TYPE=pmi2"};
  EXPECT_EQ(run(job, "CODE=3 SLURM_EXPORT_ENV=NONE", "echo $A $SLURM_EXPORT_ENV $1"), 3);
  EXPECT_TRUE(has("log", "b c ALL --mpi=pmi2"));
  job.launcher.mpi_is_set = true;
  EXPECT_EQ(run(job, "CODE=3"), 3);
  EXPECT_TRUE(has("words", "--mpi=pmix"));
  job.setup = {"false", "true"};
  EXPECT_EQ(run(job, "CODE=3"), 2);
  EXPECT_TRUE(has("log", "slurm.setup failed: false"));
}

TEST_F(BatchScript, mpi_uses_tcp_beside_nccl_unless_the_user_chose) {
  const auto pml = [&](const Job& job, const std::string& expected) {
    EXPECT_EQ(run(job, "CODE=3 OMPI_MCA_pml=", "echo \"pml=$OMPI_MCA_pml.\""), 3);
    return has("log", "pml=" + expected + ".");
  };
  EXPECT_TRUE(pml({.name = "q"}, ""));
  EXPECT_TRUE(pml({.name = "q", .mpi_over_tcp = true}, "ob1"));
  EXPECT_TRUE(pml({.name = "q", .setup = {"export OMPI_MCA_pml=ucx"}, .mpi_over_tcp = true}, "ucx"));
}

TEST_F(BatchScript, containers_mount_the_run_directory) {
  Job job{.name = "q", .apptainer = "a.sif", .mounts = {"/data", "/x:/y"}};
  const std::string mounts = "/work/runs/q-7,/data:/data,/x:/y ";
  EXPECT_EQ(run(job, "CODE=3", "echo \"$*\""), 3);
  EXPECT_TRUE(has("log", "/work/runs/q-7 mounts=,/data:/data,/x:/y python= apptainer=a.sif -- train"));
  job.pyxis.swap(job.apptainer);
  EXPECT_EQ(run(job, "CODE=3", "echo \"$*\""), 3);
  EXPECT_TRUE(has("log", "--container-image=a.sif"));
  EXPECT_TRUE(has("log", mounts + "--container-workdir"));
  EXPECT_FALSE(has("log", "--container-name")) << "pyxis removes only containers without a name";
}

TEST_F(BatchScript, the_lockstep_of_the_image_supervises_if_the_host_has_none) {
  tool("apptainer", R"(echo a banner; shift 5; "$@")");
  tool("rank", "exit 3");
  Job job{.name = "q", .program = "/only/in/the/image", .apptainer = "a.sif"};
  EXPECT_EQ(run(job, "CODE=0", "wrapped rank"), 3);
  EXPECT_TRUE(has("line", "a.sif lockstep rank-wrapper"));
  EXPECT_EQ(run(job, "CODE=0", "wrapped '' --version"), 78);
  EXPECT_TRUE(has("log", "\nlockstep 0.")) << "the wrapper runs its own executable";
  job.pyxis.swap(job.apptainer);
  EXPECT_EQ(run(job, "CODE=75"), 75);
  EXPECT_TRUE(has("supervisor", "--container-image=a.sif"));
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(BatchScript, a_missing_supervisor_is_reported_before_any_launch) {
  EXPECT_EQ(run({.name = "q", .program = "/removed/lockstep"}, "CODE=0"), 78);
  EXPECT_TRUE(has("log", "needs Lockstep 0.6 or later on this node or in the container: /removed/lockstep"));
  EXPECT_FALSE(fs::exists(place("words")));
}

TEST_F(BatchScript, the_ranks_can_save_if_the_supervisor_dies) {
  const std::string ranks =
      "trap 'sleep; echo saved; exit' USR1; kill -KILL $(pgrep -P $PPID -x lockstep); while :; do sleep; "
      "done";
  EXPECT_EQ(run(kPlain, "CODE=0", ranks), 78);
  EXPECT_TRUE(has("log", "saved"));
}

TEST_F(BatchScript, signals_to_all_processes_spare_the_supervisor) {
  EXPECT_EQ(run(kPlain, "CODE=75",
                "for name in INT HUP TERM USR1 USR2; do kill -$name $(pgrep -P $PPID -x lockstep); done"),
            75);
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(BatchScript, container_paths_expand_variables_but_not_commands) {
  const Job job{.name = "q", .pyxis = "${IMAGE}.sqsh", .mounts = {"~/d", "$DATA/$(id)$:/y:ro"}};
  std::ofstream(place("work/a.sqsh")) << "";
  EXPECT_EQ(run(job, "CODE=3 HOME=/h IMAGE=a DATA='/b c'"), 3);
  EXPECT_TRUE(has("words", "/work/a.sqsh"));
  EXPECT_TRUE(has("words", ",/h/d:/h/d,/b c/$(id)$:/y:ro"));
  for (const std::string unset : {"IMAGE= DATA=a", "IMAGE=a DATA="})
    EXPECT_EQ(run(job, "CODE=3 HOME=/h " + unset), 2);
}

TEST_F(BatchScript, each_mpirun_gets_its_own_options) {
  Job job{
      .name = "q", .nodes = 2, .spare_nodes = 1, .launcher = {.kind = launch::JobLauncher::Kind::open_mpi}};
  EXPECT_EQ(run(job, "CODE=3", "echo $OMPI_MCA_orte_launch_agent"), 3);
  EXPECT_TRUE(has("line", "--enable-recovery --host n1:1,n2:1 "));
  EXPECT_TRUE(has("log", "orted"));
  EXPECT_EQ(run(job, "CODE=3 VERSION=5.0.1", "echo $PRTE_MCA_prte_launch_agent"), 3);
  EXPECT_TRUE(has("line", "--runtime-options recoverable,error-nonzero-status=false"));
  EXPECT_TRUE(has("log", "prted"));
  job.launcher.kind = launch::JobLauncher::Kind::hydra;
  EXPECT_EQ(run(job, "CODE=3"), 3);
  EXPECT_TRUE(has("line", "-n 2 -disable-auto-cleanup -hosts n1,n2 -ppn 1 "));
}

TEST_F(BatchScript, a_task_of_an_array_is_requeued_alone) {
  EXPECT_EQ(run(kPlain, "CODE=75 SLURM_ARRAY_JOB_ID=5 SLURM_ARRAY_TASK_ID=2"), 75);
  EXPECT_EQ(calls(), "requeue 5_2\n");
  EXPECT_EQ(run(kPlain, "CODE=75 SLURM_ARRAY_JOB_ID=5 SLURM_ARRAY_TASK_ID=2 STATE='RUNNING JobId=6'"), 75);
  EXPECT_EQ(calls(), "requeue 7\n") << "the variables are those of the task that has submitted this job";
}

TEST_F(BatchScript, three_starts_without_a_newer_checkpoint_are_enough) {
  const auto restart = [&](int count, const std::string& meanwhile = "") {
    return run(kPlain, "CODE=75 SLURM_RESTART_COUNT=" + std::to_string(count) +
                           " MEANWHILE=" + (meanwhile.empty() ? "'' " : meanwhile));
  };
  EXPECT_EQ(restart(0), 75);
  EXPECT_EQ(restart(1), 75);
  EXPECT_EQ(restart(2, saving("step-5")), 75) << "one was written";
  EXPECT_EQ(restart(3), 75);
  EXPECT_EQ(restart(4), 75);
  (void)calls();
  EXPECT_EQ(restart(5), 78);
  EXPECT_EQ(calls(), "");
  EXPECT_EQ(restart(0), 75) << "submitted again, it has three more";
}

TEST_F(BatchScript, a_template_keeps_the_recipe_of_its_first_start) {
  tool("sync", "exit 1");  // as on a file system without fsync()
  for (const char* text : {"first", "edited"}) {
    std::ofstream(place("work/q.yaml")) << text;
    EXPECT_EQ(run(kPlain, "CODE=2 MEANWHILE='cp \"${@: -4:1}\" ../trained'"), 2);
    EXPECT_EQ(read_all(place("trained")), "first");
  }
}

TEST_F(BatchScript, a_cancelled_job_stays_cancelled_and_a_preempted_one_goes_on) {
  const std::string told = "CODE=75 MEANWHILE='kill -TERM $PPID' ";
  EXPECT_EQ(run(kPlain, told + "STATE=COMPLETING"), 75);
  EXPECT_EQ(calls(), "");
  for (const char* state : {"STATE=RUNNING", "STATE='COMPLETING Reason=TimeLimit'"}) {
    EXPECT_EQ(run(kPlain, told + state), 75);
    EXPECT_EQ(calls(), "requeue 7\n") << state;
  }
}

TEST_F(BatchScript, a_warning_is_passed_on_to_the_launcher) {
  const std::string ranks =
      "MEANWHILE='trap \"exit 75\" USR1; kill -USR2 $PPID; while :; do sleep 0.1; done' ";
  EXPECT_EQ(run(kPlain, ranks + "CODE=0"), 75);
  EXPECT_EQ(calls(), "requeue 7\n");
}

TEST_F(BatchScript, a_warning_reaches_the_launcher_only_after_the_ranks_have_connected) {
  // The ranks connect in the supervisor's fifth second after the stop request.
  std::ofstream(place("seconds")) << "";
  tool("sleep", R"sh(/bin/sleep 0.02; [ -s runs/q-7/.exit-*.stop ] && echo >>../seconds || exit 0
(($(wc -l <../seconds) != 5)) || echo '{"status": "running"}' >runs/q-7/outcome.json)sh");
  const std::string ranks =
      "trap 'echo signalled after $(wc -l <../seconds) s; exit 75' USR1; kill -USR2 $PPID; "
      "while :; do /bin/sleep 0.01; done";
  EXPECT_EQ(run(kPlain, "CODE=0", ranks), 75);
  const std::string log = read_all(place("log"));
  const std::string_view signalled = "signalled after ";
  ASSERT_TRUE(has("log", std::string(signalled)));
  EXPECT_GE(std::stoi(log.substr(log.find(signalled) + signalled.size())), 5) << log;
}

TEST_F(BatchScript, each_task_of_a_sweep_has_its_setting_and_a_folder_named_by_it) {
  Job job = kPlain;
  job.sweep = sweep_tasks({"rate.peak=0.1,0.2", "run.seed=1,2"});
  EXPECT_EQ(run(job, "CODE=3 SLURM_ARRAY_JOB_ID=5 SLURM_ARRAY_TASK_ID=2"), 3) << read_all(place("log"));
  const std::string words = read_all(place("words"));
  using namespace std::string_literals;
  EXPECT_NE(
      words.find("runs/q-5/rate.peak=0.2,run.seed=1\0--resume\0--set\0rate.peak=0.2\0--set\0run.seed=1\0"s),
      std::string::npos)
      << words;
}

}  // namespace
}  // namespace lockstep::slurm::script_test
