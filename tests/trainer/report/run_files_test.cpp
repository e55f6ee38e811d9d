// The reader of a run directory returns what the writer stored, and tolerates older and damaged files.
#include "job/report/run_files.h"

#include <gtest/gtest.h>

#include <cmath>
#include <fstream>

#include "tests/support/scratch_directory.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer::run_files_test {
namespace {

TEST(RunFiles, the_reader_returns_what_the_log_wrote) {
  const ScratchDirectory scratch;
  const auto log = make_run_log(scratch.path(), 1, /*quiet=*/true);
  log->start({.model = "mlp",
              .data = "a, b.h5",
              .device = "cuda",
              .schedule = "ring",
              .ranks = 3,
              .global_batch = 12,
              .steps = 1,
              .steps_per_epoch = 4});
  log->step({.result = {.step = 0, .loss = INFINITY}, .seconds = 0.25});
  log->evaluation(1, {.values = {{"accuracy", 0.75}}}, true);
  log->checkpoint(1, "checkpoints/step-1", 2.5);
  log->note("checkpoint");
  EXPECT_FALSE(read_summary(scratch.path()));
  log->finish(
      {.status = "done", .steps = 1, .target = TargetEnd{"accuracy 0.7", true, {.start = 1, .steps = 2}}});

  const RunSummary summary = read_summary(scratch.path()).value();
  EXPECT_EQ(summary.facts.data, "a, b.h5");
  EXPECT_EQ(summary.facts.device, "cuda");
  EXPECT_EQ(summary.facts.schedule, "ring");
  EXPECT_EQ(summary.facts.steps_per_epoch, 4);
  EXPECT_EQ(summary.final_train_loss, INFINITY);
  EXPECT_EQ(summary.eval, (NamedValues{{"accuracy", 0.75}}));
  EXPECT_EQ(summary.target.value().run_s, 2);
  const RunSummary done = summary_when_done(scratch.path());
  EXPECT_EQ(done.samples, 12);
  EXPECT_TRUE(done.target.value().reached);
  EXPECT_EQ(done.target.value().until, "accuracy 0.7");
  EXPECT_EQ(read_save_seconds(scratch.path()), std::vector<double>{2.5});
  std::string events;
  read_events(scratch.path(), [&](const RunEvent& line) { events += line.event + " "; });
  EXPECT_EQ(events, "step evaluation checkpoint note ");
}

TEST(RunFiles, missing_and_damaged_fields_are_unknown_and_the_others_are_read) {
  const ScratchDirectory scratch;
  std::ofstream(scratch.path() + "/summary.json")
      << R"({"status": "done", "steps": 1e99, "ranks": "two", "step_ms": 3, "eval": [], "seconds": 7})";
  const RunSummary summary = read_summary(scratch.path()).value();
  EXPECT_EQ(summary.steps, -1);
  EXPECT_EQ(summary.samples, -1);
  EXPECT_EQ(summary.facts.ranks, -1);
  EXPECT_TRUE(std::isnan(summary.step_ms.median));
  EXPECT_EQ(summary.seconds, 7);
}

TEST(RunFiles, an_outcome_keeps_the_error_apart_from_its_hint) {
  const ScratchDirectory scratch;
  EXPECT_EQ(read_outcome(scratch.path()).status, "");
  std::ofstream(scratch.path() + "/outcome.json")
      << JsonFields::text(failed_outcome({Fault::data, "no file", "create it"}));
  const RunOutcome outcome = read_outcome(scratch.path());
  EXPECT_EQ(outcome.exit_code, 3);
  EXPECT_EQ(outcome.reason, "data error: no file");
  EXPECT_EQ(outcome.error, "no file");
  EXPECT_EQ(outcome.hint, "create it");
}

TEST(RunFiles, settings_do_not_depend_on_the_layout_of_the_yaml) {
  const std::map<std::string, std::string> expected{
      {"train.steps", "15"}, {"model.mlp.hidden", "[8, 4]"}, {"data.split", "\"a  # b\""}};
  EXPECT_EQ(settings_in("train:\n    steps: 15  # a.yaml:3\nmodel: {mlp: {hidden: [8, 4]}}\n"
                        "data:\n  split: \"a  # b\"  # --set\n"),
            expected);
  EXPECT_TRUE(settings_in("train: {steps").empty());
}

}  // namespace
}  // namespace lockstep::trainer::run_files_test
