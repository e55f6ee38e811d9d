// The figures of a run: what is usual of its steps, how time is said, where runs that start together keep
// their files.
#include <gtest/gtest.h>

#include <barrier>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <set>
#include <thread>

#include "core/error.h"
#include "job/report/run_files.h"
#include "tests/support/thread_world.h"
#include "tests/support/tiny_run.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/report/progress.h"
#include "trainer/report/run_log.h"
#include "trainer/report/step_statistics.h"

namespace lockstep::trainer::run_figures_test {
namespace {

namespace fs = std::filesystem;
using Json = nlohmann::json;

/// One step of a run that compresses: what it sent, and whether it compared with the true sum.
StepRecord sent(std::int64_t step, std::int64_t bytes, bool sampled, double seconds = 0.001) {
  StepRecord record;
  record.result.step = step;
  record.result.loss = 1;
  record.result.wire_bytes = bytes;
  record.result.compressed.resize(2);
  if (sampled) record.result.compressed[1].sample = std::make_shared<comm::SampleReport>();
  record.seconds = seconds;
  record.result.exposed_comm_s = seconds / 4;
  return record;
}

Json summary_of(const std::vector<StepRecord>& records, std::int64_t first_step = 0) {
  const ScratchDirectory scratch;
  testing::internal::CaptureStdout();
  const auto log = make_run_log(scratch.path(), 100);
  RunFacts facts;
  facts.steps = static_cast<std::int64_t>(records.size());
  facts.first_step = first_step;
  facts.global_batch = 12;
  log->start(facts);
  for (const StepRecord& record : records) log->step(record);
  log->finish({"done", facts.steps, 1, 2, ""});
  testing::internal::GetCapturedStdout();
  std::ifstream file(scratch.path() + "/summary.json");
  return Json::parse(file);
}

TEST(UsualBytes, are_those_of_steps_without_a_sample_also_when_the_last_took_one) {
  EXPECT_EQ(summary_of({sent(0, 100, false), sent(1, 5000, true)}).at("wire_bytes_per_step"), 100);
  EXPECT_EQ(summary_of({sent(0, 5000, true), sent(1, 100, false)}).at("wire_bytes_per_step"), 100);
  std::vector<StepRecord> every_other;
  for (int step = 0; step < 9; ++step)
    every_other.push_back(sent(step, step % 2 == 0 ? 5000 : 100, step % 2 == 0));
  EXPECT_EQ(summary_of(every_other).at("wire_bytes_per_step"), 100);
}

TEST(UsualBytes, are_the_median_of_steps_that_differ) {
  // A warm-up that sends everything, then less: the usual step is the later one.
  std::vector<StepRecord> warming;
  for (int step = 0; step < 7; ++step) warming.push_back(sent(step, step < 3 ? 8000 : 100 + step, false));
  EXPECT_EQ(summary_of(warming).at("wire_bytes_per_step"), 106);
  EXPECT_EQ(summary_of({sent(0, 7, false)}).at("wire_bytes_per_step"), 7);
  EXPECT_EQ(summary_of({}).at("wire_bytes_per_step"), 0);
}

TEST(UsualStep, is_the_mean_where_ranks_meet_in_some_steps_alone) {
  std::vector<StepRecord> steps;
  for (int step = 0; step < 9; ++step) {
    const bool meets = step % 4 == 0;
    steps.push_back(sent(step, meets ? 1000 : 0, false, meets ? 0.009 : 0.001));
    steps.back().result.agreed = meets;
  }
  const Json summary = summary_of(steps);  // of the eight after the first, two meet
  EXPECT_EQ(summary.at("wire_bytes_per_step"), 333);
  EXPECT_NEAR(summary.at("exposed_comm_ms"), 0.75, 1e-9);
  EXPECT_NEAR(summary.at("samples_per_s"), 12 / 0.003, 1e-6);
  EXPECT_NEAR(summary.at("step_ms").at("median"), 1, 1e-9);
  for (StepRecord& each : steps) each.result.agreed = true;
  EXPECT_NEAR(summary_of(steps).at("samples_per_s"), 12 / 0.001, 1e-6) << "else a slow step is an exception";
  EXPECT_NEAR(summary_of(steps).at("mean_samples_per_s"), 12 / 0.003, 1e-6) << "that comparisons count";
}

/// Every exchange may fall on a step that compares.
TEST(UsualBytes, are_the_mean_with_steps_that_took_a_sample_where_ranks_meet_in_some_alone) {
  std::vector<StepRecord> steps;
  for (int step = 0; step < 8; ++step) {
    const bool meets = step % 4 == 3;
    steps.push_back(sent(step, meets ? 1000 : 0, meets));
    steps.back().result.agreed = meets;
  }
  EXPECT_EQ(summary_of(steps).at("wire_bytes_per_step"), 250);
}

TEST(UsualBytes, are_those_of_samples_when_every_step_took_one) {
  EXPECT_EQ(summary_of({sent(0, 300, true), sent(1, 300, true)}).at("wire_bytes_per_step"), 300);
}

void run_two_ranks(const ScratchDirectory& scratch, const Overrides& overrides) {
  write_tiny_images(scratch.path() + "/images.h5");
  const Config config = tiny_config(scratch.path(), "images", overrides);
  testing::internal::CaptureStdout();
  comm::run_ranks_as_threads(2, [&](comm::World& world) {
    const auto log = world.rank() == 0 ? make_run_log(scratch.path(), 1) : make_silent_log();
    static_cast<void>(train(config, world, *log, {.run_directory = scratch.path()}));
  });
  testing::internal::GetCapturedStdout();
}

/// The summary of a small run of two ranks.
Json summary_of_run(const Overrides& overrides) {
  const ScratchDirectory scratch;
  run_two_ranks(scratch, overrides);
  std::ifstream file(scratch.path() + "/summary.json");
  return Json::parse(file);
}
std::int64_t usual_bytes(const Overrides& overrides) {
  return summary_of_run(overrides).at("wire_bytes_per_step");
}

TEST(UsualBytes, of_a_run_do_not_depend_on_how_often_it_samples) {
  std::map<std::string, std::int64_t> usual;
  for (const std::string every : {"0", "1", "2", "3", "6"})
    usual[every] =
        usual_bytes({"compress.name=int8", "compress.min_elements=16", "compress.sample_every=" + every});
  for (const std::string every : {"2", "3", "6"}) EXPECT_EQ(usual[every], usual["0"]) << every;
  EXPECT_GT(usual["0"], 0);
  EXPECT_GT(usual["1"], usual["0"]) << "negative control: a step that samples sends more";
}

/// A straggler or an evaluation changes when an overlapped exchange runs, but not what it sends.
const std::vector<Overrides> kTimings{
    {},
    {"debug.step_ms=10"},
    {"debug.step_ms=2", "debug.straggler_rank=1", "debug.straggler_factor=10"},
    {"eval.every_steps=1"},
    {"eval.every_steps=4"}};

TEST(UsualBytes, count_sums_that_travel_between_steps) {
  const Overrides bulk{"train.steps=9", "allreduce.name=ring"};
  const std::int64_t bytes = usual_bytes(bulk);
  ASSERT_GT(bytes, 0);
  for (const std::string rule : {"delayed", "bounded_staleness"}) {
    const Overrides late = bulk + Overrides{"sync.name=" + rule, "sync." + rule + ".warmup_steps=0"};
    for (const Overrides& timing : kTimings)
      EXPECT_EQ(usual_bytes(late + timing), bytes) << rule << testing::PrintToString(timing);
  }
}

TEST(UsualBytes, are_right_whatever_part_of_the_run_is_delayed) {
  const Overrides bulk{"train.steps=9", "allreduce.name=ring"};
  const std::int64_t bytes = usual_bytes(bulk);
  for (const std::string delay : {"1", "6", "9", "16"}) {
    for (const std::string warmup : {"0", "3"}) {
      const Json summary = summary_of_run(bulk + Overrides{"sync.name=delayed", "sync.delayed.steps=" + delay,
                                                           "sync.delayed.warmup_steps=" + warmup});
      EXPECT_EQ(summary.at("wire_bytes_per_step"), bytes) << delay << " after " << warmup;
      EXPECT_EQ(summary.at("wire_bytes_total"), 9 * bytes) << delay << " after " << warmup;
    }
  }
}

TEST(LoggedBytes, of_a_delayed_run_are_pending_and_then_those_of_whole_steps) {
  const Overrides bulk{"train.steps=9", "allreduce.name=ring"};
  const std::int64_t bytes = usual_bytes(bulk);
  const ScratchDirectory scratch;
  run_two_ranks(scratch, bulk + Overrides{"sync.name=bounded_staleness", "sync.bounded_staleness.bound=3",
                                          "sync.bounded_staleness.warmup_steps=2", "eval.every_steps=4"});
  std::ifstream lines(scratch.path() + "/metrics.jsonl");
  int step = 0;
  for (std::string line; std::getline(lines, line);) {
    const Json json = Json::parse(line);
    if (json.at("event") != "step") continue;
    const bool pending = step >= 2 && step < 5;
    EXPECT_EQ(json.value("bytes_pending", false), pending) << step;
    EXPECT_EQ(json.at("wire_bytes"), pending ? 0 : bytes) << step;
    ++step;
  }
  EXPECT_EQ(step, 9);
}

TEST(UsualBytes, of_delayed_steps_leave_out_those_that_took_a_sample) {
  const Overrides late{"train.steps=12",     "sync.name=delayed",        "sync.delayed.warmup_steps=0",
                       "compress.name=int8", "compress.min_elements=16", "allreduce.name=ring"};
  const auto bytes = [&](const std::string& every) {
    return usual_bytes(late + Overrides{"compress.sample_every=" + every});
  };
  EXPECT_EQ(bytes("2"), bytes("0"));
  EXPECT_GT(bytes("1"), bytes("0")) << "negative control: a step that samples sends more";
}

TEST(UsualBytes, count_fragments_that_travel_between_steps) {
  const Overrides blocking{"train.steps=12", "sync.name=diloco", "sync.period=4", "allreduce.name=ring"};
  const std::int64_t bytes = usual_bytes(blocking);
  ASSERT_GT(bytes, 0);
  for (const Overrides& timing : kTimings)
    EXPECT_EQ(usual_bytes(blocking + Overrides{"sync.diloco.delay=2"} + timing), bytes)
        << testing::PrintToString(timing);
}

TEST(UsualBytes, are_without_what_evaluations_send) {
  const Overrides quiet{"train.steps=8", "sync.name=local_sgd", "sync.period=4", "allreduce.name=ring"};
  Overrides busy = quiet;
  busy.emplace_back("eval.every_steps=1");
  EXPECT_EQ(usual_bytes(busy), usual_bytes(quiet));
}

TEST(StepTimes, median_and_95th_of_a_hundred_leave_out_the_first_step) {
  for (const std::int64_t first : {std::int64_t{0}, std::int64_t{40}}) {
    std::vector<StepRecord> records{sent(first, 0, false, 1000)};
    // 1 to 101 ms in an order that is no order
    for (std::int64_t i = 0; i < 101; ++i)
      records.push_back(sent(first + 1 + i, 0, false, 1e-3 * static_cast<double>(1 + i * 37 % 101)));
    const Json summary = summary_of(records, first);
    EXPECT_NEAR(summary.at("step_ms").at("median").get<double>(), 51, 1e-9);
    EXPECT_NEAR(summary.at("step_ms").at("p95").get<double>(), 96, 1e-9);
    EXPECT_NEAR(summary.at("exposed_comm_ms").get<double>(), 51.0 / 4, 1e-9);
    EXPECT_NEAR(summary.at("samples_per_s").get<double>(), 12e3 / 51, 1e-6);
  }
}

TEST(StepTimes, of_a_long_run_have_an_exact_mean_and_quantiles_from_all_its_parts) {
  constexpr int kCount = 10 * SeriesSummary::kMostKept;
  SeriesSummary series;
  for (int value = 0; value < kCount; ++value) series.add(value);
  EXPECT_EQ(series.mean(), (kCount - 1) / 2.0);
  for (const double part : {0.05, 0.5, 0.95}) EXPECT_NEAR(series.quantile(part) / kCount, part, 0.02);
}

TEST(StepTimes, of_a_run_of_one_step_are_nothing_rather_than_a_lie) {
  for (const std::int64_t first : {0, 100}) {  // also of a resumed one
    const Json summary = summary_of({sent(first, 9, false, 5)}, first);
    EXPECT_EQ(summary.at("step_ms"), (Json{{"median", nullptr}, {"p95", nullptr}}));
    for (const char* key : {"samples_per_s", "mean_samples_per_s", "exposed_comm_ms"})
      EXPECT_TRUE(summary.at(key).is_null()) << key;
    EXPECT_EQ(summary.at("wire_bytes_per_step"), 9);
  }
}

TEST(Duration, is_rounded_to_what_is_shown) {
  for (const auto& [seconds, text] : std::vector<std::pair<double, const char*>>{{0, "0m00s"},
                                                                                 {0.4, "0m00s"},
                                                                                 {0.6, "0m01s"},
                                                                                 {59.4, "0m59s"},
                                                                                 {59.6, "1m00s"},
                                                                                 {61, "1m01s"},
                                                                                 {3599.4, "59m59s"},
                                                                                 {3599.6, "1h00m"},
                                                                                 {3600, "1h00m"},
                                                                                 {3629, "1h00m"},
                                                                                 {3631, "1h01m"},
                                                                                 {7199, "2h00m"},
                                                                                 {86399, "24h00m"},
                                                                                 {100 * 3600, "100h00m"},
                                                                                 {1e7 + 60, "2777h48m"}})
    EXPECT_EQ(duration_text(seconds), text) << seconds;
}

TEST(Eta, is_what_the_steps_so_far_promise) {
  EXPECT_EQ(seconds_left(10, 0, 1, 10), 90);
  EXPECT_EQ(seconds_left(10, 0, 5, 10), 10);
  EXPECT_EQ(seconds_left(10, 0, 10, 10), 0);
  // A resumed run is judged by its own steps: 40 of them took 8 s, 60 are left.
  EXPECT_DOUBLE_EQ(seconds_left(8, 900, 940, 1000), 12);
  // At a steady pace what has passed and what is left always make the same whole.
  for (std::int64_t done = 101; done <= 150; ++done) {
    const double elapsed = 0.3 * static_cast<double>(done - 100);
    EXPECT_NEAR(elapsed + seconds_left(elapsed, 100, done, 150), 15, 1e-9) << done;
  }
}

/// Goes into a directory of its own and back: runs without a name are kept in ./runs.
class FreshDirectory : public testing::Test {
 protected:
  FreshDirectory() : before_(fs::current_path()) { fs::current_path(scratch_.path()); }
  ~FreshDirectory() override { fs::current_path(before_); }
  ScratchDirectory scratch_;
  fs::path before_;
};

TEST_F(FreshDirectory, jobs_that_start_together_get_one_each) {
  constexpr int kJobs = 8;
  for (int round = 0; round < 20; ++round) {
    std::vector<std::string> got(kJobs);
    std::barrier together(kJobs);
    {
      std::vector<std::jthread> jobs;
      for (int job = 0; job < kJobs; ++job) {
        jobs.emplace_back([&, job] {
          together.arrive_and_wait();
          got[static_cast<std::size_t>(job)] =
              make_run_directory("", "race" + std::to_string(round), false, std::to_string(job));
        });
      }
    }
    EXPECT_EQ(std::set<std::string>(got.begin(), got.end()).size(), got.size()) << "round " << round;
    for (int job = 0; job < kJobs; ++job) {
      std::ifstream file(got[static_cast<std::size_t>(job)] + "/config.yaml");
      EXPECT_EQ(std::string(std::istreambuf_iterator<char>(file), {}), std::to_string(job)) << "its own";
    }
  }
}

TEST_F(FreshDirectory, takes_the_first_free_number_and_passes_over_files) {
  EXPECT_EQ(make_run_directory("", "c", false, ""), "runs/c-1");
  EXPECT_EQ(make_run_directory("", "c", false, ""), "runs/c-2");
  std::ofstream("runs/c-3") << "a file of that name";
  EXPECT_EQ(make_run_directory("", "c", false, ""), "runs/c-4");
  EXPECT_EQ(make_run_directory("", "other", false, ""), "runs/other-1");
  fs::remove_all("runs/c-2");
  EXPECT_EQ(make_run_directory("", "c", false, ""), "runs/c-2");
}

TEST_F(FreshDirectory, without_a_place_for_runs_is_refused_with_the_cure) {
  std::ofstream("runs") << "in the way";
  try {
    static_cast<void>(make_run_directory("", "c", false, ""));
    FAIL() << "made";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::config);
    EXPECT_NE(std::string(error.what()).find("'runs"), std::string::npos) << error.what();
    EXPECT_NE(error.hint().find("--run-dir"), std::string::npos);
  }
}

}  // namespace
}  // namespace lockstep::trainer::run_figures_test
