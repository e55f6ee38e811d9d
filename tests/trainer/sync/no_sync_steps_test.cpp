// Steps that keep their gradients to themselves, for a measurement, leave no trace in the model.
#include "trainer/run/no_sync_steps.h"
#include "tests/support/thread_world.h"

#include <gtest/gtest.h>

#include <fstream>
#include <nlohmann/json.hpp>

#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"
#include "trainer/recipe/recipe.h"
#include "trainer/report/run_log.h"

namespace lockstep::trainer::no_sync_steps_test {
namespace {

TEST(NoSyncSteps, give_back_the_model_of_the_last_step_before_them) {
  const Overrides plain{"rate_shape.name=constant"};
  Overrides before = plain, measured = plain;
  before.emplace_back("train.steps=9");  // 3, and a turn of 6
  measured.insert(measured.end(), {"train.steps=21", "debug.unsent_from=3"});
  const Hashes expected = train_once("images", before, 2), found = train_once("images", measured, 2);
  EXPECT_EQ(found.parameters, expected.parameters);
  EXPECT_EQ(found.state, expected.state);
  Overrides control = plain;
  control.emplace_back("train.steps=21");
  EXPECT_NE(train_once("images", control, 2).parameters, expected.parameters);
}

TEST(NoSyncSteps, are_marked_and_send_less) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Config config =
      tiny_config(scratch.path(), "images", {"train.steps=15", "debug.unsent_from=0", "allreduce.name=ring"});
  comm::run_ranks_as_threads(2, [&](comm::World& world) {
    const auto log = world.rank() == 0 ? make_run_log(scratch.path(), 1) : make_silent_log();
    static_cast<void>(train(config, world, *log, {.run_directory = scratch.path()}));
  });
  std::ifstream lines(scratch.path() + "/metrics.jsonl");
  std::int64_t sent = 0, unsent = 0, step = 0;
  for (std::string line; std::getline(lines, line);) {
    const auto json = nlohmann::json::parse(line);
    if (json.at("event") != "step") continue;
    const bool sends = json.value("sent", true);
    EXPECT_EQ(sends, step++ / kUnsentTurn % 2 == 0);
    (sends ? sent : unsent) = json.at("wire_bytes");
  }
  EXPECT_GT(unsent, 0);  // losses still travel
  EXPECT_GT(sent, 2 * unsent);
}

TEST(NoSyncSteps, are_refused_where_replicas_train_by_themselves) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Config config = tiny_config(scratch.path(), "images", {"debug.unsent_from=5", "sync.name=local_sgd"});
  expect_error(Fault::config, {"debug.unsent_from", "bulk"}, [&] { require_plan(config, {.ranks = 2}); });
}

}  // namespace
}  // namespace lockstep::trainer::no_sync_steps_test
