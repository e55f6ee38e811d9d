// What is simulated is what is sent: every message of every round of real sums, by every schedule.
#include <gtest/gtest.h>

#include "comm/collectives.h"
#include "comm/forecast/planned_allreduce.h"
#include "tests/comm/plans.h"
#include "tests/comm/whole_rounds.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::planned_messages_test {

namespace {

using Rounds = std::vector<std::vector<OneMessage>>;

/// Notes what a rank sends in each round. Lends no memory, so that all schedules send messages.
class NotingTransport final : public Transport {
 public:
  NotingTransport(std::unique_ptr<Transport> inner, Rounds& rounds)
      : inner_(std::move(inner)), rounds_(rounds) {}
  int rank() const noexcept override { return inner_->rank(); }
  int size() const noexcept override { return inner_->size(); }
  Topology topology() const override { return inner_->topology(); }
  void transfer(std::span<const Send> sends, std::span<const Recv> receives, const Operation& operation,
                Stream& stream) override {
    std::vector<OneMessage>& round = rounds_.emplace_back();
    for (const Send& send : sends) round.push_back({rank(), send.to, send.data.count});
    inner_->transfer(sends, receives, operation, stream);
  }
  std::unique_ptr<Transport> duplicate() override { return inner_->duplicate(); }
  Traffic traffic() const noexcept override { return inner_->traffic(); }

 private:
  std::unique_ptr<Transport> inner_;
  Rounds& rounds_;
};

/// By rank: what it sends for a sum of `count` elements.
std::vector<Rounds> sent(const NamedSchedule& chosen, int ranks, std::int64_t count) {
  std::vector<Rounds> all(static_cast<std::size_t>(ranks));
  run_ranks_as_threads(ranks, [&](World& world) {
    Rounds& mine = all[static_cast<std::size_t>(world.rank())];
    const auto collectives =
        make_collectives(std::make_unique<NotingTransport>(world.transport(60), mine), chosen.schedule);
    const auto stream = make_stream(Device{});
    std::vector<float> data(static_cast<std::size_t>(count), 1);
    collectives->sum(flat(std::span(data)), *stream);
    stream->synchronize();
  });
  return all;
}

/// The same from the plans.
std::vector<Rounds> simulated(const NamedSchedule& chosen, int ranks, std::int64_t count) {
  const Topology topology(ranks);
  PlannedAllreduce sum(*chosen.schedule, topology, count);
  std::vector<Rounds> all(static_cast<std::size_t>(ranks), Rounds(static_cast<std::size_t>(sum.rounds())));
  for (std::size_t i = 0; i < static_cast<std::size_t>(sum.rounds()); ++i) {
    for (const OneMessage& message : messages_of(sum.round(static_cast<std::int64_t>(i))))
      all[static_cast<std::size_t>(message.from)][i].push_back(message);
  }
  return all;
}

class Messages : public testing::TestWithParam<int> {};
INSTANTIATE_TEST_SUITE_P(Ranks, Messages, testing::Values(1, 2, 3, 4, 7));

TEST_P(Messages, simulated_are_those_that_a_transport_carries) {
  for (const NamedSchedule& each : all_schedules()) {
    if (each.schedule->library()) continue;
    for (const std::int64_t count : {1, 97}) {
      const auto wanted = simulated(each, GetParam(), count);
      EXPECT_TRUE(sent(each, GetParam(), count) == wanted) << each.name << ", " << count << " elements";
    }
  }
}

TEST(Messages, of_another_sum_are_others) {  // negative control
  const NamedSchedule ring{"ring", schedule_named("ring")};
  EXPECT_FALSE(sent(ring, 4, 97) == simulated(ring, 4, 101));
  EXPECT_FALSE(sent(ring, 4, 97) == simulated({"", schedule_named("halving_doubling")}, 4, 97));
}

}  // namespace
}  // namespace lockstep::comm::planned_messages_test
