// LaunchOrder, with threads as ranks.
#include "api/collectives/launch_order.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <barrier>
#include <future>
#include <random>
#include <string>

#include "core/error.h"

namespace lockstep::api::launch_order_test {
namespace {

using Log = std::vector<std::string>;
constexpr int kQueues = 2, kBuckets = 4, kSteps = 20;
constexpr double kDeadline_s = 60;

/// The all-reduce of a round.
class Rounds {
 public:
  explicit Rounds(int ranks) : barrier_(ranks), offers_(static_cast<std::size_t>(ranks)) {}

  void minimum(int rank, std::span<std::int64_t> counts) {
    offers_[static_cast<std::size_t>(rank)].assign(counts.begin(), counts.end());
    barrier_.arrive_and_wait();
    for (const auto& offer : offers_)
      for (std::size_t i = 0; i < counts.size(); ++i) counts[i] = std::min(counts[i], offer.at(i));
    barrier_.arrive_and_wait();
  }

 private:
  std::barrier<> barrier_;
  std::vector<std::vector<std::int64_t>> offers_;
};

/// Each step has the buckets of two exchanges and a collective, in an order that differs between the ranks.
Log train(int rank, const LaunchOrder::Minimum& minimum) {
  Log log;
  LaunchOrder order(minimum, kDeadline_s);
  std::mt19937 random(static_cast<unsigned>(rank));
  for (int step = 0; step < kSteps; ++step) {
    order.run([&] {
      for (int queue = 0; queue < kQueues; ++queue) order.add_queue(queue);
    });
    std::vector<int> sources{kQueues}, started(kQueues);
    for (int queue = 0; queue < kQueues; ++queue) sources.insert(sources.end(), kBuckets, queue);
    std::ranges::shuffle(sources, random);
    for (const int source : sources) {
      if (source == kQueues) {
        order.run([&] { log.emplace_back("collective"); });
        continue;
      }
      const int bucket = started[static_cast<std::size_t>(source)]++;
      order.enqueue(source,
                    [&log, source, bucket] { log.push_back(std::to_string(source * kBuckets + bucket)); });
      if (random() % 2 == 0) std::this_thread::yield();
    }
    order.run([&] {
      EXPECT_EQ(std::ssize(log), (step + 1) * (kQueues * kBuckets + 1));
      for (int queue = 0; queue < kQueues; ++queue) order.remove_queue(queue);
    });
  }
  return log;
}

std::vector<Log> logs_of(int ranks, bool agree) {
  Rounds rounds(ranks);
  std::vector<std::future<Log>> running;
  running.reserve(static_cast<std::size_t>(ranks));
  for (int rank = 0; rank < ranks; ++rank) {
    running.push_back(std::async(std::launch::async, train, rank, [&, rank](std::span<std::int64_t> counts) {
      if (agree) rounds.minimum(rank, counts);
    }));
  }
  std::vector<Log> logs(running.size());
  std::ranges::transform(running, logs.begin(), [](std::future<Log>& each) { return each.get(); });
  return logs;
}

void alone(std::span<std::int64_t> /*counts*/) {}

TEST(LaunchOrder, ranks_that_queue_in_different_orders_launch_in_one) {
  for (const int ranks : {1, 2, 3, 4}) {
    const std::vector<Log> logs = logs_of(ranks, true);
    for (const Log& log : logs) EXPECT_EQ(log, logs.front());
  }
  const std::vector<Log> control = logs_of(2, false);
  EXPECT_NE(control[0], control[1]);
}

TEST(LaunchOrder, bucket_is_launched_without_a_further_call) {
  std::promise<void> launched;
  LaunchOrder order(alone, kDeadline_s);
  order.add_queue(0);
  order.enqueue(0, [&] { launched.set_value(); });
  EXPECT_EQ(launched.get_future().wait_for(std::chrono::seconds(60)), std::future_status::ready);
}

TEST(LaunchOrder, only_a_failed_bucket_fails_later_calls) {
  LaunchOrder order(alone, kDeadline_s);
  const auto fail = [] { throw Error(Fault::communication, "lost"); };
  EXPECT_THROW(order.run(fail), Error);
  order.run([&] { order.add_queue(0); });
  order.enqueue(0, fail);
  for (int call = 0; call < 2; ++call) EXPECT_THROW(order.run([] { ADD_FAILURE(); }), Error);
}

TEST(LaunchOrder, absent_rank_fails_the_call_at_the_deadline) {
  std::promise<void> arrived;
  LaunchOrder order([&](std::span<std::int64_t>) { arrived.get_future().wait(); }, 0.01);
  EXPECT_THROW(order.run([] { ADD_FAILURE(); }), Error);
  arrived.set_value();
}

}  // namespace
}  // namespace lockstep::api::launch_order_test
