// The simulated link. A busy machine can only lengthen a time, so the tests check lower bounds, and that
// traffic within a node is not delayed by a link on which it would take hours.
#include "comm/transport/simulated_link.h"

#include <gtest/gtest.h>

#include "comm/collectives.h"
#include "comm/mailbox.h"
#include "core/system/host_clock.h"
#include "tests/support/slow_machine.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::simulated_link_test {
namespace {

constexpr std::int64_t kValues = 25'000;  // 100 kB, which take 0.1 s at 8 Mbit/s

/// Returns the time from before any rank has begun until all have ended.
double exchange_s(int ranks, const LinkSimulation& simulation,
                  const std::vector<std::pair<int, int>>& pairs) {
  const double began_s = now_s();
  run_ranks_as_threads(ranks, [&](World& real) {
    const auto world = simulate_link(real, simulation, kHung_s);
    const auto collectives = make_collectives(world->transport(kHung_s), low_latency_schedule());
    std::vector<float> out(kValues, static_cast<float>(real.rank()));
    std::vector<std::vector<float>> in;
    std::vector<Send> sends;
    std::vector<Recv> receives;
    for (const auto& [from, to] : pairs) {
      if (from == real.rank()) sends.push_back({to, flat(std::span(out))});
      if (to == real.rank()) receives.push_back({from, flat(std::span(in.emplace_back(kValues, -1.0F)))});
    }
    const auto stream = make_stream(Device{});
    collectives->exchange(sends, receives, *stream);
    stream->synchronize();
    for (std::size_t i = 0; i < in.size(); ++i) EXPECT_EQ(in[i].back(), static_cast<float>(receives[i].from));
    EXPECT_EQ(collectives->traffic().bytes, 4 * kValues * std::ssize(sends));
  });
  return now_s() - began_s;
}

TEST(SimulatedLink, a_message_takes_its_bytes_and_the_latency) {
  EXPECT_GT(exchange_s(2, {"8Mbit,50ms"}, {{0, 1}}), 0.15);
}

TEST(SimulatedLink, messages_share_the_links_of_their_nodes) {
  EXPECT_GT(exchange_s(4, {"8Mbit"}, {{1, 0}, {2, 0}, {3, 0}}), 0.3);
  EXPECT_GT(exchange_s(4, {"8Mbit"}, {{0, 1}, {0, 2}, {0, 3}}), 0.3);
  EXPECT_GT(exchange_s(4, {"8Mbit", 2}, {{0, 2}, {1, 3}}), 0.2);
}

TEST(SimulatedLink, messages_within_a_node_are_not_delayed) {
  EXPECT_LT(exchange_s(4, {"0.1Kbit", 2}, {{0, 1}, {3, 2}}), kHung_s);
}

TEST(SimulatedLink, ranks_see_their_simulated_nodes) {
  run_ranks_as_threads(5, [](World& real) {
    const auto world = simulate_link(real, {"1Gbit,50us", 2}, kHung_s);
    EXPECT_EQ(world->transport(kHung_s)->topology(), Topology::in_blocks(5, 2));
    EXPECT_EQ(world->local_size(), real.rank() == 4 ? 1 : 2);
    EXPECT_EQ(world->simulated_link(), "1Gbit,50us with 2 ranks per node");
    EXPECT_EQ(simulate_link(real, {"1Gbit", 5}, kHung_s).get(), &real);
  });
}

TEST(SimulatedLink, mail_is_delayed_and_arrives_unchanged) {
  const double began_s = now_s();
  run_ranks_as_threads(2, [](World& real) {
    const auto mailbox = simulate_link(real, {"1Gbit,100ms"}, kHung_s)->mailbox(kHung_s);
    mailbox->send(1 - real.rank(), 0, {7, real.rank()});
    const Mail mail = mailbox->receive(0, {"mail", {}, kHung_s}).value_or(Mail());
    EXPECT_EQ(mail.words, (std::vector<std::int64_t>{7, 1 - real.rank()}));
  });
  EXPECT_GT(now_s() - began_s, 0.1);
}

TEST(SimulatedLink, real_hosts_are_rejected) {
  const auto start = [](World& real) { static_cast<void>(simulate_link(real, {"1Gbit"}, kHung_s)); };
  EXPECT_THROW(run_ranks_as_threads(Topology::in_blocks(2, 1), start), Error);
}

}  // namespace
}  // namespace lockstep::comm::simulated_link_test
