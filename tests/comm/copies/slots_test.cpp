// Which parts get a slot, how long they keep it, and how large their messages are.
#include <gtest/gtest.h>

#include <algorithm>
#include <random>
#include <vector>

#include "comm/copies/capacities.h"
#include "comm/copies/shelf.h"
#include "comm/copies/slot_choice.h"

namespace lockstep::comm::copies::slots_test {
namespace {

constexpr std::int64_t kSize = 1 << 16, kRoom = 1 << 30;

/// Returns a version of tensor number `tensor`. From one version to the next, a quarter of the sketch
/// changes.
Sighting sighting(unsigned tensor, int version, std::int64_t step, std::int64_t event) {
  Sighting result{.size = kSize,
                  .checksum = 1000ULL * tensor + static_cast<unsigned>(version),
                  .step = step,
                  .event = event};
  std::mt19937 generator(tensor);
  for (std::size_t i = 0; i < kSketch; ++i)
    result.sketch[i] =
        static_cast<std::uint16_t>(1 + generator() % 2000 + static_cast<unsigned>(i % 4 == 0 ? version : 0));
  return result;
}

TEST(SlotChoice, weights_get_their_own_slots_in_their_second_step_in_any_order) {
  SlotChoice choice;
  for (const unsigned tensor : {0U, 1U, 2U, 2U, 1U, 0U})
    EXPECT_EQ(choice.choose(sighting(tensor, 0, 0, 0), kRoom), kNoSlot);
  for (const unsigned tensor : {0U, 1U, 2U, 2U, 1U, 0U})
    EXPECT_EQ(choice.choose(sighting(tensor, 1, 1, 1), kRoom), tensor);
  for (const unsigned tensor : {2U, 0U, 1U}) EXPECT_EQ(choice.choose(sighting(tensor, 2, 2, 2), 0), tensor);
  EXPECT_FALSE(choice.lacks_room());
}

TEST(SlotChoice, activations_and_rare_gathers_get_none) {
  SlotChoice choice;
  for (unsigned step = 0; step < 40; ++step) {
    for (const unsigned pass : {0U, 1U})
      EXPECT_EQ(choice.choose(sighting(1 + step, 0, step, 2 * step + pass), kRoom), kNoSlot);
    if (step % (SlotChoice::kGhostSteps + 1) == 0) {
      EXPECT_EQ(choice.choose(sighting(0, 0, step, std::int64_t{2} * step), kRoom), kNoSlot);
    }
  }
}

TEST(SlotChoice, similar_tensors_of_one_pass_do_not_displace_each_other) {
  SlotChoice choice;
  std::vector<std::int64_t> slots;
  for (int step = 0; step < 3; ++step)
    for (const int version : {step, 100 + step})
      slots.push_back(choice.choose(sighting(0, version, step, step), kRoom));
  EXPECT_EQ(slots, (std::vector<std::int64_t>{kNoSlot, kNoSlot, 0, 1, 0, 1}));
}

TEST(SlotChoice, padding_makes_no_tensors_related_and_sizes_must_be_equal) {
  SlotChoice choice;
  for (unsigned step = 0; step < 3; ++step) {
    Sighting padded = sighting(step, 0, step, step), grown = sighting(9, 0, step, step);
    std::fill_n(padded.sketch.begin(), kSketch / 2, 0);
    grown.size += std::int64_t{kBlockBytes} * (step + 1);
    EXPECT_EQ(choice.choose(padded, kRoom), kNoSlot);
    EXPECT_EQ(choice.choose(grown, kRoom), kNoSlot);
  }
}

TEST(SlotChoice, a_part_needs_room_and_a_forgotten_slot_does_not_return) {
  SlotChoice choice;
  const auto choose = [&](int step, std::int64_t room) {
    return choice.choose(sighting(0, step, step, step), room);
  };
  EXPECT_EQ(choose(0, kSize - 1), kNoSlot);
  EXPECT_FALSE(choice.lacks_room());
  EXPECT_EQ(choose(1, kSize - 1), kNoSlot);
  EXPECT_TRUE(choice.lacks_room());
  EXPECT_EQ(choose(2, kSize), 0);
  choice.forget(0);
  EXPECT_EQ(choose(3, kSize), kNoSlot);
  EXPECT_EQ(choose(4, kSize), 1);
}

TEST(Shelf, drops_what_is_long_unused_and_then_the_newest_beyond_its_room) {
  Shelf shelf;
  for (std::int64_t number = 0; number < 4; ++number) shelf.use(number, kSize, 0);
  for (std::int64_t number = 1; number < 4; ++number) shelf.use(number, kSize, 1);
  EXPECT_TRUE(shelf.end_round(Shelf::kUnusedRounds - 1, 4 * kSize).empty());
  const std::vector<Slot> removed = shelf.end_round(Shelf::kUnusedRounds, 2 * kSize);
  ASSERT_EQ(removed.size(), 2U);
  EXPECT_EQ(removed[0].number, 0);
  EXPECT_EQ(removed[1].number, 3);
  EXPECT_EQ(shelf.bytes(), 2 * kSize);
}

/// Runs a round with these lengths, and returns their capacities.
std::vector<std::int64_t> run_round(Capacities& capacities, const std::vector<std::int64_t>& lengths) {
  std::vector<std::int64_t> result;
  for (const std::int64_t each : lengths) {
    result.push_back(capacities.next(kSize));
    capacities.record(kSize, each);
  }
  capacities.end_round(1);
  return result;
}

TEST(Capacities, follow_the_last_complete_round_with_a_margin) {
  using Sizes = std::vector<std::int64_t>;
  Capacities capacities;
  const Sizes whole(3, longest_code(kSize));
  EXPECT_EQ(run_round(capacities, {1280, 0, longest_code(kSize)}), whole);
  EXPECT_EQ(run_round(capacities, {2560, 0, 8}), whole);
  EXPECT_EQ(run_round(capacities, {0, 0, 0}), (Sizes{1440, 0, longest_code(kSize)}));
  EXPECT_EQ(run_round(capacities, {0, 0, 0}), (Sizes{2880, 0, 16}));
}

TEST(Capacities, keep_their_phase_across_other_calls_and_a_shorter_round) {
  using Sizes = std::vector<std::int64_t>;
  Capacities capacities;
  for (int round = 0; round < 3; ++round) run_round(capacities, {1280, 0, 0});
  EXPECT_EQ(capacities.next(2 * kSize), longest_code(2 * kSize));
  capacities.record(2 * kSize, 8);
  EXPECT_EQ(run_round(capacities, {1280, 0}), (Sizes{1440, 0}));
  for (int round = 0; round < 80; ++round)
    EXPECT_EQ(run_round(capacities, {0, 1280, 0}), (Sizes{0, 1440, 0}));
}

}  // namespace
}  // namespace lockstep::comm::copies::slots_test
