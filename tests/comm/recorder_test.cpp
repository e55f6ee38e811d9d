// The flight recorder and the stacks that go with it.
#include "comm/failure/recorder.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <sstream>
#include <string>
#include <thread>

#include <nlohmann/json.hpp>

#include "comm/failure/symbols.h"
#include "core/system/host_name.h"
#include "tests/support/slow_machine.h"

namespace lockstep::comm::recorder_test {
namespace {

Position ring(std::int64_t sequence, bool inside) {
  return position_in({.name = "ring all-reduce", .sequence = sequence, .bucket = 2, .bytes = 400}, inside,
                     Dtype::f32);
}

TEST(Recorder, keeps_the_last_thousand_in_order) {
  Recorder recorder;
  for (std::int64_t sequence = 1; sequence <= 2500; ++sequence) {
    recorder.note(1, ring(sequence, true));
    recorder.note(1, ring(sequence, false));
  }
  const std::vector<Call> calls = recorder.calls();
  ASSERT_EQ(calls.size(), Recorder::kCalls);
  for (std::size_t i = 0; i < calls.size(); ++i)
    EXPECT_EQ(calls[i].position.sequence, static_cast<std::int64_t>(1501 + i));
  EXPECT_EQ(recorder.find(1, 1500), nullptr);
  ASSERT_NE(recorder.find(1, 1501), nullptr);
}

TEST(Recorder, rounds_of_a_collective_are_one_call) {
  Recorder recorder;
  for (int round = 0; round < 6; ++round) {
    recorder.note(3, ring(1, true));
    recorder.note(3, ring(1, false));
  }
  recorder.note(3, ring(2, true));
  ASSERT_EQ(recorder.calls().size(), 2U);
  EXPECT_EQ(recorder.calls()[0].position.inside, 0);
  EXPECT_GE(recorder.calls()[0].left_ns, recorder.calls()[0].began_ns);
  EXPECT_EQ(recorder.latest(3)->position.sequence, 2);
  EXPECT_EQ(recorder.latest(3)->left_ns, 0);
  EXPECT_EQ(recorder.latest(2), nullptr);
}

/// GPUs: the next is enqueued before the one before it has ended.
TEST(Recorder, call_that_ends_late_is_closed_where_it_stands) {
  Recorder recorder;
  recorder.note(1, ring(1, true));
  recorder.note(2, ring(9, true));
  recorder.note(1, ring(2, true));
  recorder.note(1, ring(1, false));
  ASSERT_EQ(recorder.calls().size(), 3U);
  EXPECT_EQ(recorder.find(1, 1)->position.inside, 0);
  EXPECT_EQ(recorder.latest(1)->position.sequence, 2);
  EXPECT_EQ(recorder.latest(2)->position.sequence, 9);
}

TEST(Record, every_line_is_json_with_what_was_noted) {
  Recorder recorder;
  recorder.note(1, ring(1, true));
  recorder.note(1, ring(1, false));
  recorder.note(1, ring(2, true));
  std::istringstream text(record_text(2, recorder.calls(), {{"main", true, {R"(operator""_s)", "main"}}}));
  std::vector<nlohmann::json> lines;
  for (std::string line; std::getline(text, line);) lines.push_back(nlohmann::json::parse(line));
  ASSERT_EQ(lines.size(), 4U);
  EXPECT_EQ(lines[0]["rank"], 2);
  EXPECT_EQ(lines[0]["host"], this_host());
  EXPECT_EQ(lines[1]["operation"], "ring all-reduce");
  EXPECT_EQ(lines[1]["type"], "f32");
  EXPECT_EQ(lines[1]["count"], 100);
  EXPECT_EQ(lines[1]["bytes"], 400);
  EXPECT_EQ(lines[1]["bucket"], 2);
  EXPECT_EQ(lines[1]["state"], "done");
  EXPECT_GE(lines[1]["left_s"], lines[1]["began_s"]);
  EXPECT_EQ(lines[2]["state"], "waiting");
  EXPECT_TRUE(lines[2]["left_s"].is_null());
  EXPECT_EQ(lines[3]["stack"], nlohmann::json({R"(operator""_s)", "main"}));
}

std::atomic<bool> over{false};

__attribute__((noinline)) void compute_until_over() {
  while (!over) static_cast<void>(over.load());
}

__attribute__((noinline)) void sleep_until_over() {
  while (!over) over.wait(false);
}

bool somebody_is_in(const std::string& function, const std::vector<ThreadStack>& stacks) {
  return std::ranges::any_of(stacks, [&](const ThreadStack& stack) {
    return std::ranges::find(stack.frames, "lockstep::comm::recorder_test::" + function) !=
           stack.frames.end();
  });
}

/// When both threads have come to where they stay: a busy machine takes its time.
std::vector<ThreadStack> settled_stacks() {
  std::vector<ThreadStack> stacks;
  eventually([&] {
    stacks = stacks_of_threads();
    return somebody_is_in("sleep_until_over", stacks) &&
           busy_text(stacks).find("sleep_until_over") == std::string::npos &&
           busy_text(stacks).find("compute_until_over") != std::string::npos;
  });
  return stacks;
}

TEST(Stacks, name_what_each_thread_is_in) {
  over = false;
  std::thread busy(compute_until_over), idle(sleep_until_over);
  const std::vector<ThreadStack> stacks = settled_stacks();
  over = true;
  over.notify_all();
  busy.join();
  idle.join();
  EXPECT_TRUE(somebody_is_in("compute_until_over", stacks));
  EXPECT_TRUE(somebody_is_in("sleep_until_over", stacks));
  EXPECT_TRUE(somebody_is_in("Stacks_name_what_each_thread_is_in_Test::TestBody", stacks))
      << "the caller's own";
  EXPECT_FALSE(somebody_is_in("call_that_nobody_makes", stacks));
  EXPECT_NE(busy_text(stacks).find("compute_until_over"), std::string::npos) << busy_text(stacks);
  EXPECT_EQ(busy_text(stacks).find("sleep_until_over"), std::string::npos) << busy_text(stacks);
}

TEST(Stacks, summary_omits_a_watchdog_only_while_it_sleeps) {
  const auto summary = [](const char* frame) {
    return busy_text({{"lease", true, {frame, "lockstep::keep"}}});
  };
  EXPECT_EQ(summary("lockstep::Watchdog::sleep"), "");
  EXPECT_EQ(summary("lockstep::renew"), "lease: renew < keep");
}

TEST(Stacks, names_are_short) {
  EXPECT_EQ(
      short_name("lockstep::comm::(anonymous namespace)::MpiTransport::move(std::span<int>, int) const"),
      "lockstep::comm::MpiTransport::move");
  EXPECT_EQ(short_name("void std::__invoke_impl<void, f()::{lambda()#1}>(std::__invoke_other)"),
            "std::__invoke_impl");
  EXPECT_EQ(short_name("lockstep::comm::(anonymous namespace)::Ring::run(int) const [clone .cold]"),
            "lockstep::comm::Ring::run");
  EXPECT_EQ(short_name("main"), "main");
}

}  // namespace
}  // namespace lockstep::comm::recorder_test
