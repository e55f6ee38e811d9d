#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <barrier>
#include <random>
#include <thread>
#include <vector>

#include "comm/lanes/rounds.h"
#include "comm/lanes/site_order.h"

namespace lockstep::comm::lane_protocol_test {
namespace {

/// Adds up three integers of each thread, as an all-reduce does.
class Adder {
 public:
  using Values = std::array<std::int64_t, 3>;
  explicit Adder(int members) : given_(static_cast<std::size_t>(members)), barrier_(members) {}
  Values sum(int member, const Values& own) {
    given_[static_cast<std::size_t>(member)] = own;
    barrier_.arrive_and_wait();
    Values total{};
    for (const Values& each : given_)
      for (std::size_t i = 0; i < total.size(); ++i) total[i] += each[i];
    barrier_.arrive_and_wait();
    return total;
  }

 private:
  std::vector<Values> given_;
  std::barrier<> barrier_;
};

/// Returns what `run` returns on each member's thread.
template <class Run>
std::vector<std::vector<std::int64_t>> on_members(int members, Run run) {
  std::vector<std::vector<std::int64_t>> results(static_cast<std::size_t>(members));
  Adder adder(members);
  std::vector<std::jthread> threads;
  threads.reserve(results.size());
  for (int member = 0; member < members; ++member)
    threads.emplace_back([&, member] { results[static_cast<std::size_t>(member)] = run(member, adder); });
  threads.clear();
  return results;
}

/// Returns the calls before which a round begins, on each member. `step_of` takes the member and the call.
template <class StepOf>
auto round_starts(int members, std::int64_t calls, bool is_idle, StepOf step_of) {
  return on_members(members, [&](int member, Adder& adder) {
    Rounds rounds;
    std::vector<std::int64_t> starts;
    for (std::int64_t call = 1; call <= calls; ++call) {
      if (call < rounds.first_awake()) continue;
      rounds.count(step_of(member, call));
      RoundDuty duty = rounds.duty(call);
      if (duty == RoundDuty::attempt) {
        const Recurrence own = rounds.own();
        const auto [recurs, last, current] =
            adder.sum(member, {own.recurs, own.last_calls, own.current_calls});
        rounds.attempt(call, {recurs, last, current}, members);
        duty = rounds.duty(call);
      }
      if (duty == RoundDuty::end) rounds.end_round(rounds.rounds_to_skip(is_idle));
      if (duty != RoundDuty::none && call >= rounds.first_awake()) starts.push_back(call);
    }
    return starts;
  });
}

TEST(Rounds, RegularStepsBeginARoundWithEachStepFromTheThirdOn) {
  for (const std::int64_t per_step : {1, 2, 3, 7, 9, 101, 1000}) {
    const auto starts =
        round_starts(3, 12 * per_step, false, [&](int, std::int64_t call) { return (call - 1) / per_step; });
    ASSERT_EQ(starts[0].size(), 10U) << per_step;
    for (std::size_t i = 0; i < starts[0].size(); ++i)
      EXPECT_EQ(starts[0][i],
                12 * per_step + 1 - per_step * std::ssize(starts[0]) + per_step * std::int64_t(i));
  }
}

TEST(Rounds, MembersWithDifferentStepsGetTheSameRounds) {
  for (int members = 2; members <= 5; ++members) {
    const auto starts = round_starts(members, 500, false,
                                     [](int member, std::int64_t call) { return call / (2 + 3 * member); });
    EXPECT_FALSE(starts[0].empty());
    for (const auto& each : starts) EXPECT_EQ(each, starts[0]);
  }
}

TEST(Rounds, AMemberWithoutStepsKeepsTheLaneFromBeginning) {
  const auto starts =
      round_starts(2, 5000, false, [](int member, std::int64_t call) { return member * call; });
  EXPECT_TRUE(starts[0].empty() && starts[1].empty());
}

TEST(Rounds, AttemptsStayRareInASecondStepThatNeverEnds) {
  Rounds rounds;
  int attempts = 0;
  for (std::int64_t call = 1; call <= 5000; ++call) {
    rounds.count(call < 3 ? 0 : 1);
    if (rounds.duty(call) != RoundDuty::attempt) continue;
    ++attempts;
    rounds.attempt(call, rounds.own(), 1);
  }
  EXPECT_LT(attempts, 100);
}

TEST(Rounds, AnIdleLaneSkipsMostRoundsAndWakesAgain) {
  const auto starts = round_starts(2, 500, true, [](int, std::int64_t call) { return call; })[0];
  ASSERT_EQ(std::ssize(starts), 2 * Rounds::kTimedRounds);
  EXPECT_EQ(starts[Rounds::kTimedRounds] - starts[Rounds::kTimedRounds - 1], Rounds::kSkippedRounds + 1);
}

constexpr std::array<SiteCall, 8> kCalls{{{0, 0}, {0, 1}, {1, 3}, {0, 2}, {0, 0}, {0, 1}, {1, 3}, {0, 2}}};

TEST(Rounds, ScalingChangesTheLaterRoundsAndKeepsThemFromVanishing) {
  Rounds rounds;
  rounds.attempt(17, {.recurs = 1, .last_calls = 8, .current_calls = 1}, 1);
  EXPECT_EQ(rounds.duty(17), RoundDuty::wake);
  std::vector<std::int64_t> ends;
  for (const auto& [factor, divisor] : {std::pair(1, 4), std::pair(1, 4), std::pair(3, 1)}) {
    rounds.scale(factor, divisor);
    rounds.end_round(0);
    ends.push_back(rounds.due());
  }
  EXPECT_EQ(ends, (std::vector<std::int64_t>{27, 28, 31}));
}

TEST(SiteOrder, EachShapeRepeatsItsOwnSitesAlsoAfterAnIncompleteRepetition) {
  SiteOrder order{std::span(kCalls).first(5)};
  for (const int site : {1, 2, 0, 1}) {
    EXPECT_EQ(order.expected(0), site);
    EXPECT_EQ(order.advance(0, {}, 2), site);
    EXPECT_EQ(order.advance(1, {}, 2), 3);
  }
  EXPECT_EQ(order.expected(2), kNoSite);
  EXPECT_EQ(SiteOrder().advance(0, {}, 2), kNoSite);
}

TEST(SiteOrder, OnlyAnUnexpectedSiteIsADoubt) {
  const SiteOrder order(kCalls);
  EXPECT_EQ(order.ballot(0, 0).doubts, 0);
  EXPECT_EQ(order.ballot(0, 1).doubts, 1);
}

TEST(SiteOrder, OnlyAUnanimousDoubtChangesTheSite) {
  SiteOrder order(kCalls);
  EXPECT_EQ(order.advance(0, {.doubts = 2, .site = kNoSite + kNoSite, .squared_site = 2}, 2), kNoSite);
  EXPECT_EQ(order.advance(0, {.doubts = 2, .site = 0 + 2, .squared_site = 0 + 4}, 2), kNoSite);
  EXPECT_EQ(order.advance(0, order.ballot(0, 2), 2), 0);
  EXPECT_EQ(order.advance(0, {.doubts = 2, .site = 4, .squared_site = 8}, 2), 2);
  EXPECT_EQ(order.expected(0), 0);
}

TEST(SiteOrder, MembersSendTheSameSiteAlthoughOnlyThoseInDoubtReadTheTally) {
  for (int members = 1; members <= 4; ++members) {
    const auto sent = on_members(members, [&](int member, Adder& adder) {
      std::mt19937 shared(7), own(static_cast<unsigned>(member));
      SiteOrder order(kCalls);
      std::vector<std::int64_t> sites;
      for (int call = 0; call < 2000; ++call) {
        const int usual = static_cast<int>(shared() % 4) - 1;
        const Ballot ballot = order.ballot(0, own() % 5 == 0 ? static_cast<int>(own() % 4) - 1 : usual);
        const auto [doubts, site, squared] =
            adder.sum(member, {ballot.doubts, ballot.site, ballot.squared_site});
        sites.push_back(
            order.advance(0, ballot.doubts > 0 ? Ballot{doubts, site, squared} : Ballot{}, members));
      }
      return sites;
    });
    for (const auto& each : sent) EXPECT_EQ(each, sent[0]);
    for (const int site : {kNoSite, 0, 1, 2}) EXPECT_GT(std::ranges::count(sent[0], site), 0);
  }
}

}  // namespace
}  // namespace lockstep::comm::lane_protocol_test
