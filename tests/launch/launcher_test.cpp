// The launcher for each MPI library and site.
#include "launch/launcher.h"

#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::launch::job_launcher_test {
namespace {

using Types = std::vector<std::string>;

std::string chosen(const MpiSite& site, const std::string& mpi = "auto") {
  const JobLauncher launcher = choose_launcher(site, "auto", mpi);
  if (launcher.kind == JobLauncher::Kind::srun) return launcher.mpi;
  return launcher.kind == JobLauncher::Kind::hydra ? "hydra" : "open_mpi";
}

TEST(ChooseLauncher, follows_the_library_the_site_and_the_setting) {
  const Types all{"pmix", "pmi2", "cray_shasta"};
  EXPECT_EQ(chosen({.library = "Open MPI 4.1.4"}), "pmix");
  EXPECT_EQ(chosen({.library = "Open MPI 5.0.7", .types = Types{"pmi2"}}), "open_mpi");
  EXPECT_EQ(chosen({.library = "MPICH Version: 4.0", .types = all}), "pmi2");
  EXPECT_EQ(chosen({.library = "MPICH Version: 4.0", .types = Types{"pmix"}}), "hydra");
  EXPECT_EQ(chosen({.library = "MPICH Version: 4.2", .links_pmix = true, .types = all}), "pmix");
  EXPECT_EQ(chosen({.library = "MPI VERSION : CRAY MPICH", .types = all}), "cray_shasta");
  EXPECT_EQ(chosen({.library = "Intel(R) MPI Library", .types = all}), "hydra");
  EXPECT_EQ(chosen({.library = "Intel(R) MPI Library", .has_intel_pmi = true, .types = all}), "pmi2");
  EXPECT_EQ(chosen({.library = "Open MPI 4.1.4", .default_type = "pmix_v3"}), "pmix_v3");
  EXPECT_EQ(chosen({.library = "Open MPI 4.1.4", .default_type = "pmix_v3"}, "pmi2"), "pmi2");
}

TEST(ChooseLauncher, finds_mpirun_in_the_prefix_of_the_library) {
  const ScratchDirectory scratch;
  const std::filesystem::path prefix = std::filesystem::canonical(scratch.path());
  for (const char* file : {"lib/release/libmpi.so", "bin/mpirun", "bin/mpiexec.hydra"}) {
    std::filesystem::create_directories((prefix / file).parent_path());
    std::ofstream(prefix / file) << "";
  }
  const std::string library = prefix / "lib/release/libmpi.so";
  EXPECT_EQ(choose_launcher({"MPICH", library}, "mpirun", "auto").mpirun, prefix / "bin/mpiexec.hydra");
  EXPECT_EQ(choose_launcher({"Open MPI", library}, "mpirun", "auto").mpirun, prefix / "bin/mpirun");
  EXPECT_EQ(choose_launcher({"Open MPI"}, "mpirun", "auto").mpirun, "mpirun");
}

}  // namespace
}  // namespace lockstep::launch::job_launcher_test
