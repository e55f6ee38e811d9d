#include "comm/compress/auto/group_choice.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <barrier>
#include <functional>
#include <thread>
#include <vector>

namespace lockstep::comm::group_choice_test {
namespace {

constexpr int kRunSteps = 60;
constexpr double kCompute_s = 0.1;

/// A job whose ranks are threads.
struct Job {
  int ranks = 3, delay = 1;
  double transfer_s = 1;         ///< of the exact gradients
  int straggler = -1;            ///< the other ranks wait a second for it
  int off_step = 0;              ///< from which the last rank has turned compression off
  int follow_step = 0;           ///< after which all ranks follow level 1
  std::size_t unread_steps = 0;  ///< of the last rank, as on a GPU that lags behind its host
  std::shared_ptr<SharedProbes> link = std::make_shared<SharedProbes>();
  std::vector<LevelCost> costs{{1, 0, false}, {0.25, 0, false}, {0.125, 0, false}};
};

struct Outcome {
  std::vector<std::size_t> levels;  ///< after each step
  std::vector<int> awaited_steps;   ///< between the start of each all-reduce and its use
  int first_probe_step = kRunSteps;
  std::vector<std::string> notes;
};

class Rank {
 public:
  Rank(const Job& job, int rank, std::vector<std::vector<float>>& given, std::barrier<>& barrier)
      : job_(job), rank_(rank), given_(given), barrier_(barrier), choice_(rank, job.ranks, job.delay) {
    if (rank == 0) choice_.use_link(job.link);
  }

  Outcome run() {
    for (step_ = 1; step_ <= kRunSteps; ++step_) {
      if (!has_stopped_) end_step();
      if (step_ == job_.follow_step) choice_.follow(1);
      outcome_.levels.push_back(choice_.level());
    }
    choice_.flush();
    outcome_.notes = choice_.take_notes();
    return outcome_;
  }

 private:
  void end_step() {
    const double late_s = job_.straggler >= 0 && job_.straggler != rank_ ? 1 : 0;
    const double wait_s = job_.transfer_s * job_.costs[choice_.level()].share + late_s;
    OwnTimes times{.step = StepTime{kCompute_s + wait_s, wait_s}};
    const double probe_s = probe_share_ * job_.transfer_s;
    if (probe_share_ > 0) times.probe = LinkProbe{1e-4, 1e-4 + probe_s, 1e-4 + probe_s / 2};
    unread_.push_back(times);
    choice_.end_step({.bytes = 1e6 * job_.transfer_s, .probe_share = std::exchange(probe_share_, 0)});
    while (choice_.duty() != ChoiceDuty::none) do_duty();
  }

  void do_duty() {
    if (choice_.duty() == ChoiceDuty::report) {
      const bool is_last = rank_ == job_.ranks - 1;
      const std::size_t lag = is_last ? std::min(job_.unread_steps, unread_.size()) : 0;
      const bool is_off = is_last && job_.off_step > 0 && step_ >= job_.off_step;
      return sum(choice_.report(std::span(unread_).first(unread_.size() - lag), is_off));
    }
    outcome_.awaited_steps.push_back(step_ - sum_step_);
    if (choice_.duty() == ChoiceDuty::apply) {
      probe_share_ = choice_.apply();
      if (probe_share_ > 0) outcome_.first_probe_step = std::min(outcome_.first_probe_step, step_);
    } else if (const std::optional<std::size_t> used = choice_.digest()) {
      unread_.erase(unread_.begin(), unread_.begin() + static_cast<std::ptrdiff_t>(*used));
      // What another rank passes must not count.
      sum(choice_.announce(rank_ == 0 ? choice_.decide(job_.costs) : Announcement{2, 1, 99, true}));
    } else {
      has_stopped_ = true;
    }
  }

  void sum(std::span<float> values) {
    sum_step_ = step_;
    given_[static_cast<std::size_t>(rank_)].assign(values.begin(), values.end());
    barrier_.arrive_and_wait();
    std::ranges::fill(values, 0.0F);
    for (const std::vector<float>& each : given_)
      std::ranges::transform(values, each, values.begin(), std::plus());
    barrier_.arrive_and_wait();
  }

  const Job& job_;
  int rank_;
  std::vector<std::vector<float>>& given_;
  std::barrier<>& barrier_;
  GroupChoice choice_;
  int step_ = 0, sum_step_ = 0;
  double probe_share_ = 0;
  bool has_stopped_ = false;
  std::vector<OwnTimes> unread_;
  Outcome outcome_;
};

/// Returns the first rank's outcome, and expects the same levels on the others, and no notes.
Outcome run_job(const Job& job) {
  std::vector<Outcome> outcomes(static_cast<std::size_t>(job.ranks));
  std::vector<std::vector<float>> given(outcomes.size());
  std::barrier<> barrier(job.ranks);
  std::vector<std::jthread> threads;
  threads.reserve(outcomes.size());
  for (int rank = 0; rank < job.ranks; ++rank)
    threads.emplace_back(
        [&, rank] { outcomes[static_cast<std::size_t>(rank)] = Rank(job, rank, given, barrier).run(); });
  threads.clear();
  for (const Outcome& each : std::span(outcomes).subspan(1)) {
    EXPECT_EQ(each.levels, outcomes[0].levels);
    EXPECT_TRUE(each.notes.empty());
  }
  return outcomes[0];
}

TEST(GroupChoice, AllRanksMoveAfterTheSecondStepOnASlowLink) {
  for (const int ranks : {1, 2, 3, 5}) {
    const Outcome outcome = run_job({.ranks = ranks});
    EXPECT_EQ(outcome.levels[0], 0U);
    EXPECT_EQ(std::ranges::count(outcome.levels, 2U), kRunSteps - 1);
    ASSERT_EQ(outcome.notes.size(), 1U);
    EXPECT_TRUE(outcome.notes[0].contains("selects int4")) << outcome.notes[0];
  }
}

TEST(GroupChoice, ASecondExchangeOnALinkMovesAtOnceWithTheProbeOfTheFirst) {
  const auto link = std::make_shared<SharedProbes>();
  EXPECT_EQ(run_job({.link = link}).first_probe_step, 1);
  const Outcome second = run_job({.transfer_s = 0.5, .link = link});
  EXPECT_EQ(second.levels[0], 2U);
  EXPECT_GT(second.first_probe_step, 20);
}

TEST(GroupChoice, AProbeThatNeverArrivesOnlyDelaysAnotherExchange) {
  const auto link = std::make_shared<SharedProbes>(SharedProbes{.is_probing = true});
  const std::vector<std::size_t> levels = run_job({.link = link}).levels;
  EXPECT_EQ(levels[20], 0U);
  EXPECT_EQ(levels.back(), 2U);
}

TEST(GroupChoice, AStragglerIsNoReasonToCompress) {
  for (const int straggler : {0, 2})
    EXPECT_EQ(std::ranges::max(run_job({.transfer_s = 1e-3, .straggler = straggler}).levels), 0U);
}

TEST(GroupChoice, OnlyTheFirstDecisionsWaitForTheirSums) {
  const std::vector<int> awaited = run_job({.delay = 3}).awaited_steps;
  EXPECT_EQ(std::ranges::count(awaited, 0), 4);
  EXPECT_EQ(awaited[4], 1);
  EXPECT_EQ(awaited.back(), 3);
}

TEST(GroupChoice, ARankWhoseTimesLagOnlyDelaysTheMove) {
  const std::vector<std::size_t> levels = run_job({.unread_steps = 2}).levels;
  EXPECT_EQ(levels[2], 0U);
  EXPECT_EQ(levels.back(), 2U);
}

TEST(GroupChoice, OneRankThatIsOffStopsAll) {
  const std::vector<std::size_t> levels = run_job({.off_step = 20}).levels;
  EXPECT_EQ(levels[18], 2U);
  EXPECT_EQ(std::ranges::max(std::span(levels).subspan(32)), 0U);
}

TEST(GroupChoice, FollowingVoidsTheDecisionInFlight) {
  for (int step = 3; step < 30; ++step) {
    const std::vector<std::size_t> levels = run_job({.follow_step = step}).levels;
    for (int later = 0; later < 3; ++later) EXPECT_EQ(levels[std::size_t(step - 1 + later)], 1U) << step;
    EXPECT_EQ(levels.back(), 2U) << step;
  }
}

}  // namespace
}  // namespace lockstep::comm::group_choice_test
