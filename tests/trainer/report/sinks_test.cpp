// Logs in the forms of other programs: bytes and lines as their own libraries write them.
#include "trainer/report/sinks.h"

#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <iterator>
#include <nlohmann/json.hpp>

#include "job/report/tensorboard.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::sinks_test {
namespace {

std::string hexadecimal(const std::string& bytes) {
  std::string text;
  for (const char byte : bytes)
    for (const int digit : {static_cast<std::uint8_t>(byte) >> 4, byte & 15})
      text += "0123456789abcdef"[digit];
  return text;
}

TEST(Tensorboard, checksum_is_that_of_the_standard) { EXPECT_EQ(crc32c("123456789"), 0xe3069283U); }

/// Written by the RecordWriter of TensorBoard 2 from the same events.
TEST(Tensorboard, records_are_byte_for_byte_those_of_its_own_writer) {
  EXPECT_EQ(
      hexadecimal(tensorboard_record(scalars_event(1.5, 300, {{"train/loss", 0.5F}, {"rate", -2.0F}}))),
      "2e00000000000000c5cb57fa09000000000000f83f10ac022a200a110a0a747261696e2f6c6f7373150000003f0a0b0a0472"
      "61746515000000c00e7a9c1c");
  EXPECT_EQ(hexadecimal(tensorboard_record(version_event(1.5))),
            "1800000000000000a37f4b2209000000000000f83f1a0d627261696e2e4576656e743a322a28646c");
  EXPECT_EQ(hexadecimal(tensorboard_record(restart_event(1.5, 7))),
            "0f000000000000006d532b0909000000000000f83f10073a020801774771c7");
}

/// Six steps, four an epoch, with an evaluation at the end; from `first` on.
void write_run(const std::string& directory, const std::vector<std::string>& names, std::int64_t first = 0) {
  const auto log = with_sinks(make_silent_log(), names, {.directory = directory, .log_every = 2});
  RunFacts facts;
  facts.global_batch = 12;
  facts.samples = 50;
  facts.steps = 6;
  facts.first_step = first;
  facts.steps_per_epoch = 4;
  log->start(facts);
  for (std::int64_t step = first; step < 6; ++step) {
    StepRecord record;
    record.result.step = step;
    log->step(record);
  }
  log->evaluation(6, {.values = {{"accuracy", 0.75}, {"samples", 22}}}, true);
  log->finish({.status = "done", .steps = 6});
}

std::vector<std::filesystem::path> event_files(const std::string& directory) {
  std::vector<std::filesystem::path> files;
  for (const auto& entry : std::filesystem::directory_iterator(directory))
    if (entry.path().filename().string().starts_with("events.out.tfevents.")) files.push_back(entry.path());
  return files;
}

std::string content(const std::filesystem::path& file) {
  std::ifstream in(file, std::ios::binary);
  return {std::istreambuf_iterator<char>(in), {}};
}

TEST(Tensorboard, file_has_the_logged_steps_and_evaluations) {
  const ScratchDirectory scratch;
  write_run(scratch.path(), {"tensorboard"});
  ASSERT_EQ(event_files(scratch.path()).size(), 1U);
  const std::string text = content(event_files(scratch.path()).front());
  std::size_t steps = 0;
  for (std::size_t at = text.find("train/loss"); at != std::string::npos;
       at = text.find("train/loss", at + 1))
    ++steps;
  EXPECT_EQ(steps, 4U) << "1, 2, 4 and 6";
  EXPECT_NE(text.find("eval/accuracy"), std::string::npos);
}

TEST(Mlperf, lines_come_in_the_order_that_its_rules_ask_for) {
  const ScratchDirectory scratch;
  write_run(scratch.path(), {"mlperf"});
  std::ifstream file(scratch.path() + "/mlperf.log");
  std::vector<std::string> keys;
  nlohmann::json last;
  for (std::string line; std::getline(file, line);) {
    ASSERT_TRUE(line.starts_with(":::MLLOG {")) << line;
    last = nlohmann::json::parse(line.substr(9));
    keys.push_back(last.at("key"));
    if (keys.back() == "eval_accuracy") {
      EXPECT_EQ(last.at("value"), 0.75);
      EXPECT_EQ(last.at("metadata").at("samples_count"), 72);
      EXPECT_EQ(last.at("metadata").at("epoch_num"), 2);
    }
  }
  const std::vector<std::string> expected{
      "init_start",    "seed",         "global_batch_size", "gradient_accumulation_steps",
      "train_samples", "init_stop",    "run_start",         "epoch_start",
      "epoch_stop",    "epoch_start",  "eval_start",        "eval_accuracy",
      "eval_stop",     "eval_samples", "epoch_stop",        "run_stop"};
  EXPECT_EQ(keys, expected);
  EXPECT_EQ(last.at("metadata").at("status"), "success");
}

TEST(Tensorboard, resume_writes_a_start_event_that_is_not_the_first_of_the_run) {
  for (const std::int64_t first : {0, 3}) {
    const ScratchDirectory scratch;
    write_run(scratch.path(), {"tensorboard"}, first);
    const std::string text = content(event_files(scratch.path()).front());
    const std::string start = restart_event(0, first + 1).substr(9);  // without the time
    ASSERT_NE(text.find(start), std::string::npos);
    EXPECT_EQ(text.find(start) != text.rfind(start), first > 0);
  }
}

std::vector<nlohmann::json> untimed_mlperf_events(const std::string& directory) {
  std::vector<nlohmann::json> events;
  std::ifstream file(directory + "/mlperf.log");
  for (std::string line; std::getline(file, line);) {
    auto event = nlohmann::json::parse(line.substr(9));
    if (event.at("key") != "run_start") event.erase("time_ms");
    events.insert(event.at("key") == "eval_samples" ? events.begin() : events.end(),
                  event);  // may be anywhere
  }
  return events;
}

TEST(Mlperf, resumed_log_equals_that_of_an_uninterrupted_run) {
  const ScratchDirectory scratch;
  std::ofstream(scratch.path() + "/mlperf.log") << R"(:::MLLOG {"key": "submission_org"})" << '\n';
  write_run(scratch.path(), {"mlperf"});
  const auto whole = untimed_mlperf_events(scratch.path());
  ASSERT_EQ(whole.size(), 17U);
  for (const std::int64_t first : {0, 3, 4, 5}) {
    write_run(scratch.path(), {"mlperf"}, first);
    EXPECT_EQ(untimed_mlperf_events(scratch.path()), whole) << first;
  }
}

TEST(Mlperf, clock_starts_when_the_data_is_opened) {
  const ScratchDirectory scratch;
  const std::chrono::system_clock::time_point opened(std::chrono::seconds(7));
  with_sinks(make_silent_log(), {"mlperf"}, {.directory = scratch.path(), .data_opened = opened})->start({});
  EXPECT_EQ(untimed_mlperf_events(scratch.path()).at(6).at("time_ms"), 7000);
}

TEST(Sinks, mlperf_calls_a_run_without_its_target_aborted) {
  for (const bool reached : {false, true}) {
    const ScratchDirectory scratch;
    const auto log = with_sinks(make_silent_log(), {"mlperf"}, {.directory = scratch.path()});
    log->start({});
    log->finish({.status = "done", .target = TargetEnd{.text = "accuracy 0.9", .reached = reached}});
    std::ifstream file(scratch.path() + "/mlperf.log");
    const std::string text{std::istreambuf_iterator<char>(file), {}};
    EXPECT_EQ(text.contains("success"), reached);
    EXPECT_EQ(text.contains("aborted"), !reached);
  }
}

TEST(Sinks, unknown_one_is_refused_and_none_leaves_the_log_alone) {
  const ScratchDirectory scratch;
  expect_error(Fault::config, {"tensorbord"}, [&] { write_run(scratch.path(), {"tensorbord"}); });
  write_run(scratch.path(), {});
  EXPECT_TRUE(std::filesystem::is_empty(scratch.path()));
}

}  // namespace
}  // namespace lockstep::trainer::sinks_test
