// Two ranks' copies, on CPUs and on a stand-in for a GPU's stream, which is a thread that lags behind.
#include "comm/copies/copies.h"

#include <gtest/gtest.h>
#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cstring>
#include <deque>
#include <future>
#include <random>
#include <utility>
#include <vector>

#include "comm/copies/host_codec.h"

namespace lockstep::comm::copies::copies_test {
namespace {

using Bytes = std::vector<std::uint8_t>;
constexpr std::int64_t kSize = std::int64_t{3} * kTileBytes / 2, kRoom = 1 << 20;

/// Runs the host's codec later, with each call on a thread that waits for the previous one.
class LaggingProcessor final : public Processor {
 public:
  [[nodiscard]] bool is_immediate() const override { return false; }
  void survey(const Launch& launch) override {
    then([=] { survey_on_host(launch); });
  }
  void encode(const Launch& launch) override {
    then([job = launch.jobs] {
      Bytes code(static_cast<std::size_t>(longest_code(job->part.size) + kCodeSlack));
      std::uint8_t* const message = std::exchange(job->part.code, code.data());
      encode_on_host(*job);
      const std::int64_t fitting = std::min(job->header.length, job->part.capacity);
      std::copy_n(code.begin(), fitting, message);
      std::copy_n(code.begin() + fitting, job->header.length - fitting, job->spill);
    });
  }
  void decode(const Launch& launch, int /*count*/) override {
    then([job = launch.jobs] {
      if (job->part.size == 0) return;  // the kernel has no tile then
      Bytes code(static_cast<std::size_t>(longest_code(job->part.size) + kCodeSlack));
      const std::int64_t fitting = std::min(job->header.length, job->part.capacity);
      std::copy_n(job->spill, job->header.length - fitting,
                  std::copy_n(job->part.code, fitting, code.begin()));
      job->part.code = code.data();
      decode_on_host(*job);
    });
  }
  void then(std::function<void()> work) override {
    last_ = std::async(std::launch::async, [earlier = last_, work = std::move(work)]() mutable {
      if (earlier.valid()) std::exchange(earlier, {}).get();
      work();
    });
  }
  std::function<void()> mark() override {
    return [last = last_] {
      if (last.valid()) last.get();
    };
  }
  Block allocate(std::size_t bytes, bool prefers_gpu) override {
    return {.data = host_processor()->allocate(bytes, false).data, .is_on_gpu = prefers_gpu};
  }
  void copy(const void* from, void* to, std::size_t bytes) override {
    then([=] { std::memcpy(to, from, bytes); });
  }

 private:
  std::shared_future<void> last_;
};

/// A source and its keeper.
class Pair {
 public:
  explicit Pair(bool lags) {
    std::array<int, 2> sockets{};
    EXPECT_EQ(socketpair(AF_UNIX, SOCK_STREAM, 0, sockets.data()), 0);
    const auto processor = [&](std::size_t rank) {
      std::unique_ptr<Processor> own = lags ? std::make_unique<LaggingProcessor>() : host_processor();
      streams_.at(rank) = own.get();
      return own;
    };
    const auto fail = [this](const Error&) { ++failures; };
    source = std::make_unique<Copies>(
        processor(0), 0, kRoom, std::make_unique<Courier>(std::span(sockets).first(1), std::vector<int>()),
        fail);
    keeper = std::make_unique<Copies>(
        processor(1), 1, kRoom, std::make_unique<Courier>(std::span<const int>(), std::vector{sockets[1]}),
        fail);
  }

  /// Enqueues a part, and returns its capacity.
  std::int64_t send(const Bytes& values, std::int64_t step) {
    const std::int64_t capacity = source->capacity(0, kSize);
    EXPECT_EQ(keeper->capacity(1, kSize), capacity);
    Message& message = messages_.emplace_back(values, Bytes(values.size()),
                                              Bytes(static_cast<std::size_t>(capacity + kCodeSlack)));
    const Part part{message.values.data(), kSize, &message.header, message.code.data(), capacity};
    source->send({.part = part, .step = step, .event = step, .scratch = nullptr, .layout = Layout::bf16});
    receive();
    return capacity;
  }
  void receive() {
    Message& message = messages_.back();
    streams_[1]->then(streams_[0]->mark());  // the link
    const Part part{message.result.data(), kSize, &message.header, message.code.data(),
                    std::ssize(message.code) - kCodeSlack};
    keeper->receive({&part, 1});
  }
  void end_round(const Budget& own, std::int64_t keepers_gpu_bytes) {
    source->end_round(1, own);
    keeper->end_round(1, {.room = own.room, .gpu_bytes = keepers_gpu_bytes});
  }
  [[nodiscard]] bool has_all_arrived() {
    streams_[1]->mark()();
    return std::ranges::all_of(messages_, [](const Message& each) { return each.result == each.values; });
  }

 private:
  struct Message {
    Bytes values, result, code;
    Header header = {};
  };
  std::deque<Message> messages_;
  std::array<Processor*, 2> streams_{};

 public:
  std::atomic<int> failures = 0;
  std::unique_ptr<Copies> source, keeper;
};

Bytes weights(unsigned seed) {
  std::mt19937 generator(seed);
  Bytes bytes(kSize);
  for (std::uint8_t& each : bytes) each = static_cast<std::uint8_t>(generator());
  return bytes;
}

TEST(Copies, any_change_arrives_whatever_the_capacities_and_the_memory_are) {
  for (unsigned seed = 0; seed < 6; ++seed) {
    std::mt19937 generator(seed);
    Pair pair(/*lags=*/seed > 0);
    std::vector<Bytes> tensors = {weights(1), weights(2), weights(3)};
    for (std::int64_t step = 0; step < 30; ++step) {
      for (std::size_t call = 0; call < 3 + generator() % 2; ++call) {
        Bytes& tensor = tensors[call % 3];
        for (std::size_t i = std::array{0U, 0U, 9U, 900U}[generator() % 4]; i > 0; --i)
          ++tensor[generator() % tensor.size()];
        pair.send(tensor, step);
      }
      const auto some = [&] { return static_cast<std::int64_t>(generator() % 4) * kSize; };
      pair.end_round({.room = step % 12 == 11 ? kSize : kRoom, .gpu_bytes = some()}, some());
    }
    EXPECT_TRUE(pair.has_all_arrived());
    EXPECT_EQ(pair.failures, 0);
    EXPECT_EQ(pair.source->usage().spilled_bytes > 0, seed > 0);
  }
}

TEST(Copies, an_unchanged_part_soon_needs_only_a_header_and_moves_to_the_host_with_its_contents) {
  Pair pair(/*lags=*/true);
  for (std::int64_t step = 0; step < 9; ++step) {
    EXPECT_EQ(pair.send(weights(1), step), step < 6 ? longest_code(kSize) : 0);
    pair.end_round({.room = kRoom, .gpu_bytes = kRoom}, step < 7 ? kRoom : 0);
  }
  EXPECT_TRUE(pair.has_all_arrived());
  EXPECT_TRUE(pair.source->usage().slots.at(0).block.is_on_gpu);
  EXPECT_FALSE(pair.keeper->usage().slots.at(0).block.is_on_gpu);
}

TEST(Copies, a_damaged_copy_is_repaired_on_a_cpu_and_ends_the_job_on_a_gpu) {
  for (const bool lags : {false, true}) {
    Pair pair(lags);
    for (std::int64_t step = 0; step < 5; ++step) {
      pair.send(weights(1), step);
      pair.end_round({.room = kRoom}, 0);
    }
    EXPECT_TRUE(pair.has_all_arrived());
    *pair.keeper->usage().slots.at(0).block.data ^= 1U;
    pair.send(weights(1), 5);
    EXPECT_FALSE(pair.has_all_arrived());
    EXPECT_EQ(pair.failures, lags ? 1 : 0);
    if (lags) continue;
    EXPECT_TRUE(pair.keeper->is_damaged(1));
    pair.source->resend();
    pair.receive();
    EXPECT_TRUE(pair.has_all_arrived() && !pair.keeper->is_damaged(1));
  }
}

TEST(Copies, a_stale_message_on_a_gpu_ends_the_job) {
  Pair pair(/*lags=*/true);
  pair.send(weights(1), 0);
  EXPECT_TRUE(pair.has_all_arrived());
  EXPECT_EQ(pair.failures, 0);
  pair.receive();
  std::ignore = pair.has_all_arrived();
  EXPECT_EQ(pair.failures, 1);
}

TEST(Courier, a_keeper_that_does_not_read_delays_no_other_and_a_lost_source_is_an_error) {
  std::array<int, 2> slow{}, fast{};
  ASSERT_EQ(
      socketpair(AF_UNIX, SOCK_STREAM, 0, slow.data()) + socketpair(AF_UNIX, SOCK_STREAM, 0, fast.data()), 0);
  auto source = std::make_unique<Courier>(std::array{slow[0], fast[0]}, std::vector<int>());
  Courier keepers({}, {slow[1], fast[1]});
  const Bytes spill(1 << 22, 7);  // more than a socket's buffer
  source->send(spill);
  for (const std::size_t each : {1U, 0U}) {
    Bytes received(spill.size());
    keepers.receive(each, received);
    EXPECT_EQ(received, spill);
  }
  source.reset();
  Bytes more(1);
  EXPECT_THROW(keepers.receive(0, more), Error);
}

}  // namespace
}  // namespace lockstep::comm::copies::copies_test
