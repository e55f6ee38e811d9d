// train.until: a run ends at the evaluation that reaches its target, on all ranks alike, and tells where the
// time went; a resumed one knows that it has.
#include "trainer/metric/target.h"
#include "trainer/metric/criterion.h"

#include <gtest/gtest.h>

#include <cmath>
#include <utility>

#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"
#include "trainer/run/early_stopping.h"
#include "trainer/setup/schema.h"

namespace lockstep::trainer::target_test {
namespace {

Config config_of(const Overrides& overrides) {
  return Config::parse("", "test.yaml", overrides, trainer_schema());
}

bool reached(const Overrides& overrides, NamedValues values) {
  values.insert(values.begin(), {"first", 0});
  Evaluation evaluation{values};
  const Config config = config_of(overrides);
  apply_criterion(config, evaluation);
  return Target(config).reached(evaluation);
}

TEST(Target, accuracy_rises_to_its_number_and_loss_falls_to_it) {
  EXPECT_TRUE(reached({"train.until.accuracy=0.5"}, {{"accuracy", 0.5}}));
  EXPECT_FALSE(reached({"train.until.accuracy=0.5"}, {{"accuracy", 0.49}}));
  EXPECT_TRUE(reached({"train.until.loss=0.25"}, {{"digit/loss", 0.25}}));
  EXPECT_FALSE(reached({"train.until.loss=0.25"}, {{"loss", 0.26}}));
  EXPECT_FALSE(reached({"train.until.loss=0.25"}, {{"loss", std::nan("")}}));
}

TEST(Target, of_several_all_must_be_reached_and_none_is_never) {
  const Overrides both{"train.until={loss: 1, top5: 0.9}"};
  EXPECT_EQ(Target(config_of(both)).text(), "top5 0.9, loss 1");
  EXPECT_FALSE(reached(both, NamedValues{{"top5", 1}, {"loss", 2}}));
  EXPECT_TRUE(reached(both, NamedValues{{"top5", 1}, {"loss", 1}}));
  EXPECT_FALSE(reached({}, {{"accuracy", 1}}));
}

TEST(Target, any_metric_has_the_direction_of_its_name_or_of_eval_best) {
  EXPECT_TRUE(reached({"train.until.dice=0.5"}, {{"dice", 0.6}}));
  EXPECT_FALSE(reached({"train.until.dice_loss=0.5"}, {{"dice_loss", 0.6}}));
  EXPECT_TRUE(reached({"train.until.gap=0", "eval.best=gap=min"}, {{"gap", -1}}));
  EXPECT_FALSE(reached({"train.until.gap=0", "eval.best=gap=max"}, {{"gap", -1}}));
  expect_error(Fault::config, {"rise or fall"}, [] { reached({"train.until.gap=0"}, {{"gap", -1}}); });
}

TEST(Target, invalid_thresholds_are_rejected) {
  for (const char* setting : {"train.until.accuracy=94", "train.until.dice=high", "train.until=0.9"})
    expect_error(Fault::config, {"train.until", "--set"},
                 [&] { static_cast<void>(Target(config_of({setting}))); });
}

TEST(Target, zeros_of_an_older_config_are_no_change) {
  const Config older = config_of({"train.until={accuracy: 0, loss: 2, mae: 0}"});
  EXPECT_TRUE(changed_settings(config_of({"train.until.loss=2.0"}), older).empty());
  EXPECT_EQ(changed_settings(config_of({}), older), Overrides{"train.until.loss 2, now none"});
}

TEST(Criterion, keeps_its_key_while_it_selects_the_same_checkpoints) {
  const EvaluationPlan plan{{{"loss", 0}, {"digit/accuracy", 0}}, "1 x digit/loss", false};
  const auto key = [&](const std::string& best) {
    return plan_criterion(config_of({"eval.best=" + best}), plan).key;
  };
  for (const char* same : {"", "loss", "loss=min"}) EXPECT_EQ(key(same), plan.criterion);
  EXPECT_EQ(key("loss=max"), "loss=max");
  EXPECT_EQ(key("accuracy"), "digit/accuracy=max");
  expect_error(Fault::config, {"eval.best"}, [&] { key("loss=low"); });
}

TEST(Criterion, unknown_name_fails_as_soon_as_all_names_are_known) {
  const Config config = config_of({"eval.best=bleu"});
  EvaluationPlan plan{{{"loss", 0}}, "loss", false};
  expect_error(Fault::config, {"'bleu'"}, [&] { plan_criterion(config, plan); });
  plan.complete = false;
  EXPECT_EQ(plan_criterion(config, plan).text, "bleu=max");
  Evaluation first{NamedValues{{"loss", 1}, {"rouge", 1}}};
  expect_error(Fault::config, {"'bleu'"}, [&] { apply_criterion(config, first); });
}

TEST(EvaluationSubset, ascends_and_covers_every_part_of_the_split) {
  for (const std::int64_t samples : {std::int64_t{7}, std::int64_t{101}, std::int64_t{1} << 62})
    for (std::int64_t count = 1; count <= 7; ++count)
      for (std::int64_t i = 0, previous = -1; i < count; ++i) {
        const std::int64_t sample = data::subset_sample(i, count, samples);
        EXPECT_GT(sample, std::exchange(previous, sample));
        EXPECT_GE(sample, i * (samples / count));
        EXPECT_LT(sample, std::min(samples, (i + 1) * (samples / count + 1)));
      }
}

TEST(PlateauRun, resumes_exactly_after_a_stop_in_any_step) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Overrides plateau{
      "train.steps=8", "train.reproducible=true", "eval.every_steps=2", "rate_shape=plateau",
      "rate_shape.plateau={patience: 0, cooldown: 1, threshold: 100, threshold_mode: abs}"};
  const auto run = [&](int stop, bool resume, int ranks) {
    return run_part(scratch.path(), scratch.path() + "/" + std::to_string(stop), plateau, resume ? 0 : stop,
                    resume, ranks);
  };
  const Outcome whole = run(0, false, 1);
  for (int stop = 2; stop <= 14; stop += 2) {
    static_cast<void>(run(stop, false, 2));
    EXPECT_EQ(run(stop, true, 4).end.parameter_hash, whole.end.parameter_hash) << stop;
  }
  EXPECT_NE(train_once("images", {plateau[0], plateau[1]}, 1).parameters, whole.end.parameter_hash);
}

class UntilTarget : public ::testing::Test {
 protected:
  UntilTarget() { write_tiny_images(scratch_.path() + "/images.h5"); }
  Outcome run(const std::string& until, int ranks, bool resume = false) const {
    return run_part(scratch_.path(), scratch_.path() + "/run-" + std::to_string(ranks),
                    {"train.until=" + until, "eval.every_steps=2"}, 0, resume, ranks);
  }
  ScratchDirectory scratch_;
};

TEST_F(UntilTarget, ends_all_ranks_at_the_first_evaluation_that_reaches_it) {
  const Outcome one = run("{loss: 100}", 1);
  for (const int ranks : {1, 2, 3}) {
    const Outcome outcome = ranks == 1 ? one : run("{loss: 100}", ranks);
    EXPECT_EQ(outcome.exit_code, 0);
    EXPECT_EQ(outcome.end.status, "done");
    EXPECT_EQ(outcome.end.steps, 2);
    ASSERT_TRUE(outcome.end.target);
    EXPECT_TRUE(outcome.end.target->reached);
  }
  EXPECT_EQ(run("{loss: 1e-30}", 4).end.steps, 6) << "what is out of reach ends nothing";
  EXPECT_FALSE(run("{loss: 0}", 5).end.target) << "0 is no target";
}

TEST_F(UntilTarget, parts_of_the_time_are_all_of_it) {
  const SpentTime spent = run("{loss: 100}", 2).end.target->spent;
  for (const double part : {spent.start, spent.steps, spent.evaluation, spent.saving}) EXPECT_GT(part, 0);
  EXPECT_GE(spent.data, 0);
}

TEST_F(UntilTarget, time_includes_that_of_earlier_starts) {
  Progress at;
  at.spent.steps = 1000;
  const EarlyStopping stopping(tiny_config(scratch_.path(), "images", {"train.until.loss=1"}), at,
                               EarlyStopping::Clock::now());
  stopping.after_step(at, 0, 0);
  EXPECT_GE(at.spent.steps, 1000);
}

TEST_F(UntilTarget, resumed_run_knows_that_it_was_reached_and_goes_on_to_another) {
  const Outcome reached = run("{loss: 100}", 2);
  const Outcome again = run("{loss: 100}", 2, true);
  EXPECT_EQ(again.end.steps, 2);
  EXPECT_EQ(again.end.parameter_hash, reached.end.parameter_hash);
  EXPECT_TRUE(again.end.target->reached);
  EXPECT_EQ(again.end.target->spent.total(), reached.end.target->spent.total());
  const Outcome further = run("{loss: 1e-30}", 2, true);
  EXPECT_EQ(further.end.steps, 6);
  EXPECT_FALSE(further.end.target->reached);
}

TEST_F(UntilTarget, what_no_evaluation_tells_is_refused) {
  expect_error(Fault::config, {"train.until.rmse"}, [&] { run("{rmse: 1}", 1); });
  const Config config = tiny_config(scratch_.path(), "images", {"train.until.loss=1"});
  expect_error(Fault::config, {"train.until"}, [&] { static_cast<void>(run_tiny(config, 1, {})); });
}

}  // namespace
}  // namespace lockstep::trainer::target_test
