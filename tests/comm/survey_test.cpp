// Hang diagnosis on up to 4,096 simulated ranks, in simulated time.
#include "comm/failure/survey.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <set>
#include <utility>

namespace lockstep::comm::survey_test {
namespace {

struct Scenario {
  int ranks = 0;
  std::set<int> silent = {};
  int only_claimant = -1;    ///< -1: all ranks time out at once
  int dies_when_asked = -1;  ///< falls silent after it has passed on the question
};

class Simulation {
 public:
  explicit Simulation(Scenario scenario)
      : job_(std::move(scenario)), inboxes_(index(job_.ranks)), messages_(inboxes_.size()) {
    for (int rank = 0; rank < job_.ranks; ++rank) {
      const auto send = [this, rank](int to, const std::string& message) {
        inboxes_[index(to)].emplace_back(rank, message);
        ++messages_[index(rank)];
        ++messages_[index(to)];
      };
      const auto position = [this, rank](const Survey::Subject& subject) {
        if (rank == job_.dies_when_asked) job_.silent.insert(rank);
        return Position{.sequence = subject.sequence + rank % 5};
      };
      surveys_.emplace_back(rank, job_.ranks, Survey::Hooks{send, position});
    }
    for (int tick = 0; tick < kTicks; ++tick)
      for (int rank = 0; rank < job_.ranks; ++rank)
        if (!job_.silent.contains(rank) && !surveys_[index(rank)].verdict()) run(rank, 0.1 * tick);
    for (int rank = 0; rank < job_.ranks; ++rank)
      EXPECT_NE(surveys_[index(rank)].verdict().has_value(), job_.silent.contains(rank)) << rank;
  }
  [[nodiscard]] int reporters() const { return reporters_; }
  /// Sent and received by the busiest rank.
  [[nodiscard]] int messages() const { return std::ranges::max(messages_); }

 private:
  static constexpr int kTicks = 150;
  static std::size_t index(int rank) { return static_cast<std::size_t>(rank); }

  void run(int rank, double now_s) {
    Survey& survey = surveys_[index(rank)];
    if (job_.only_claimant < 0 || job_.only_claimant == rank) survey.claim({1, 7}, now_s);
    for (const auto& [from, message] : std::exchange(inboxes_[index(rank)], {}))
      survey.receive(from, message, now_s);
    survey.advance(now_s);
    if (!survey.positions() || survey.verdict()) return;
    ++reporters_;
    EXPECT_EQ(survey.positions()->size(), index(job_.ranks));
    for (int peer = 0; peer < job_.ranks; ++peer)
      EXPECT_EQ((*survey.positions())[index(peer)].value_or(Position{}).sequence,
                job_.silent.contains(peer) ? 0 : 7 + peer % 5)
          << peer;
    survey.announce("verdict");
  }

  Scenario job_;
  std::vector<std::vector<std::pair<int, std::string>>> inboxes_;
  std::vector<int> messages_;
  std::vector<Survey> surveys_;
  int reporters_ = 0;
};

TEST(Survey, messages_of_the_busiest_rank_are_logarithmic) {
  for (const int ranks : {2, 3, 64, 509, 4096}) {
    for (const int silent : {0, 1}) {
      const Simulation job({ranks, {silent}});
      EXPECT_EQ(job.reporters(), 1);
      EXPECT_LE(job.messages(), 64 + 4 * static_cast<int>(std::bit_width(static_cast<unsigned>(ranks))))
          << ranks;
    }
  }
}

TEST(Survey, every_set_of_silent_ranks_is_found) {
  for (int ranks = 1; ranks <= 7; ++ranks) {
    for (int mask = 0; mask + 1 < 1 << ranks; ++mask) {
      Scenario scenario{ranks};
      for (int rank = 0; rank < ranks; ++rank)
        if ((mask >> rank & 1) != 0) scenario.silent.insert(rank);
      EXPECT_GE(Simulation(scenario).reporters(), 1) << mask;
    }
  }
}

TEST(Survey, silent_rack_hides_no_rank_below_it) {
  for (const int first : {0, 1, 500}) {
    Scenario scenario{1000};
    for (int rank = first; rank < first + 64; ++rank) scenario.silent.insert(rank);
    EXPECT_EQ(Simulation(scenario).reporters(), 1);
    scenario.only_claimant = 999;
    EXPECT_EQ(Simulation(scenario).reporters(), 1);
  }
}

TEST(Survey, inner_rank_that_dies_during_the_survey_is_replaced) {
  EXPECT_EQ(Simulation({.ranks = 200, .dies_when_asked = 1}).reporters(), 1);
}

TEST(Survey, report_of_many_late_ranks_begins_with_the_cause) {
  Expired expired{0, {.sequence = 9}};
  for (std::size_t rank = 1; rank < 100; ++rank)
    expired.positions.set(rank, Position{.sequence = 8, .inside = 1});
  expired.positions.set(70, Position{.sequence = 7});
  expired.positions.set(90, std::nullopt);
  EXPECT_EQ(rank_list(missing_ranks(expired)), "ranks 90, 70, 1, 2, 3, 4, 5, 6 and 91 more");
}

}  // namespace
}  // namespace lockstep::comm::survey_test
