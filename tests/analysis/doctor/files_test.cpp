// Judgements on disks, data and time, the report, and the deadline of what a rank does by itself.
#include <gtest/gtest.h>

#include <atomic>
#include <cstdlib>
#include <fstream>
#include <memory>
#include <nlohmann/json.hpp>

#include "analysis/doctor/disks.h"
#include "analysis/doctor/input.h"
#include "analysis/doctor/report.h"
#include "analysis/doctor/time_left.h"
#include "job/report/run_files.h"
#include "tests/analysis/doctor/places.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/slow_machine.h"

namespace lockstep::doctor::files_test {
namespace {

constexpr std::int64_t kGiB = std::int64_t{1} << 30;
const Places kTwo = places_of({"n1", "n2"});

TEST(TestWrite, measures_and_leaves_nothing) {
  const ScratchDirectory folder;
  const Disk disk = test_write(folder.path() + "/not/there/yet");
  EXPECT_GT(disk.free, 0);
  EXPECT_GE(disk.size, disk.free);
  EXPECT_GT(disk.bytes_per_s, 0);
  EXPECT_TRUE(std::filesystem::is_empty(folder.path()));
}

TEST(TestWrite, a_folder_that_takes_nothing_is_refused) {
  EXPECT_THROW(static_cast<void>(test_write("/proc/self")), Error);
}

TEST(JudgeDisks, a_full_disk_is_named_with_its_host) {
  const Disk good{.size = 9 * kGiB, .free = 5 * kGiB, .bytes_per_s = 2e8};
  EXPECT_EQ(assess_disks(Folder::scratch, "/tmp", answers_of<Disk>({good, good}), kTwo).state, State::ok);
  std::vector<Answer<Disk>> full = answers_of<Disk>({good, {}});
  full[1].error = "cannot write in '/tmp': No space left on device";
  const Finding found = assess_disks(Folder::scratch, "/tmp", full, kTwo);
  EXPECT_EQ(found.state, State::bad);
  EXPECT_PRED2(holds, found.value, "n2: cannot write in '/tmp': No space left");
  EXPECT_PRED2(holds, found.cure, "--scratch");
  const Disk little{.size = 9 * kGiB, .free = kGiB / 2, .bytes_per_s = 2e8};
  EXPECT_EQ(assess_disks(Folder::scratch, "/tmp", answers_of<Disk>({good, little}), kTwo).state, State::note);
}

TEST(JudgeDisks, only_slurm_needs_the_same_run_folder_on_every_node) {
  const Disk good{.size = 9 * kGiB, .free = 5 * kGiB, .bytes_per_s = 2e8};
  Disk apart = good;
  apart.shared = false;
  ::setenv("SLURM_JOB_ID", "1", 1);
  EXPECT_EQ(assess_disks(Folder::run, "runs", answers_of<Disk>({good, apart}), kTwo).state, State::bad);
  ::unsetenv("SLURM_JOB_ID");
  EXPECT_EQ(assess_disks(Folder::run, "runs", answers_of<Disk>({good, apart}), kTwo).state, State::note);
  EXPECT_EQ(assess_disks(Folder::scratch, "/tmp", answers_of<Disk>({good, apart}), kTwo).state, State::ok);
}

TEST(JudgeSharedMemory, counts_the_ranks_of_a_node) {
  const std::vector<Answer<Disk>> docker =
      answers_of<Disk>({{.size = 64 << 20, .free = 60 << 20}, {}, {}, {}, {}});
  EXPECT_EQ(assess_shared_memory(docker, places_of({"n1", "n1", "n2", "n3", "n4"})).state, State::ok);
  EXPECT_EQ(assess_shared_memory(docker, places_of({"n1", "n1", "n1", "n1", "n1"})).state, State::bad);
}

TEST(JudgeFiles, data_that_one_node_cannot_read_is_named) {
  const Files set{.count = 2, .bytes = 1000};
  EXPECT_EQ(assess_files(answers_of<Files>({set, set}), kTwo).state, State::ok);
  std::vector<Answer<Files>> unreadable = answers_of<Files>({set, {}});
  unreadable[1].error = "no file '/data/a.h5'";
  const Finding found = assess_files(unreadable, kTwo);
  EXPECT_EQ(found.state, State::bad);
  EXPECT_PRED2(holds, found.value, "n2: no file '/data/a.h5'");
  const Finding other = assess_files(answers_of<Files>({set, {.count = 2, .bytes = 900}}), kTwo);
  EXPECT_EQ(other.state, State::bad);
  EXPECT_PRED2(holds, other.value, "900 bytes, but n1: 2 file(s), 1000 bytes");
}

TEST(ReadFiles, counts_them_and_names_one_that_is_missing_or_empty) {
  const ScratchDirectory folder;
  std::ofstream(folder.path() + "/a.h5") << "12345";
  std::ofstream(folder.path() + "/b.h5") << "678";
  EXPECT_EQ(read_files({folder.path() + "/*.h5"}), (Files{.count = 2, .bytes = 8}));
  expect_error(Fault::data, {"c.h5"}, [&] { static_cast<void>(read_files({folder.path() + "/c.h5"})); });
  std::ofstream(folder.path() + "/d.h5").close();
  EXPECT_THROW(static_cast<void>(read_files({folder.path() + "/d.h5"})), Error);
}

TEST(JudgeFeed, the_rank_that_waits_most_is_told) {
  const Finding plenty =
      assess_feed(answers_of<Feed>({{.loaded = 50, .computed = 10}, {.loaded = 30, .computed = 10}}), kTwo);
  EXPECT_EQ(plenty.state, State::ok);
  EXPECT_PRED2(holds, plenty.value, "rank 1");
  const Finding scarce =
      assess_feed(answers_of<Feed>({{.loaded = 5, .computed = 10}, {.loaded = 30, .computed = 10}}), kTwo);
  EXPECT_EQ(scarce.state, State::note);
  EXPECT_PRED2(holds, scarce.value, "rank 0 on n1: 5.0 microbatches/s loaded, 10.0 computed");
}

TEST(JudgeTime, a_limit_too_short_for_saving_is_bad) {
  EXPECT_EQ(assess_time({}, {}).state, State::ok);
  EXPECT_EQ(assess_time(3600, {}).state, State::ok);
  EXPECT_EQ(assess_time(60, {}).state, State::bad);
  EXPECT_EQ(assess_time(3600, 400).state, State::bad) << "10 saves take 4000 s";
  EXPECT_EQ(assess_time(3600, 300).state, State::ok);
}

TEST(SaveSeconds, are_those_of_the_checkpoints_in_order) {
  const ScratchDirectory folder;
  EXPECT_TRUE(trainer::read_save_seconds(folder.path()).empty());
  std::ofstream(folder.path() + "/metrics.jsonl")
      << R"({"event":"checkpoint","step":5,"path":"a","seconds":1.5})"
      << "\n"
      << R"({"event":"note","text":"checkpoint","seconds":9})"
      << "\n"
      << R"({"event":"checkpoint","step":10,"path":"b","seconds":2.5})"
      << "\n{\"checkpoint\"";
  EXPECT_EQ(trainer::read_save_seconds(folder.path()), (std::vector{1.5, 2.5}));
}

TEST(Report, tells_the_exit_code_and_the_nodes_to_leave_out) {
  const std::vector<Line> good{{"ranks", {.value = "2"}}, {"data", {.state = State::note, .value = "slow"}}};
  EXPECT_TRUE(fit(good));
  EXPECT_EQ(exclude_option(avoided(good)), "");
  std::vector<Line> bad = good;
  bad.push_back(
      {"links", {.state = State::bad, .value = "n4 is slow", .cure = "leave it out", .avoid = {"n4", "n2"}}});
  bad.push_back({"speed", {.state = State::bad, .value = "n4 is hot", .avoid = {"n4"}}});
  EXPECT_EQ(exclude_option(avoided(bad)), "--exclude=n4,n2");
  EXPECT_EQ(avoided(bad).front().reason, "links: n4 is slow");
  EXPECT_EQ(text_of(bad[2]), "bad   links       n4 is slow\n                  hint: leave it out\n");
  const auto json = nlohmann::json::parse(json_of(bad, 2));
  EXPECT_EQ(verdict_of(bad), "fit=false\nexclude=n4\nexclude=n2\n");
  EXPECT_EQ(verdict_of(good), "fit=true\n");
  EXPECT_EQ(json["exit_code"], 77);
  EXPECT_EQ(json["exclude"], (nlohmann::json{"n4", "n2"}));
  EXPECT_EQ(json["checks"][2]["state"], "bad");
  EXPECT_EQ(nlohmann::json::parse(json_of(good, 2))["exit_code"], 0);
}

TEST(Within, gives_up_what_hangs) {
  EXPECT_EQ(run_with_timeout(kHung_s, [] { return 7; }), 7);
  const auto end = std::make_shared<std::atomic<bool>>(false);
  EXPECT_THROW(run_with_timeout(0.05,
                                [end] {
                                  end->wait(false);
                                  return 0;
                                }),
               TimeoutError);
  EXPECT_EQ(timed_out_calls, 1);
  *end = true;
  end->notify_all();
}

}  // namespace
}  // namespace lockstep::doctor::files_test
