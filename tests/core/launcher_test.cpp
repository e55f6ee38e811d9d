#include "core/system/launcher.h"

#include <gtest/gtest.h>

#include <map>
#include <string>

#include "core/error.h"

namespace lockstep::launcher_test {
namespace {

Variables environment(std::map<std::string, const char*> values) {
  return [values = std::move(values)](const char* name) -> const char* {
    const auto found = values.find(name);
    return found == values.end() ? nullptr : found->second;
  };
}

void check(int ranks, std::map<std::string, const char*> values) {
  check_launch(read_launch(environment(std::move(values))), ranks);
}

TEST(Launch, singletons_under_srun_are_refused) {
  EXPECT_THROW(check(1, {{"SLURM_STEP_NUM_TASKS", "4"}}), Error);
  EXPECT_THROW(check(1, {{"SLURM_NTASKS", "4"}, {"SLURM_STEP_NUM_TASKS", "2"}}), Error);
}

TEST(Launch, plain_command_in_an_allocation_is_one_rank) {
  for (const char* process : {static_cast<const char*>(nullptr), "0"}) {  // salloc, sbatch
    const Launch launch = read_launch(environment({{"SLURM_NTASKS", "4"}, {"SLURM_PROCID", process}}));
    EXPECT_EQ(launch.launcher, Launcher::none);
    EXPECT_EQ(launch.allocated_tasks, 4);
    EXPECT_NO_THROW(check_launch(launch, 1));
  }
}

TEST(Launch, hydra_on_two_nodes_reports_the_ranks_of_the_job) {
  const Launch launch = read_launch(environment(
      {{"MPI_LOCALNRANKS", "2"}, {"PMI_SIZE", "4"}, {"PMI_RANK", "1"}, {"SLURM_STEP_NUM_TASKS", "2"}}));
  EXPECT_EQ(launch.launcher, Launcher::mpirun);
  EXPECT_EQ(launch.ranks, 4);
  EXPECT_THROW(check_launch(launch, 2), Error);
}

TEST(Launch, matching_counts_pass) {
  EXPECT_NO_THROW(check(1, {}));
  EXPECT_NO_THROW(check(4, {{"SLURM_NTASKS", "4"}}));
  EXPECT_NO_THROW(check(1, {{"SLURM_NTASKS", "4"}, {"SLURM_STEP_NUM_TASKS", "1"}}));
  EXPECT_NO_THROW(check(2, {{"SLURM_NTASKS", "4"}, {"OMPI_COMM_WORLD_SIZE", "2"}}));
}

TEST(Launch, independent_copies_under_any_launcher_are_rejected) {
  const std::map<std::string, const char*> launchers[] = {
      {{"OMPI_COMM_WORLD_SIZE", "4"}},
      {{"MPI_LOCALNRANKS", "1"}, {"PMI_SIZE", "4"}, {"SLURM_STEP_NUM_TASKS", "1"}},
      {{"MPI_LOCALNRANKS", "2"}},
      {{"MV2_COMM_WORLD_SIZE", "4"}},
      {{"PMI_SIZE", "4"}, {"PMI_RANK", "0"}},
      {{"PALS_RANKID", "0"}, {"PALS_LOCAL_SIZE", "2"}},
      {{"ALPS_APP_PE", "1"}},
      {{"PMIX_RANK", "3"}},
      {{"TORCHELASTIC_RUN_ID", "none"}, {"WORLD_SIZE", "4"}}};
  for (const auto& variables : launchers) {
    EXPECT_THROW(check(1, variables), Error) << variables.begin()->first;
    EXPECT_NO_THROW(check(4, variables)) << variables.begin()->first;
  }
  EXPECT_NO_THROW(check(1, {{"MPI_LOCALNRANKS", "1"}, {"PMI_SIZE", "1"}, {"WORLD_SIZE", "4"}}));
  EXPECT_EQ(read_launch(environment({{"PMI_SIZE", "4"}, {"SLURM_STEP_NUM_TASKS", "4"}})).launcher,
            Launcher::srun);
}

TEST(Launch, ranks_of_mpirun_get_the_cores_of_a_task_only_if_all_of_them_can) {
  const auto cores = [](const char* ranks) {
    return reserved_cores(environment({{"SLURM_CPUS_PER_TASK", "4"},
                                       {"SLURM_JOB_CPUS_PER_NODE", "8(x2)"},
                                       {"OMPI_COMM_WORLD_SIZE", ranks}}));
  };
  EXPECT_EQ(cores(nullptr), 4);
  EXPECT_EQ(cores("2"), 4);
  EXPECT_EQ(cores("8"), 1);
  EXPECT_EQ(reserved_cores(environment({})), 1);
}

TEST(Launch, tells_the_rank_before_mpi_starts) {
  const auto rank = [](std::map<std::string, const char*> values) {
    return read_launch(environment(std::move(values))).rank;
  };
  EXPECT_EQ(rank({}), 0);
  EXPECT_EQ(rank({{"OMPI_COMM_WORLD_SIZE", "4"}, {"OMPI_COMM_WORLD_RANK", "2"}, {"SLURM_PROCID", "0"}}), 2);
  EXPECT_EQ(rank({{"PMI_RANK", "3"}}), 3);
  EXPECT_EQ(rank({{"SLURM_PROCID", "5"}}), 5);
  EXPECT_EQ(rank({{"SLURM_PROCID", "five"}}), 0);
}

TEST(SlurmJob, is_known_by_its_number) {
  EXPECT_FALSE(read_slurm_job(environment({{"SLURM_JOB_END_TIME", "1"}})));
  const auto job = read_slurm_job(environment({{"SLURM_JOB_ID", "17"},
                                               {"SLURM_JOB_NAME", "a $b"},
                                               {"SLURM_RESTART_COUNT", "2"},
                                               {"SLURM_JOB_END_TIME", "1797612345"}}));
  ASSERT_TRUE(job);
  EXPECT_EQ(job->id, "17");
  EXPECT_EQ(job->name, "a $b");
  EXPECT_EQ(job->restarts, 2);
  EXPECT_EQ(job->end, 1797612345);
  EXPECT_FALSE(read_slurm_job(environment({{"SLURM_JOB_ID", "17"}}))->end);
}

}  // namespace
}  // namespace lockstep::launcher_test
