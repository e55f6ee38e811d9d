// A cause is planted in the traces of a made-up machine; the last words must name it, and no other.
#include "analysis/scaling/findings.h"

#include <gtest/gtest.h>

#include "analysis/scaling/caveats.h"
#include "analysis/scaling/tables.h"
#include "tests/analysis/scaling/made_study.h"

namespace lockstep::scaling::findings_test {
namespace {

struct Cause {
  const char* name;
  const char* words;
  MadeMachine machine;  ///< 4 ranks; one rank alone works 80 ms a step
};

void PrintTo(const Cause& cause, std::ostream* out) { *out << cause.name; }

MadeMachine planted(std::function<MadeWork(int, int)> work) { return {std::move(work), 1}; }

const Cause kCauses[] = {
    {"none", "No bottleneck on 4 ranks", even(80, 1)},
    {"slow_loader", "slow data loading. Ranks wait for data for 30 ms of a 111 ms step (27 %)",
     planted([](int, int) { return MadeWork{.samples = 30}; })},
    {"uneven_samples", "uneven data loading.",
     planted([](int rank, int step) { return MadeWork{.samples = rank == step % 4 ? 30.0 : 0}; })},
    {"samples_of_one_rank", "Rank 1 waits longest for data, 30 ms per step",
     planted([](int rank, int) { return MadeWork{.samples = rank == 1 ? 30.0 : 0}; })},
    {"slow_rank", "a straggler. Rank 2 is the slowest in 100 % of the steps",
     planted([](int rank, int) { return MadeWork{.work = rank == 2 ? 130.0 : 80}; })},
    {"uneven_work", "The slowest rank changes between steps",
     planted([](int rank, int step) { return MadeWork{.work = rank == step % 4 ? 130.0 : 80}; })},
    {"slow_link", "slow communication. The all-reduce wait is 50 ms of a 130 ms step (38 %)", even(80, 50)},
    {"shared_cores", "contention for cores", even(120, 1)},
};

class Findings : public testing::TestWithParam<Cause> {};

TEST_P(Findings, end_with_the_planted_cause_alone) {
  Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::weak}, .batch = 64});
  measure_made(study, 3,
               [](const Point& point, int) { return point.ranks == 1 ? even(80) : GetParam().machine; });
  const std::string last = diagnosis_of(study, rows_of(study)).back();
  for (const Cause& cause : kCauses) {
    const bool both_uneven =
        std::string(cause.name) == "uneven_samples" && std::string(GetParam().name) == "samples_of_one_rank";
    EXPECT_EQ(last.find(cause.words) != std::string::npos, cause.name == GetParam().name || both_uneven)
        << cause.name << "\n"
        << last;
  }
  EXPECT_EQ(last.find("batch.balance=true") != std::string::npos,
            std::string(GetParam().name) == "slow_rank");
}

INSTANTIATE_TEST_SUITE_P(Causes, Findings, testing::ValuesIn(kCauses),
                         [](const auto& each) { return each.param.name; });

TEST(StudyThresholds, are_those_of_a_run) {
  const auto advice = [](const MadeMachine& machine) {
    Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::weak}, .batch = 64});
    measure_made(study, 3, [&](const Point& point, int) { return point.ranks == 1 ? even(80) : machine; });
    return diagnosis_of(study, rows_of(study)).back();
  };
  EXPECT_PRED2(holds, advice(even(80, 20)),
               "the all-reduce, with 20 ms of a 100 ms step (20 %). Its threshold is 25 %");
  EXPECT_PRED2(holds, advice(even(80, 30)), "slow communication");
  // The all-reduce costs more than the straggler, but only the straggler reaches its threshold.
  const auto one_slow = [](int rank, int) { return MadeWork{.work = rank == 2 ? 95.0 : 80}; };
  EXPECT_PRED2(holds, advice({one_slow, 20}), "a straggler. Rank 2");
}

/// Both readers are slow; the one that is a little faster fills its queue while it waits for the other.
TEST(SlowLoader, is_the_cause_where_the_reference_already_waits_for_samples) {
  Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::weak}, .batch = 64});
  measure_made(study, 3, [](const Point& point, int) {
    return MadeMachine{[&](int rank, int) {
                         return MadeWork{.samples = point.ranks == 1 || rank == 1 ? 100.0 : 0, .work = 20};
                       },
                       30};
  });
  const std::string last = diagnosis_of(study, rows_of(study)).back();
  EXPECT_NE(last.find("slow data loading. Ranks wait for data for 100 ms"), std::string::npos) << last;
}

TEST(OtherPrograms, are_the_cause_where_they_leave_too_few_cores) {
  const auto last_words = [](double idle_cores) {
    Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::weak}, .batch = 64});
    measure_made(study, 3, [](const Point& point, int) { return even(point.ranks == 1 ? 80 : 120); });
    for (Point& point : study.points)
      for (Launch& launch : point.launches) launch.other_cores = 2, launch.idle_cores = idle_cores;
    return diagnosis_of(study, rows_of(study)).back();
  };
  EXPECT_NE(last_words(2).find("other programs. They kept 2.0 cores"), std::string::npos) << last_words(2);
  EXPECT_NE(last_words(60).find("contention for cores"), std::string::npos);
}

/// A batch of 8 samples that one rank computes in `work` ms, dealt to 4; sums take 1 ms.
std::string last_words_of_strong_scaling(double work) {
  Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::strong}, .batch = 8});
  measure_made(study, 3,
               [&](const Point& point, int) { return point.ranks == 1 ? even(work) : even(work / 4, 1); });
  return diagnosis_of(study, rows_of(study)).back();
}

TEST(SmallBatch, is_the_cause_where_a_rank_computes_for_a_moment) {
  EXPECT_NE(last_words_of_strong_scaling(8).find(
                "the batch is too small. With 2 samples, each rank computes for 2 ms"),
            std::string::npos)
      << last_words_of_strong_scaling(8);
  EXPECT_NE(last_words_of_strong_scaling(800).find("No bottleneck on"), std::string::npos);
}

/// Ranks that leave steps apart gave a communication factor above 1 and waits below 0.
TEST(RelaxedRules, have_neither_factors_nor_a_cause) {
  const auto rows_with = [](Study& study, const std::string& recipe) {
    study.config = "sync:\n  name: " + recipe + "  # --set\n";
    measure_made(study, 3, [](const Point&, int) { return even(80, 50); });
    return rows_of(study);
  };
  Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::weak}, .batch = 64});
  const std::vector<Row> rows = rows_with(study, "local_sgd");
  EXPECT_EQ(factor_table(rows).rows.size(), 1U) << "one rank alone has no rule";
  EXPECT_PRED2(holds, diagnosis_of(study, rows).back(), "reported only for sync.name=bulk");
  for (const std::string& finding : diagnosis_of(study, rows)) EXPECT_FALSE(holds(finding, "communication"));
  Study sweep = plan_study({.ranks = {1, 4},
                            .modes = {Mode::weak},
                            .batch = 64,
                            .settings = {{"sync.name=bulk"}, {"sync.name=local_sgd"}}});
  EXPECT_EQ(factor_table(rows_with(sweep, "delayed")).rows.size(), 3U);
}

/// Points that were added later are compared with a reference of an earlier day.
TEST(Calls, are_told_where_speed_ups_span_them) {
  Study study = plan_study({.ranks = {1, 4}, .modes = {Mode::weak}, .batch = 64});
  measure_made(study, 3, [](const Point&, int) { return even(80); });
  const auto told = [&] {
    return std::ranges::any_of(
        caveats_of(study), [](const auto& finding) { return holds(finding, "from different invocations"); });
  };
  EXPECT_FALSE(told()) << "nobody told the calls";
  for (Point& point : study.points)
    for (Launch& launch : point.launches) launch.call = launch.round + 1;
  EXPECT_FALSE(told()) << "each round is of one call";
  study.points[1].launches[2].call = 4;
  EXPECT_TRUE(told());
  const Study read = read_study(study_text(study), "scaling.json");
  EXPECT_EQ(read.points[1].launches[2].call, 4);
}

std::string findings_of_sweep(double ring_ms, double noise) {
  Study study = plan_study({.ranks = {1, 2},
                            .modes = {Mode::strong},
                            .batch = 64,
                            .settings = {{"allreduce.name=shared"}, {"allreduce.name=ring"}}});
  measure_made(study, 5, [&](const Point& point, int round) {
    const bool ring = !point.settings.empty() && point.settings.front().ends_with("ring");
    return even((ring ? ring_ms : 50.0) * (1 + noise * ((3 * round + (ring ? 1 : 0)) % 5)));
  });
  std::string text;
  for (const std::string& finding : findings_of(study, rows_of(study))) text += finding + "\n";
  return text;
}

TEST(Sweeps, the_best_setting_is_named_only_where_it_is_certain) {
  EXPECT_NE(findings_of_sweep(40, 0.01).find("(strong scaling): allreduce.name=ring, with"),
            std::string::npos);
  EXPECT_NE(findings_of_sweep(49.9, 0.05).find("cannot be told apart"), std::string::npos);
  EXPECT_NE(findings_of_sweep(60, 0.01).find("(strong scaling): allreduce.name=shared, with"),
            std::string::npos);
}

}  // namespace
}  // namespace lockstep::scaling::findings_test
