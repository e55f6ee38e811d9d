// Time limits, the lead of the warning before them, and sweeps.
#include "slurm/job.h"

#include <gtest/gtest.h>

#include <fstream>
#include <sstream>

#include "slurm/sweep.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::slurm::job_test {
namespace {

TEST(Sweep, commas_within_brackets_and_quotes_belong_to_a_value) {
  const auto tasks = sweep_tasks({"data.files=[a,b],'c,d',e"});
  ASSERT_EQ(tasks.size(), 3U);
  EXPECT_EQ(tasks[0].settings, std::vector<std::string>{"data.files=[a,b]"});
  EXPECT_EQ(tasks[1].settings, std::vector<std::string>{"data.files='c,d'"});
  EXPECT_EQ(tasks[2].folder, "data.files=e");
  EXPECT_TRUE(sweep_tasks({}).empty());
  for (const char* wrong : {"rate.peak", "rate.peak=", "=1"})
    expect_error(Fault::config, {"no values"}, [&] { (void)sweep_tasks({wrong}); });
}

TEST(Sweep, folders_differ_also_where_their_names_cannot) {
  const auto tasks =
      sweep_tasks({"init.weights=a/b,a b,a_b," + std::string(300, 'x') + "," + std::string(301, 'x')});
  std::set<std::string> folders;
  for (const SweepTask& task : tasks) {
    EXPECT_TRUE(folders.insert(task.folder).second) << task.folder;
    EXPECT_EQ(task.folder.find_first_of("/ $"), std::string::npos);
    EXPECT_LT(task.folder.size(), 255U);
  }
}

TEST(Exclude, nodes_of_an_option_join_those_that_proved_unfit) {
  const auto excluded = [](std::vector<std::string> exclude, std::vector<std::string> options) {
    const std::string script = batch_script(
        {.name = "q", .recipe = "q.yaml", .exclude = std::move(exclude), .options = std::move(options)});
    std::istringstream lines(script);
    std::string found;
    for (std::string line; std::getline(lines, line);)
      if (line.find("#SBATCH --exclude") == 0 || line.find("#SBATCH -x") == 0 ||
          line.find("#SBATCH \"--exclude") == 0)
        found += line + "\n";
    return found;
  };
  EXPECT_EQ(excluded({"n1", "n2"}, {"--exclude=n3,n4"}), "#SBATCH --exclude=n1,n2,n3,n4\n");
  EXPECT_EQ(excluded({"n1"}, {"\"--exclude=n[3-5]\""}), "#SBATCH --exclude=\"n1,n[3-5]\"\n");
  EXPECT_EQ(excluded({"n1"}, {"-x n3", "--exclusive", "-x n4"}), "#SBATCH --exclude=n1,n4\n")
      << "the last counts";
  EXPECT_EQ(excluded({}, {"-x n3"}), "#SBATCH -x n3\n");
  EXPECT_EQ(excluded({"n1"}, {"--exclude=./nodes"}), "#SBATCH --exclude=n1\n#SBATCH --exclude=./nodes\n");
}

}  // namespace
}  // namespace lockstep::slurm::job_test
