// train.until: a run ends at the evaluation that reaches its target, on all ranks alike, and tells where the
// time went; a resumed one knows that it has.
#include "trainer/metric/target.h"

#include <gtest/gtest.h>

#include <cmath>

#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer::target_test {
namespace {

using Values = std::vector<std::pair<std::string, double>>;

Target target(const std::vector<std::pair<std::string, std::string>>& until) {
  return Target(Options::of(target_settings(), until));
}

TEST(Target, accuracy_rises_to_its_number_and_loss_falls_to_it) {
  const Target accuracy = target({{"accuracy", "0.5"}}), loss = target({{"loss", "0.25"}});
  EXPECT_TRUE(accuracy.reached({{"accuracy", 0.5}}));
  EXPECT_FALSE(accuracy.reached({{"accuracy", 0.49}}));
  EXPECT_TRUE(loss.reached(Values{{"accuracy", 0}, {"loss", 0.25}}));
  EXPECT_FALSE(loss.reached({{"loss", 0.26}}));
  EXPECT_FALSE(loss.reached({{"loss", std::nan("")}}));
  EXPECT_EQ(accuracy.text(), "accuracy 0.5");
}

TEST(Target, of_several_all_must_be_reached_and_none_is_never) {
  const Target both = target({{"loss", "1"}, {"top5", "0.9"}});
  EXPECT_EQ(both.text(), "top5 0.9, loss 1");
  EXPECT_FALSE(both.reached(Values{{"top5", 1}, {"loss", 2}}));
  EXPECT_TRUE(both.reached(Values{{"top5", 1}, {"loss", 1}}));
  EXPECT_FALSE(target({}).reached({{"accuracy", 1}}));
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
