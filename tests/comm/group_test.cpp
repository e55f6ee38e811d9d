// Groups of ranks as collectives of their own, on ranks that are threads.
#include <gtest/gtest.h>

#include "comm/failure/report.h"
#include "comm/rank_group.h"
#include "core/error.h"
#include "tests/comm/group_checks.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::group_test {
namespace {

TEST(Groups, sum_as_so_many_ranks_alone) {
  run_ranks_as_threads(4, [](World& world) { expect_all_group_sums(world); });
}

TEST(Groups, move_by_their_own_numbers) {
  run_ranks_as_threads(4, [](World& world) {
    for (const Partition& partition : partitions(4)) expect_group_movement(world, partition);
  });
}

TEST(Groups, run_at_once_and_beside_all_ranks) {
  run_ranks_as_threads(4, [](World& world) {
    for (const Partition& partition : partitions(4)) expect_independent_groups(world, partition);
  });
}

TEST(Groups, do_not_sum_what_others_hold) {  // negative control: so a group is not all ranks
  run_ranks_as_threads(4, [](World& world) {
    const auto whole = make_collectives(world.transport(60), schedule_named("ring"));
    const auto group = whole->among(group_of(world.rank(), {{0, 2}, {1, 3}}));
    const auto stream = make_stream(Device{});
    std::vector<float> part{1.0f + static_cast<float>(world.rank())}, all = part;
    group->sum(flat(std::span(part)), *stream);
    whole->sum(flat(std::span(all)), *stream);
    stream->synchronize();
    EXPECT_EQ(part[0], world.rank() % 2 == 0 ? 4.0f : 6.0f);
    EXPECT_EQ(all[0], 10.0f);
  });
}

TEST(Groups, know_where_their_ranks_are) {
  run_ranks_as_threads(Topology(std::vector<int>{0, 0, 1, 1}), [](World& world) {
    const auto near = split_transport(*world.transport(60), group_of(world.rank(), {{0, 1}, {2, 3}}));
    const auto far = split_transport(*world.transport(60), group_of(world.rank(), {{0, 2}, {1, 3}}));
    EXPECT_EQ(near->topology().nodes(), 1);
    EXPECT_EQ(far->topology().nodes(), 2);
  });
}

TEST(Groups, of_groups_are_groups) {
  run_ranks_as_threads(4, [](World& world) {
    const auto whole = make_collectives(world.transport(60), schedule_named("ring"));
    const auto half = whole->among(group_of(world.rank(), {{0, 1}, {2, 3}}));
    const auto alone = half->among({half->rank()});
    const auto again = half->duplicate();
    EXPECT_EQ(alone->size(), 1);
    Control control(again->duplicate());
    EXPECT_EQ(control.sum(world.rank()), world.rank() < 2 ? 1 : 5);
  });
}

/// What one group does says nothing of another, nor of groups that it was cut into.
TEST(Groups, call_different_things_at_the_same_time) {
  run_ranks_as_threads(4, [](World& world) {
    const auto whole = make_collectives(world.transport(60), schedule_named("ring"));
    const auto all = whole->among({0, 1, 2, 3});
    const auto pair = all->among(group_of(world.rank(), {{0, 2}, {1, 3}}));
    const auto stream = make_stream(Device{});
    std::vector<float> data(world.rank() % 2 == 0 ? 8 : 5, 1);
    if (world.rank() % 2 == 0) {
      pair->sum(flat(std::span(data)), *stream);
    } else {
      pair->broadcast(flat(std::span(data)), 0, *stream);
    }
    stream->synchronize();
    EXPECT_EQ(data[0], world.rank() % 2 == 0 ? 2.0f : 1.0f);
  });
}

TEST(Groups, without_this_rank_or_out_of_order_are_refused) {
  run_ranks_as_threads(3, [](World& world) {
    const auto whole = make_collectives(world.transport(60), schedule_named("ring"));
    const int me = world.rank();
    EXPECT_THROW(static_cast<void>(whole->among({(me + 1) % 3})), Error);
    EXPECT_THROW(static_cast<void>(whole->among({2, 1, 0})), Error);
    EXPECT_THROW(static_cast<void>(whole->among({me, me})), Error);
    EXPECT_THROW(static_cast<void>(whole->among({0, 1, 2, 3})), Error);
    EXPECT_THROW(static_cast<void>(whole->among({})), Error);
  });
}

TEST(Groups, blame_none_of_another_group_for_a_wait) {
  const std::vector<int> group{0, 2};
  Operation operation{.name = "sum", .sequence = 7, .bytes = 8};
  const auto at = [](std::int64_t sequence) {
    return position_in({.name = "sum", .sequence = sequence}, true);
  };
  const auto missing = [&] { return missing_ranks({0, operation, 1, {2}, {at(7), at(3), at(6), at(1)}}); };
  EXPECT_EQ(missing(), (std::vector<int>{1, 2, 3}));  // were it an operation of all ranks
  operation.group = group;
  EXPECT_EQ(missing(), std::vector<int>{2});
}

}  // namespace
}  // namespace lockstep::comm::group_test
