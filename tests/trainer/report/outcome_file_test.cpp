// outcome.json says what happened to a run, whatever its launcher reports.
#include "trainer/run/outcome_file.h"

#include <gtest/gtest.h>

#include <exception>
#include <filesystem>
#include <fstream>
#include <new>

#include "comm/collectives.h"
#include "core/error.h"
#include "core/json_text.h"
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
  Outcome stopped;
  stopped.exit_code = 75;
  stopped.reason = "SIGTERM";
  stopped.end.status = "stopped";
  write_outcome(directory(), stopped, {12, "checkpoints/step-12", 1.5});
  const nlohmann::json expected{{"status", "stopped"},
                                {"exit_code", 75},
                                {"reason", "SIGTERM"},
                                {"step", 12},
                                {"save_s", 1.5},
                                {"checkpoint", "checkpoints/step-12"},
                                {"job", ""}};
  for (const auto& [key, value] : expected.items()) EXPECT_EQ(now().at(key), value) << key;
  EXPECT_NE(now().at("host"), "");
  EXPECT_EQ(std::distance(std::filesystem::directory_iterator(directory()), {}), 2) << "and .outcome";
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

TEST_F(OutcomeFile, repeats_its_main_fields_for_the_batch_script) {
  const auto lines = [&] {
    std::ifstream file(directory() + "/.outcome");
    return std::string(std::istreambuf_iterator<char>(file), {});
  };
  open_outcome(directory());
  EXPECT_EQ(lines(), "status=running\n");
  fail_with(Error(Fault::device, "a kernel\nstatus=done (the CUDA context is lost)", "resume"));
  EXPECT_EQ(lines(), "status=failed\nexit_code=5\ncontext_lost=true\n");
  EXPECT_EQ(now().at("hint"), "resume");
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

}  // namespace
}  // namespace lockstep::trainer::outcome_file_test
