// `~` and variables in paths, where no shell has put anything in their place.
#include "core/system/path_text.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>

#include "core/config/options.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::path_text_test {
namespace {

class PathText : public testing::Test {
 protected:
  PathText() {
    setenv("HOME", "/home/ada", 1);
    setenv("LOCKSTEP_TEST_FAST", "/fast/disk", 1);
    setenv("LOCKSTEP_TEST_EMPTY", "", 1);
    unsetenv("LOCKSTEP_TEST_NONE");
  }
  ~PathText() override { setenv("HOME", home_.c_str(), 1); }
  ScratchDirectory scratch_;

 private:
  std::string home_ = std::getenv("HOME") == nullptr ? "/" : std::getenv("HOME");
};

TEST_F(PathText, home_and_variables_are_put_in) {
  EXPECT_EQ(expand_path("~/d.h5"), "/home/ada/d.h5");
  EXPECT_EQ(expand_path("~"), "/home/ada");
  EXPECT_EQ(expand_path("$HOME/d.h5"), "/home/ada/d.h5");
  EXPECT_EQ(expand_path("${LOCKSTEP_TEST_FAST}2/a-${HOME}/*.h5"), "/fast/disk2/a-/home/ada/*.h5");
  EXPECT_EQ(expand_path("$LOCKSTEP_TEST_FAST/set.h5"), "/fast/disk/set.h5");
}

TEST_F(PathText, other_paths_stay_as_they_are) {
  for (const char* path :
       {"", "/", "d.h5", "/a//b/", "a~/b", "x/~", "costs$", "$5/a", "a$-b", "${HOME", "${}", "$"})
    EXPECT_EQ(expand_path(path), path);
}

TEST_F(PathText, a_variable_that_is_not_set_is_named) {
  for (const char* path : {"$LOCKSTEP_TEST_NONE/d.h5", "/a/${LOCKSTEP_TEST_NONE}"})
    expect_error(Fault::config, {path, "LOCKSTEP_TEST_NONE"}, [&] { static_cast<void>(expand_path(path)); });
  expect_error(Fault::config, {"LOCKSTEP_TEST_EMPTY"},
               [] { static_cast<void>(expand_path("$LOCKSTEP_TEST_EMPTY/d.h5")); });
}

TEST_F(PathText, names_that_really_hold_a_dollar_are_taken_as_they_are) {
  const std::string folder = scratch_.path() + "/a$LOCKSTEP_TEST_FAST";
  std::filesystem::create_directory(folder);
  std::ofstream(folder + "/x$y.h5") << "";
  for (const std::string& path : {folder + "/x$y.h5", folder + "/x$y*", folder + "/new.h5"})
    EXPECT_EQ(expand_path(path), path);
  expect_error(Fault::config, {" y,"}, [&] { static_cast<void>(expand_path(folder + "/z$y.h5")); });
}

constexpr Setting kPathSettings[] = {
    {"file", SettingType::text, "", "a file", kPath},
    {"files", SettingType::texts, "[]", "files", kPath},
    {"words", SettingType::text, "", "no path"},
};

TEST_F(PathText, settings_that_are_paths_are_given_expanded_and_kept_as_written) {
  const std::vector<std::string> overrides = {"data.file=~/a", "data.files=[$HOME/b, c]",
                                              "data.words=~/$HOME"};
  const Config config = Config::parse("", "x.yaml", overrides, Schema{{{"data", kPathSettings}}, {}});
  const Options data = config.section("data");
  EXPECT_EQ(data.text("file"), "/home/ada/a");
  EXPECT_EQ(data.texts("files"), (std::vector<std::string>{"/home/ada/b", "c"}));
  EXPECT_EQ(data.text("words"), "~/$HOME");
  const Config again =
      Config::parse(config.resolved(), "again.yaml", {}, Schema{{{"data", kPathSettings}}, {}});
  setenv("HOME", "/elsewhere", 1);
  EXPECT_EQ(again.section("data").text("file"), "/elsewhere/a");
  EXPECT_EQ(again.fingerprint(), config.fingerprint());
}

}  // namespace
}  // namespace lockstep::path_text_test
