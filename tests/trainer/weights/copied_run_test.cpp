// A run directory works after a copy has changed its symlinks, and when several users share it.
#include <gtest/gtest.h>
#include <sys/fsuid.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "job/files/run_lock.h"
#include "tests/support/refusal.h"
#include "tests/support/stored_weights.h"
#include "tests/support/tiny_run.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer::copied_run_test {
namespace {

namespace fs = std::filesystem;

class CopiedRun : public testing::Test {
 protected:
  CopiedRun() {
    write_tiny_images(at("images.h5"));
    train_to(10, "run");
  }
  [[nodiscard]] std::string at(const std::string& name) const { return scratch_.path() + "/" + name; }
  Hashes train_to(int steps, const std::string& run) {
    const Config config =
        tiny_config(scratch_.path(), "images",
                    {"train.steps=" + std::to_string(steps), "rate.peak=1e-7", "checkpoint.best=true",
                     "checkpoint.every_steps=1", "eval.every_steps=2"});
    fs::create_directories(at(run));
    return hashes_of(run_tiny(config, 1, {.run_directory = at(run), .resume = true}));
  }
  void copy(fs::copy_options links = fs::copy_options::none) const {
    fs::copy(at("run"), at("copy"), fs::copy_options::recursive | links);
  }
  [[nodiscard]] fs::path resolved(const std::string& path) const {
    return resolve_checkpoint(at(path)).directory.filename();
  }
  void expect_same_checkpoints() const {
    for (const std::string alias : {"/checkpoints/latest", "/checkpoints/best"}) {
      EXPECT_EQ(resolved("copy" + alias), fs::read_symlink(at("run" + alias)));
      EXPECT_EQ(read_weights(at("copy" + alias)).begin()->second.values,
                read_weights(at("run" + alias)).begin()->second.values);
    }
    EXPECT_EQ(steps_in(at("copy/checkpoints")), steps_in(at("run/checkpoints")));
  }
  void expect_works_like_the_original() {
    expect_same_checkpoints();
    EXPECT_EQ(train_to(13, "copy"), train_to(13, "run"));
    expect_same_checkpoints();
    EXPECT_EQ(resolved("copy"), "step-13");
    EXPECT_NE(resolved("copy/checkpoints/best"), "step-13");
  }

 private:
  ScratchDirectory scratch_;
};

TEST_F(CopiedRun, links_that_became_directories_are_restored) {
  copy();
  ASSERT_FALSE(fs::is_symlink(at("copy/checkpoints/latest")));
  expect_works_like_the_original();
  EXPECT_TRUE(fs::is_symlink(at("copy/checkpoints/latest")));
}

TEST_F(CopiedRun, links_that_were_dropped_or_became_files_are_not_needed) {
  copy(fs::copy_options::skip_symlinks);
  std::ofstream(at("copy/checkpoints/latest")) << "step-10";
  expect_works_like_the_original();
}

TEST_F(CopiedRun, links_that_cannot_be_created_are_no_error) {
  copy(fs::copy_options::skip_symlinks);
  for (const std::string name : {"latest", "best"})
    fs::create_directories(at("copy/checkpoints/" + name + "/notes"));
  expect_works_like_the_original();
  EXPECT_TRUE(fs::exists(at("copy/checkpoints/best/notes")));
}

TEST_F(CopiedRun, copied_link_that_is_the_only_copy_of_its_step_is_kept) {
  copy();
  fs::remove_all(at("copy/checkpoints/step-10"));
  EXPECT_EQ(resolved("copy"), "latest");
  restore_links(at("copy/checkpoints"));
  expect_works_like_the_original();
}

TEST_F(CopiedRun, stale_link_yields_to_a_newer_checkpoint_unless_that_is_damaged) {
  fs::remove(at("run/checkpoints/latest"));
  fs::create_directory_symlink("step-9", at("run/checkpoints/latest"));
  EXPECT_EQ(resolved("run"), "step-10");
  fs::resize_file(at("run/checkpoints/step-10/shared.h5"), 5);
  EXPECT_EQ(resolved("run"), "step-9");
}

/// Root ignores permissions, so this thread accesses files as `nobody`. No effect for other users.
struct UnprivilegedAccess {
  UnprivilegedAccess() { ::setfsuid(65534); }
  ~UnprivilegedAccess() { ::setfsuid(::geteuid()); }
};

TEST(SharedRun, claim_holds_against_a_user_who_cannot_write_or_read_it) {
  for (const fs::perms mode :
       {fs::perms::owner_read | fs::perms::group_read | fs::perms::others_read, fs::perms::none}) {
    const ScratchDirectory scratch;
    fs::permissions(scratch.path(), fs::perms::all);
    const auto expect_busy = [&] {
      expect_error(Fault::busy, {"another job"}, [&] { RunLock().take(scratch.path()); });
    };
    {
      RunLock owner;
      owner.take(scratch.path());
      fs::permissions(scratch.path() + "/.claim", mode);
      const UnprivilegedAccess colleague;
      expect_busy();
    }
    RunLock successor;
    {
      const UnprivilegedAccess colleague;
      successor.take(scratch.path());
    }
    expect_busy();
  }
}

}  // namespace
}  // namespace lockstep::trainer::copied_run_test
