// Checkpoints that nobody asked for: they take only the room that others leave, and one rank alone can write
// one.
#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>

#include "tests/support/thread_world.h"
#include "tests/support/tiny_run.h"
#include "trainer/checkpoint/checkpoint.h"

namespace lockstep::trainer::periodic_checkpoint_test {
namespace {

namespace fs = std::filesystem;
using Steps = std::vector<std::int64_t>;

class GuardTest : public testing::Test {
 protected:
  [[nodiscard]] const std::string& place() const { return scratch_.path(); }
  [[nodiscard]] static Checkpoint made(std::int64_t step, bool guard) {
    Checkpoint checkpoint;
    checkpoint.step = step;
    checkpoint.periodic = guard;
    StateWriter(checkpoint.shared).integer("answer", 42);
    StateWriter(checkpoint.shared).scope("progress").integer("skips", 1);
    return checkpoint;
  }
  template <class Body>
  static void on_ranks(int ranks, const Body& body) {
    comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
      comm::Control control(
          comm::make_collectives(world.transport(30), comm::schedules().create("recursive_doubling", {})));
      body(control);
    });
  }
  void save(std::int64_t step, bool guard, const KeepRule& keep) const {
    on_ranks(1, [&](comm::Control& control) {
      static_cast<void>(save_checkpoint(place(), made(step, guard), keep, control));
    });
  }
  [[nodiscard]] Steps kept() const {
    Steps steps;
    for (const auto& entry : fs::directory_iterator(place() + "/checkpoints")) {
      const std::string name = entry.path().filename().string();
      if (name.starts_with("step-")) steps.push_back(std::stoll(name.substr(5)));
    }
    std::ranges::sort(steps);
    return steps;
  }

 private:
  ScratchDirectory scratch_;
};

TEST_F(GuardTest, guards_alone_are_the_two_newest_within_the_rule) {
  for (const std::int64_t newest : {1, 2, 5}) {
    for (std::int64_t step = 1; step <= 6; ++step)
      save(100 * newest + step, true, {.newest = newest, .best = {}});
    const std::int64_t last = 100 * newest + 6;
    EXPECT_EQ(kept(), newest == 1 ? Steps{last} : (Steps{last - 1, last}));
  }
}

TEST_F(GuardTest, those_that_were_asked_for_are_what_they_would_be_without_guards) {
  const KeepRule keep{.newest = 3, .best = 15};
  for (const std::int64_t step : {10, 15, 20, 30, 40}) save(step, step == 15, keep);
  EXPECT_EQ(kept(), (Steps{15, 20, 30, 40})) << "15 is the best one";
  save(45, true, keep);
  EXPECT_EQ(kept(), (Steps{15, 30, 40, 45}));
  save(47, true, keep);
  EXPECT_EQ(kept(), (Steps{15, 30, 40, 47}));
  save(50, false, keep);
  EXPECT_EQ(kept(), (Steps{15, 30, 40, 50}));
}

TEST_F(GuardTest, guard_that_is_asked_for_afterwards_stays) {
  const KeepRule keep{.newest = 2, .best = {}};
  save(10, true, keep);
  keep_checkpoint(place(), 10, keep);
  save(20, false, keep);
  EXPECT_EQ(kept(), (Steps{10, 20}));
}

TEST_F(GuardTest, what_became_known_later_is_loaded_in_place_of_the_older) {
  save(10, true, {});
  StateMap later;
  StateWriter(later).scope("progress").integer("skips", 2);
  add_to_checkpoint(place(), 10, later);
  on_ranks(1, [&](comm::Control& control) {
    std::vector<std::string> notes;
    const auto found = load_latest_checkpoint(place(), control, notes);
    ASSERT_TRUE(found);
    EXPECT_EQ(StateReader(found->shared).scope("progress").integer("skips"), 2);
    EXPECT_EQ(StateReader(found->shared).integer("answer"), 42);
  });
}

TEST_F(GuardTest, ranks_that_save_alone_at_once_leave_one_whole_checkpoint_of_all) {
  constexpr int kRanks = 4;
  on_ranks(kRanks, [&](comm::Control& control) {
    EXPECT_EQ(save_checkpoint_alone(place(), made(7, true), {}, control.rank(), control.size()),
              "checkpoints/step-7");
  });
  EXPECT_EQ(kept(), Steps{7});
  on_ranks(kRanks, [&](comm::Control& control) {
    std::vector<std::string> notes;
    const auto found = load_latest_checkpoint(place(), control, notes);
    ASSERT_TRUE(found);
    EXPECT_EQ(found->step, 7);
    EXPECT_TRUE(notes.empty()) << notes.front();
  });
}

}  // namespace
}  // namespace lockstep::trainer::periodic_checkpoint_test
