// What a container runtime is told: GPU options and mounts.
#include "launch/container.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>

#include "core/error.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::launch::container_test {
namespace {

namespace fs = std::filesystem;
using Words = std::vector<std::string>;

TEST(Container, gpu_options_follow_the_drivers_of_the_node) {
  const ScratchDirectory node;
  const fs::path root = node.path();
  fs::create_directories(root / "dev/dri/renderD128");
  EXPECT_EQ(apptainer_gpu_options(root), Words());
  fs::create_directories(root / "dev/kfd");
  EXPECT_EQ(apptainer_gpu_options(root), Words{"--rocm"});
  fs::remove(root / "dev/kfd");
  fs::create_directories(root / "proc/driver/nvidia");
  EXPECT_EQ(apptainer_gpu_options(root), Words{"--nv"});
}

/// Directories that are outside the temporary one on any machine.
TEST(Container, mounts_cover_links_and_skip_what_is_covered_or_missing) {
  const ScratchDirectory work;
  fs::create_directory_symlink("/usr/share", work.path() + "/runs");
  const Words words =
      container_command({.command = "runtime '-v {mount}' image",
                         .working_directory = work.path(),
                         .paths = {"runs", "/usr/share/doc", "/etc/passwd", "/var/missing.py"},
                         .mounts = {"/usr/lib:/data:ro"}},
                        "/bin/lockstep");
  for (const char* mount :
       {"-v /usr/share:/usr/share", "-v /etc:/etc", "-v /usr/lib:/data:ro", "-v /tmp:/tmp"})
    EXPECT_EQ(std::ranges::count(words, mount), 1) << mount;
  for (const char* mount : {"-v /usr/share/doc:/usr/share/doc", "-v /var:/var"})
    EXPECT_EQ(std::ranges::count(words, mount), 0) << mount;
}

TEST(Container, invalid_prefixes_and_mounts_are_rejected) {
  for (const char* prefix : {" ", "runtime -v {mount} image", "runtime 'image"})
    EXPECT_THROW(static_cast<void>(container_command({.command = prefix}, "lockstep")), Error) << prefix;
  EXPECT_THROW(
      static_cast<void>(container_command({.apptainer = "a.sif", .mounts = {"/missing"}}, "lockstep")),
      Error);
}

}  // namespace
}  // namespace lockstep::launch::container_test
