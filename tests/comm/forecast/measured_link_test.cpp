// A link that is known is found again from the sums that it makes.
#include "comm/forecast/measured_link.h"

#include <gtest/gtest.h>
#include <spdlog/fmt/fmt.h>

#include "comm/forecast/virtual_time.h"
#include "core/error.h"

namespace lockstep::comm::measured_link_test {
namespace {

std::string row(const std::string& schedule, std::int64_t count, double seconds) {
  return fmt::format(R"({{"bytes": {}, "count": {}, "schedule": "{}", "time_us": {}}},)", 4 * count, count,
                     schedule, seconds * 1e6);
}

/// What the benchmark would write of 4 ranks joined by `line`.
std::string measured(const Line& line, double crowding = 0) {
  std::string rows;
  const VirtualNetwork network{
      .topology = Topology(std::vector{0, 1, 2, 3}), .inside = line, .across = line, .crowding = crowding};
  for (const char* schedule : {"ring", "halving_doubling", "recursive_doubling", "two_shot"}) {
    for (const std::int64_t count : {256, 4096, 1 << 20})
      rows += row(schedule, count, sum_s(*schedule_called(schedule), network, count));
  }
  rows += row("library", 1024, 17) + row("mpi_blocking", 1024, 17) + row("shared", 1024, 17);
  rows.pop_back();
  return R"({"ranks": 4, "rows": [)" + rows + "]}";
}

TEST(MeasuredLink, is_the_one_that_made_the_sums) {
  const MeasuredLink link = measured_link(measured({5e-6, 1e-9}), "b.json");
  EXPECT_NEAR(link.line.latency_s, 5e-6, 1e-9);
  EXPECT_NEAR(link.line.s_per_byte, 1e-9, 1e-13);
  EXPECT_LT(link.error, 1e-3);
  EXPECT_EQ(link.ranks, 4);
  EXPECT_GT(measured_link(measured({5e-6, 2e-9}), "b.json").line.s_per_byte, 1.9e-9);
}

TEST(MeasuredLink, tells_how_messages_that_go_out_at_once_hinder_each_other) {
  const MeasuredLink link = measured_link(measured({5e-6, 1e-9}, 0.04), "b.json");
  EXPECT_NEAR(link.crowding, 0.04, 3e-3);
  EXPECT_NEAR(link.line.s_per_byte, 1e-9, 1e-13) << "told by the other schedules";
  EXPECT_LT(measured_link(measured({5e-6, 1e-9}), "b.json").crowding, 1e-3);
}

TEST(MeasuredLink, refuses_other_files_and_sums_without_messages) {
  for (const std::string text :
       {"", "[]", "{}", R"({"ranks": 4, "rows": []})", R"({"ranks": "x", "rows": 1})"})
    EXPECT_THROW(static_cast<void>(measured_link(text, "b.json")), Error) << text;
  const std::string shared = R"({"ranks": 4, "rows": [)" + row("shared", 64, 1) + row("library", 64, 1);
  EXPECT_THROW(static_cast<void>(measured_link(shared.substr(0, shared.size() - 1) + "]}", "b.json")), Error);
}

}  // namespace
}  // namespace lockstep::comm::measured_link_test
