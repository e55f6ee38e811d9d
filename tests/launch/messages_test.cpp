// What the supervisor of `-n` and its wrappers exchange, and what the supervisor concludes.
#include "launch/ranks/messages.h"

#include <gtest/gtest.h>

#include <csignal>

#include "launch/ranks/job_status.h"

namespace lockstep::launch::messages_test {
namespace {

using Kind = RankReport::Kind;

TEST(RankOrder, survives_any_argument_and_shows_launchers_none) {
  const RankOrder order{.socket = "s",
                        .environment = {{"EMPTY", ""}, {"PATH", "a=b:c d"}, {"UNSET", std::nullopt}},
                        .command = {"lockstep", "", ":", "--mca", "'a \"b\"'\n", "100%", "%41", "\xc3\xa9"}};
  const std::vector<std::string> words = encode_order(order);
  for (const std::string& word : words) {
    EXPECT_EQ(word.find_first_of(" :'\"\n"), std::string::npos) << word;
    EXPECT_NE(word.at(0), '-');
  }
  const RankOrder decoded = decode_order(words);
  EXPECT_EQ(decoded.command, order.command);
  EXPECT_EQ(decoded.environment, order.environment);
  EXPECT_FALSE(decoded.handles_stops);
}

TEST(ReportFilter, finds_reports_wherever_the_stream_is_cut) {
  const std::string stream =
      "50%\x1e" + report_text({Kind::killed, 3, 9, "n2"}) + "\x1elockstep-rank x\n" + report_text({}) + "end";
  for (std::size_t cut = 0; cut <= stream.size(); ++cut) {
    ReportFilter filter;
    std::vector<RankReport> reports;
    std::string text = filter.feed(stream.substr(0, cut), reports);
    text += filter.feed(stream.substr(cut), reports);
    EXPECT_EQ(text, "50%\x1e\x1elockstep-rank x\nend") << cut;
    ASSERT_EQ(reports.size(), 2U) << cut;
    EXPECT_EQ(report_text(reports[0]), report_text({Kind::killed, 3, 9, "n2"}));
  }
}

TEST(JobStatus, waits_for_stopping_ranks_but_not_after_an_abort) {
  JobStatus status(3);
  EXPECT_EQ(status.add({Kind::exited, 0, 75}), "");
  EXPECT_EQ(status.exit_code(), 75);
  EXPECT_FALSE(status.patience_s());
  EXPECT_EQ(status.add({Kind::aborted, 1, 75}), "");
  EXPECT_EQ(status.patience_s(), 0);
  EXPECT_EQ(status.add({Kind::exited, 2, 6}), "");
  EXPECT_EQ(status.exit_code(), 6);
}

TEST(JobStatus, keeps_the_cause_and_lets_survivors_save) {
  JobStatus status(2);
  EXPECT_NE(status.add({Kind::killed, 1, SIGKILL, "n2"}).find("rank 1 on n2 was killed"), std::string::npos);
  EXPECT_EQ(status.patience_s(), JobStatus::kSurvivors_s);
  EXPECT_EQ(status.add({Kind::aborted, 0, 4}), "");
  EXPECT_EQ(status.exit_code(), 137);
}

TEST(JobStatus, does_not_wait_when_no_survivor_is_left) {
  for (const Kind first : {Kind::killed, Kind::exited}) {
    JobStatus status(2);
    static_cast<void>(status.add({first, 0, first == Kind::killed ? SIGKILL : 0}));
    static_cast<void>(status.add({Kind::killed, 1, SIGKILL}));
    EXPECT_EQ(status.patience_s(), 0);
  }
}

}  // namespace
}  // namespace lockstep::launch::messages_test
