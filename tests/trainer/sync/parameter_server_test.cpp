// The staleness bound and the arrival log, without timing: the test chooses the order of arrivals.
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <numeric>

#include "core/random.h"
#include "tests/support/compress/compress_rig.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/thread_world.h"
#include "trainer/sync/async/arrival_log.h"
#include "trainer/sync/async/parameter_server.h"
#include "trainer/sync/async/server_client.h"

namespace lockstep::trainer::parameter_server_test {
namespace {

/// Servers of one number each. Every delta is 1.
struct Servers {
  Servers(std::size_t groups, std::size_t count, std::int64_t bound) : replies(groups) {
    plan.groups.resize(groups);
    plan.servers.resize(count, {0, {.count = 1}});
    plan.staleness = bound;
    for (std::size_t i = 0; i < count; ++i)
      servers.push_back(
          std::make_unique<ParameterServer>(plan, i, SlotLayout{}, FlatSpan{&value, 1}, FlatSpan{}));
  }
  void send(std::size_t group, std::size_t server = 0, MessageKind kind = MessageKind::push) {
    AsyncMessage message = AsyncMessage::of({.kind = kind, .sender = group}, sizeof(float));
    const float delta = 1;
    copy_from_host(&delta, message.payload(Dtype::f32, 1));
    servers[server]->receive(message, 0, [&](std::size_t to, AsyncMessage reply) {
      ++replies[to];
      stalest = std::max(stalest, reply.header().staleness);
      copy_to_host(reply.payload(Dtype::f32, 1), &value);
      EXPECT_EQ(value, static_cast<float>(-1 - reply.header().version));
    });
  }

  AsyncPlan plan;
  float value = 0;
  std::vector<std::unique_ptr<ParameterServer>> servers;
  std::vector<std::size_t> replies;
  std::int64_t stalest = 0;
};

TEST(ParameterServer, a_paused_group_delays_nobody_until_the_bound) {
  for (const MessageKind wakes_with : {MessageKind::push, MessageKind::leave}) {
    Servers job(2, 1, 7);
    for (int i = 0; i < 7; ++i) job.send(0);
    EXPECT_EQ(job.replies[0], 7U);
    EXPECT_FALSE(job.servers[0]->awaited());
    job.send(0);
    EXPECT_EQ(job.replies[0], 7U);
    EXPECT_EQ(job.servers[0]->awaited(), 1U);
    job.send(1, 0, wakes_with);
    EXPECT_EQ(job.replies[0], 8U);
    EXPECT_EQ(job.stalest, wakes_with == MessageKind::push ? 7 : 0);
  }
}

/// The group moves once, in its first update. Later ones only send the residual.
void check_compressed_updates(comm::World& world) {
  const SlotLayout layout({{"weight", Shape{32, 32}}});
  AsyncPlan plan{.groups = {{}}, .servers = {{0, cut_parts(layout, 1).front()}}};
  plan.compression.name = "topk";
  plan.compression.settings = [](std::string_view row) { return comm::compress::settings_of(row, true); };
  std::vector<float> served(1024), own(1024), unsent(1024), moved(1024);
  std::iota(moved.begin(), moved.end(), 1.0F);
  const FlatSpan values = flat(std::span(own));
  const auto stream = make_stream({}, {.name = "group"});
  const auto mailbox = world.mailbox(60);
  ParameterServer server(plan, 0, layout, flat(std::span(served)), {});
  for (int update = 0; update < 3; ++update) {
    std::ranges::copy(served, own.begin());  // a barrier
    ServerClient client(plan, layout, values, flat(std::span(unsent)), *stream);
    if (update == 0) std::ranges::copy(moved, own.begin());
    EXPECT_EQ(own, moved);
    client.push({}, values, *mailbox);
    server.receive({mailbox->receive(kServicePort, {"push", {0}, 10}).value_or(comm::Mail{}).words}, 0,
                   [&](std::size_t, AsyncMessage reply) { client.pull(reply, values); });
    EXPECT_EQ(own, moved);
    server.store(flat(std::span(served)), {});
    client.undo_look_ahead(flat(std::span(served)), {});
    EXPECT_EQ(served.front(), 0);
    EXPECT_EQ(served.back(), moved.back());
  }
}

TEST(ServerClient, unsent_progress_stays_in_the_group_and_a_barrier_does_not_apply_it) {
  comm::run_ranks_as_threads(1, check_compressed_updates);
}

TEST(ParameterServer, any_order_of_delivery_keeps_the_bound_without_deadlock) {
  constexpr std::size_t kServers = 3;
  for (std::uint64_t seed = 0; seed < 15; ++seed) {
    const std::size_t groups = 1 + seed % 5;
    const auto bound = static_cast<std::int64_t>(groups - 1 + seed % 3);
    Servers job(groups, kServers, bound);
    std::vector<std::size_t> sent(groups);
    std::vector<std::pair<std::size_t, std::size_t>> in_flight;
    for (std::uint64_t turn = 0; turn < 300; ++turn) {
      for (std::size_t group = 0; group < groups; ++group) {
        if (sent[group] != job.replies[group]) continue;
        for (std::size_t server = 0; server < kServers; ++server) in_flight.emplace_back(group, server);
        sent[group] += kServers;
      }
      ASSERT_FALSE(in_flight.empty()) << seed;
      const auto next =
          in_flight.begin() +
          static_cast<std::ptrdiff_t>(RandomSource(seed, "order", 0).below(turn, 9973) % in_flight.size());
      job.send(next->first, next->second);
      in_flight.erase(next);
    }
    EXPECT_LE(job.stalest, bound) << seed;
    EXPECT_GE(job.stalest, std::ssize(sent) - 1) << seed;
  }
}

class ArrivalLog : public testing::Test {
 protected:
  ArrivalLog() {
    ArrivalWriter writer(path_, 0);
    for (const std::int64_t step : {0, 1}) {
      writer.update({1, 2 * step + 1, 1, {0, 1}}, 1, 0.5);
      writer.update({0, 2 * step, 1, {1, 0}}, 1, 0.5);
      writer.barrier(plan_, step, step + 1, "abc");
    }
    std::getline(std::ifstream(path_), text_, '\0');
  }
  [[nodiscard]] std::size_t updates(std::int64_t step = 0) const {
    return ArrivalReader(path_).next(plan_, step, 2 * step).value_or(LoggedUpdates{}).tickets.size();
  }

  ScratchDirectory scratch_;
  std::string path_ = scratch_.file("arrivals.jsonl"), text_;
  AsyncPlan plan_{.groups = {{0, 1}, {1, 1}}, .servers = {{0}, {1}}, .per_step = 2};
};

TEST_F(ArrivalLog, resuming_discards_what_follows_the_checkpoint) {
  EXPECT_EQ(updates(1), 2U);
  const ArrivalWriter resumed(path_, 1);
  EXPECT_EQ(updates(0), 2U);
  EXPECT_EQ(updates(1), 0U);
}

TEST_F(ArrivalLog, rejects_an_impossible_order_and_a_missing_update) {
  std::ofstream(path_) << text_.substr(text_.find('\n') + 1);
  EXPECT_THROW(static_cast<void>(updates()), Error);
  std::ofstream(path_) << text_.replace(text_.find("[0,1]"), 5, "[1,1]");
  EXPECT_THROW(static_cast<void>(updates()), Error);
}

TEST_F(ArrivalLog, may_be_cut_anywhere_and_end_with_zeros) {
  const std::size_t first_barrier = text_.find('}', text_.find("barrier"));
  for (std::size_t size = 1; size < text_.size() - 1; ++size) {
    std::ofstream(path_) << text_.substr(0, size);
    EXPECT_EQ(updates(), size > first_barrier ? 2U : 0U) << size;
    std::filesystem::resize_file(path_, size + 7);
    EXPECT_EQ(updates(1), 0U) << size;
  }
}

TEST_F(ArrivalLog, rejects_zeros_an_endless_line_a_pipe_and_a_device) {
  for (const std::size_t size : {std::size_t{1}, std::size_t{4096}, kMaxLineBytes + 1}) {
    std::filesystem::resize_file(path_, 0);
    std::filesystem::resize_file(path_, size);
    EXPECT_THROW(static_cast<void>(updates()), Error) << size;
  }
  ASSERT_EQ(::mkfifo(scratch_.file("pipe").c_str(), 0600), 0);
  EXPECT_THROW(ArrivalReader{scratch_.file("pipe")}, Error);
  EXPECT_THROW(ArrivalReader{"/dev/zero"}, Error);
}

TEST_F(ArrivalLog, has_the_choices_of_each_launch) {
  EXPECT_EQ(ArrivalReader(path_).choices_after(0), "") << "as in earlier releases";
  const std::string two = R"({"threads":2})", three = R"({"threads":3})";
  ArrivalWriter(path_, 2).barrier(plan_, 2, 3, "abc", two);
  ArrivalWriter(path_, 3).barrier(plan_, 3, 4, "abc", three);
  EXPECT_EQ(ArrivalReader(path_).choices_after(2), two);
  EXPECT_EQ(ArrivalReader(path_).choices_after(3), three);
  EXPECT_EQ(ArrivalReader(path_).choices_after(9), three);
  EXPECT_EQ(changed_choices(two, three), "threads was 2 and is now 3");
  EXPECT_EQ(changed_choices(two, two) + changed_choices("", two), "");
}

TEST_F(ArrivalLog, a_damaged_byte_is_harmless_or_a_config_error) {
  const std::string bytes = "09-\"[]{},:e.\n\xff";
  for (std::size_t at = 0; at < text_.size() / 2; ++at) {
    std::string damaged = text_;
    damaged[at] = bytes[RandomSource(1, "damage", 0).below(at, 9973) % bytes.size()];
    std::ofstream(path_) << damaged;
    try {
      EXPECT_EQ(updates(), 2U) << damaged;
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::config);
    }
  }
}

}  // namespace
}  // namespace lockstep::trainer::parameter_server_test
