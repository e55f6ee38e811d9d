// Ranks as processes of this machine: who is killed is missed at once by all, who is stopped or ends in order
// is not.
#include "comm/failure/lifeline.h"
#include "tests/support/slow_machine.h"

#include <gtest/gtest.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <csignal>
#include <functional>
#include <memory>
#include <stdexcept>
#include <string_view>
#include <thread>
#include <vector>

namespace lockstep::comm::lifeline_test {
namespace {

/// What a rank tells the test: that it has its neighbours, and which loss it heard of.
struct News {
  int from = 0;
  bool ready = false;
  RankFailure loss;
};

class Ring {
 public:
  explicit Ring(int ranks) {
    std::vector<std::unique_ptr<Lifeline>>& lines = lines_;
    std::vector<Contact> contacts;
    for (int rank = 0; rank < ranks; ++rank) {
      lines.push_back(std::make_unique<Lifeline>(true));
      contacts.push_back(lines.back()->contact());
    }
    if (pipe(pipe_.data()) != 0) throw std::runtime_error("no pipe");
    for (int rank = 0; rank < ranks; ++rank) {
      const pid_t child = fork();
      if (child == 0) be(rank, lines, contacts);
      children_.push_back(child);
    }
  }
  Ring(const Ring&) = delete;
  Ring& operator=(const Ring&) = delete;
  ~Ring() {
    for (const pid_t child : children_) {
      kill(child, SIGKILL);
      waitpid(child, nullptr, 0);
    }
    close(pipe_[0]);
    close(pipe_[1]);
  }

  void send(int rank, int signal) { kill(children_[static_cast<std::size_t>(rank)], signal); }
  /// What ranks tell within so many milliseconds, at most `count` things.
  std::vector<News> hear(std::size_t count, int within_ms) {
    std::vector<News> all;
    pollfd source{pipe_[0], POLLIN, 0};
    while (all.size() < count && poll(&source, 1, within_ms) > 0) {
      News news;
      if (read(pipe_[0], &news, sizeof news) != sizeof news) break;
      all.push_back(news);
    }
    return all;
  }

 private:
  [[noreturn]] void be(int rank, std::vector<std::unique_ptr<Lifeline>>& lines,
                       const std::vector<Contact>& contacts) {
    std::unique_ptr<Lifeline> mine = std::move(lines[static_cast<std::size_t>(rank)]);
    const auto tell = [&](const News& news) { static_cast<void>(!write(pipe_[1], &news, sizeof news)); };
    sigset_t asked;
    sigemptyset(&asked);
    for (const int each : {SIGUSR1, SIGUSR2}) sigaddset(&asked, each);
    sigprocmask(SIG_BLOCK, &asked, nullptr);
    const Contact& next = contacts[(static_cast<std::size_t>(rank) + 1) % contacts.size()];
    mine->join({.rank = rank, .ranks = static_cast<int>(contacts.size()), .next = next, .secret = 42},
               [&](const RankFailure& loss) {
                 tell({rank, false, loss});
               });
    while (mine->neighbours() < 2) std::this_thread::sleep_for(std::chrono::milliseconds(1));
    tell({rank, true, {}});
    int which = 0;
    sigwait(&asked, &which);
    mine->leave(which == SIGUSR2);
    _exit(0);
  }

  std::vector<std::unique_ptr<Lifeline>> lines_;  ///< ended last: they share what wakes the children's
  std::array<int, 2> pipe_{};
  std::vector<pid_t> children_;
};

constexpr int kSoon_ms = 1000 * kHung_s;

TEST(Lifeline, killed_rank_is_missed_by_all) {
  for (const int ranks : {2, 3, 5}) {
    Ring ring(ranks);
    ASSERT_EQ(ring.hear(static_cast<std::size_t>(ranks), kSoon_ms).size(), static_cast<std::size_t>(ranks));
    ring.send(1, SIGKILL);
    const std::vector<News> heard = ring.hear(static_cast<std::size_t>(ranks - 1), kSoon_ms);
    ASSERT_EQ(heard.size(), static_cast<std::size_t>(ranks - 1));
    for (const News& each : heard) {
      EXPECT_EQ(each.loss.rank, 1);
      EXPECT_EQ(each.loss.kind, RankFailure::Kind::ended);
    }
  }
}

TEST(Lifeline, stopped_rank_is_not_missed_and_can_be_killed_later) {
  Ring ring(3);
  ASSERT_EQ(ring.hear(3, kSoon_ms).size(), 3U);
  ring.send(2, SIGSTOP);
  EXPECT_TRUE(ring.hear(1, 1500).empty());
  ring.send(2, SIGKILL);
  EXPECT_EQ(ring.hear(2, kSoon_ms).size(), 2U);
}

TEST(Lifeline, rank_that_ends_in_order_is_not_missed) {
  Ring ring(3);
  ASSERT_EQ(ring.hear(3, kSoon_ms).size(), 3U);
  ring.send(0, SIGUSR1);
  EXPECT_TRUE(ring.hear(1, 500).empty());
}

/// Its launcher ends the others then, one by one: none is told as lost.
TEST(Lifeline, rank_that_failed_is_left_to_tell_it) {
  Ring ring(4);
  ASSERT_EQ(ring.hear(4, kSoon_ms).size(), 4U);
  ring.send(3, SIGUSR2);
  const std::vector<News> heard = ring.hear(3, kSoon_ms);
  ASSERT_EQ(heard.size(), 3U);
  for (const News& each : heard) {
    EXPECT_EQ(each.loss.rank, 3);
    EXPECT_EQ(each.loss.kind, RankFailure::Kind::failed);
  }
  ring.send(1, SIGKILL);
  EXPECT_TRUE(ring.hear(1, 500).empty());
}

// ---- what else listens and calls on a network

/// A socket on the loopback device that listens to nobody's call yet.
struct Socket {
  Socket() : number(socket(AF_INET, SOCK_STREAM, 0)) {}
  explicit Socket(int opened) : number(opened) {}
  Socket(const Socket&) = delete;
  Socket& operator=(const Socket&) = delete;
  ~Socket() { close(number); }
  [[nodiscard]] bool call(std::uint16_t port) const {
    const sockaddr_in place = at(port);
    return connect(number, reinterpret_cast<const sockaddr*>(&place), sizeof place) == 0;
  }
  void say(std::string_view words) const {
    EXPECT_EQ(send(number, words.data(), words.size(), MSG_NOSIGNAL), static_cast<ssize_t>(words.size()));
  }
  /// Returns the port.
  [[nodiscard]] std::uint16_t take() const {
    sockaddr_in place = at(0);
    socklen_t length = sizeof place;
    EXPECT_EQ(bind(number, reinterpret_cast<const sockaddr*>(&place), length), 0);
    EXPECT_EQ(getsockname(number, reinterpret_cast<sockaddr*>(&place), &length), 0);
    return place.sin_port;
  }
  static sockaddr_in at(std::uint16_t port) {
    sockaddr_in place{};
    place.sin_family = AF_INET;
    place.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    place.sin_port = port;
    return place;
  }
  int number;
};

TEST(Lifeline, strangers_are_sent_away_and_the_neighbour_still_comes) {
  std::atomic<int> losses = 0;
  const auto lost = [&](const RankFailure&) { ++losses; };
  Socket silent, polite, hasty;
  {
    Lifeline first(true), second(true);
    ASSERT_TRUE(silent.call(first.contact().port));
    ASSERT_TRUE(polite.call(first.contact().port));
    polite.say("GET / HTTP/1.0\r\n\r\n");
    {
      const Socket gone;
      ASSERT_TRUE(gone.call(first.contact().port));
    }
    first.join({.rank = 0, .ranks = 2, .next = second.contact(), .secret = 7}, lost);
    second.join({.rank = 1, .ranks = 2, .next = first.contact(), .secret = 7}, lost);
    eventually([&] { return first.neighbours() + second.neighbours() == 4; });
    EXPECT_EQ(first.neighbours(), 2);
    EXPECT_EQ(second.neighbours(), 2);
    EXPECT_FALSE(hasty.call(first.contact().port)) << "nobody listens once the neighbours have met";
    for (const Socket* each : {&silent, &polite}) {
      std::array<char, 8> answer{};
      EXPECT_LE(recv(each->number, answer.data(), answer.size(), 0), 0) << "strangers are told nothing";
    }
  }
  EXPECT_EQ(losses, 0);
}

/// A firewall that refuses or swallows the call, another program at that address: the ranks are not watched,
/// which harms nobody.
TEST(Lifeline, neighbour_out_of_reach_is_not_taken_for_lost) {
  std::atomic<int> losses = 0;
  const Socket refusing, swallowing, foreign;
  const std::uint16_t refused = refusing.take(), swallowed = swallowing.take(), taken = foreign.take();
  ASSERT_EQ(listen(swallowing.number, 8), 0);  // the kernel takes the call, nobody answers
  ASSERT_EQ(listen(foreign.number, 8), 0);
  for (const std::uint16_t port : {refused, swallowed, taken, std::uint16_t{0}}) {
    Lifeline line(true);
    Contact other = line.contact();
    other.port = port;
    line.join({.ranks = 2, .next = other, .secret = 7}, [&](const RankFailure&) { ++losses; });
    if (port == taken) {
      const Socket caller(accept(foreign.number, nullptr, nullptr));
      caller.say("220 mail.example ready\r\n");
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
    EXPECT_EQ(line.neighbours(), 0);
  }
  EXPECT_EQ(losses, 0);
}

}  // namespace
}  // namespace lockstep::comm::lifeline_test
