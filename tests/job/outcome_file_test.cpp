// outcome.json says what happened to a run, whatever its launcher reports.
#include "job/report/outcome_file.h"

#include <gtest/gtest.h>
#include <sys/resource.h>
#include <unistd.h>

#include <csignal>
#include <exception>
#include <filesystem>
#include <fstream>
#include <new>

#include "comm/collectives.h"
#include "core/error.h"
#include "core/json_text.h"
#include "core/system/host_name.h"
#include "job/files/run_lock.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::outcome_file_test {
namespace {

class OutcomeFile : public testing::Test {
 protected:
  [[nodiscard]] const std::string& directory() const { return scratch_.path(); }
  [[nodiscard]] nlohmann::json now() const {
    std::ifstream file(directory() + "/outcome.json");
    return parse_json(std::string(std::istreambuf_iterator<char>(file), {}));
  }
  /// As on a full disk, the temporary file of replace_file() cannot be created.
  void forbid_new_files() const {
    std::filesystem::create_directories(directory() + "/outcome.json." + this_host() + "-" +
                                        std::to_string(::getpid()) + "/x");
  }
  template <class Thrown>
  void fail_with(const Thrown& thrown, const RunStatus& at = {}) const {
    try {
      std::rethrow_exception(std::make_exception_ptr(thrown));
    } catch (...) {
      write_failure(directory(), at);
    }
  }

 private:
  ScratchDirectory scratch_;
};

TEST_F(OutcomeFile, says_running_until_the_run_ends) {
  open_outcome(directory());
  EXPECT_EQ(now().at("status"), "running");
  EXPECT_TRUE(now().at("exit_code").is_null());
  write_outcome(directory(), {.status = "stopped", .exit_code = 75, .reason = "SIGTERM"},
                {12, "checkpoints/step-12", 1.5});
  const nlohmann::json expected{{"status", "stopped"},
                                {"exit_code", 75},
                                {"reason", "SIGTERM"},
                                {"step", 12},
                                {"save_s", 1.5},
                                {"checkpoint", "checkpoints/step-12"},
                                {"job", ""}};
  for (const auto& [key, value] : expected.items()) EXPECT_EQ(now().at(key), value) << key;
  EXPECT_NE(now().at("host"), "");
  EXPECT_EQ(std::distance(std::filesystem::directory_iterator(directory()), {}), 1);
}

TEST_F(OutcomeFile, tells_the_first_error_with_the_exit_code_that_main_gives) {
  fail_with(Error(Fault::data, "sample 7 is bad"));
  EXPECT_FALSE(std::filesystem::exists(directory() + "/outcome.json")) << "no run was begun here";
  open_outcome(directory());
  fail_with(Error(Fault::data, "sample 7 is bad"), {3, "checkpoints/step-3", 0});
  fail_with(Error(Fault::communication, "rank 1 did not answer"));
  EXPECT_EQ(now().at("status"), "failed");
  EXPECT_EQ(now().at("exit_code"), 3);
  EXPECT_EQ(now().at("reason"), "data error: sample 7 is bad");
  EXPECT_EQ(now().at("checkpoint"), "checkpoints/step-3");
  open_outcome(directory());
  fail_with(std::bad_alloc());
  EXPECT_EQ(now().at("exit_code"), 5);
  open_outcome(directory());
  fail_with(std::runtime_error("a broken invariant"));
  EXPECT_EQ(now().at("exit_code"), 70);
}

TEST_F(OutcomeFile, names_the_host_of_a_hardware_fault) {
  open_outcome(directory());
  fail_with(Error(Fault::unfit, "ECC"));
  EXPECT_EQ(now().at("failed_host"), now().at("host"));
  open_outcome(directory());
  fail_with(comm::SharedError({Fault::unfit, "ECC"}, 9, "node07"));
  EXPECT_EQ(now().at("failed_host"), "node07");
  EXPECT_EQ(now().at("exit_code"), 77);
}

TEST_F(OutcomeFile, ignores_an_earlier_launch_and_adds_the_checkpoint_of_a_survivor) {
  open_outcome(directory(), "second");
  try {
    throw Error(Fault::communication, "rank 1 was lost");
  } catch (...) {
    write_failure(directory(), {}, "first", "n1");
    EXPECT_EQ(now().at("status"), "running");
    EXPECT_TRUE(write_failure(directory(), {7, "checkpoints/step-3", 0}, "second", "n2"));
    EXPECT_FALSE(write_failure(directory(), {7, "checkpoints/step-7", 0}, "second", "n3"));
  }
  EXPECT_EQ(now().at("failed_host"), "n2");
  EXPECT_EQ(now().at("checkpoint"), "checkpoints/step-7");
}

TEST_F(OutcomeFile, is_overwritten_in_place_on_a_full_disk) {
  write_outcome(directory(), {.status = "done", .exit_code = 0}, {});
  forbid_new_files();
  open_outcome(directory());
  EXPECT_EQ(now().at("status"), "running");
  fail_with(Error(Fault::checkpoint, "no space", "free some"));
  EXPECT_EQ(now().at("reason"), "checkpoint error: no space");
  EXPECT_EQ(read_outcome(directory()).exit_code, 6);
}

TEST_F(OutcomeFile, shortens_a_message_to_the_blocks_that_it_has) {
  std::string traceback = "first line";
  for (int line = 0; line < 1009; ++line) traceback += "\n\"\xc3\xa9\"";
  open_outcome(directory());
  rlimit before{};
  ::getrlimit(RLIMIT_FSIZE, &before);
  const rlimit one_block{1024, before.rlim_max};
  const auto handler = std::signal(SIGXFSZ, SIG_IGN);
  ::setrlimit(RLIMIT_FSIZE, &one_block);
  fail_with(Error(Fault::data, traceback, "a hint"));
  ::setrlimit(RLIMIT_FSIZE, &before);
  std::signal(SIGXFSZ, handler);
  EXPECT_EQ(now().at("exit_code"), 3);
  EXPECT_EQ(now().at("hint"), "a hint");
  EXPECT_TRUE(now().at("error").get<std::string>().starts_with("first line"));
}

TEST_F(OutcomeFile, does_not_describe_the_previous_launch_while_the_ranks_connect) {
  mark_starting(directory());
  write_start_failure(directory(), Error(Fault::config, "rejected"));
  EXPECT_TRUE(std::filesystem::is_empty(directory()));
  write_outcome(directory(), {.status = "done", .exit_code = 0}, {});
  mark_starting(directory());
  EXPECT_EQ(now().at("status"), "running");
  EXPECT_EQ(now().at("launch"), kStartingLaunch);
  write_start_failure(directory(), Error(Fault::communication, "first"));
  write_start_failure(directory(), Error(Fault::config, "second"), MayLock::yes);
  EXPECT_EQ(now().at("error"), "first");
  EXPECT_EQ(now().at("exit_code"), 4);
}

TEST_F(OutcomeFile, a_failed_start_replaces_a_killed_launch_but_not_a_live_one) {
  const Error timeout(Fault::communication, "the job did not start");
  open_outcome(directory(), "other");
  {
    RunLock live;
    live.take(directory());
    mark_starting(directory());
    write_start_failure(directory(), timeout, MayLock::yes);
    EXPECT_EQ(now().at("launch"), "other");
  }
  write_start_failure(directory(), timeout, MayLock::yes);
  EXPECT_EQ(now().at("exit_code"), 4);
  write_start_failure(directory() + "/new", timeout, MayLock::yes);
  EXPECT_EQ(read_outcome(directory() + "/new").exit_code, 4);
}

}  // namespace
}  // namespace lockstep::trainer::outcome_file_test
