// Nothing trained is lost: what is saved besides what settings ask for, and that it changes nothing.
#include <gtest/gtest.h>
#include <sys/resource.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <thread>

#include "core/system/host_clock.h"
#include "tests/support/slow_machine.h"
#include "tests/trainer/recorded_run.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/step/clock.h"

namespace lockstep::trainer::saving_test {
namespace {

namespace fs = std::filesystem;
using Steps = std::vector<std::int64_t>;

class Saving : public testing::Test {
 protected:
  Saving() { write_tiny_images(data() + "/images.h5"); }
  [[nodiscard]] const std::string& data() const { return scratch_.path(); }
  /// Trains in folder `name`, on two ranks.
  Outcome run(const std::string& name, const Overrides& overrides, Recorded& record, bool resume = false) {
    fs::create_directories(data() + "/" + name);
    return run_recorded(data(), overrides, 2, {.run_directory = data() + "/" + name, .resume = resume},
                        record);
  }
  Outcome run(const std::string& name, const Overrides& overrides, bool resume = false) {
    Recorded nobody;
    return run(name, overrides, nobody, resume);
  }
  /// Steps that have a checkpoint, in order.
  [[nodiscard]] Steps kept(const std::string& name) const {
    Steps steps;
    for (const auto& entry : fs::directory_iterator(data() + "/" + name + "/checkpoints")) {
      const std::string each = entry.path().filename().string();
      if (each.starts_with("step-")) steps.push_back(std::stoll(each.substr(5)));
    }
    std::ranges::sort(steps);
    return steps;
  }
  [[nodiscard]] std::string latest(const std::string& name) const {
    return fs::read_symlink(data() + "/" + name + "/checkpoints/latest").string();
  }

 private:
  ScratchDirectory scratch_;
};

TEST_F(Saving, an_evaluation_finds_the_weights_saved) {
  Recorded record;
  Steps saved_before;
  record.on_evaluation = [&](int rank, std::int64_t) {
    if (rank == 0) saved_before.push_back(record.checkpoints.back());
  };
  static_cast<void>(run("run", {"eval.every_steps=2"}, record));
  EXPECT_EQ(saved_before, (Steps{2, 4, 6}));
  EXPECT_EQ(record.evaluations, saved_before);
}

/// Only rank 1 meets the error; rank 0 waits for it in the next step.
TEST_F(Saving, error_of_one_rank_keeps_the_last_finished_step) {
  const Outcome whole = run("whole", {});
  for (const int guilty : {0, 1}) {
    const std::string name = "run" + std::to_string(guilty);
    Recorded record;
    record.on_step = [&](int rank, std::int64_t step) {
      if (rank == guilty && step == 3) throw Error(Fault::data, "sample 7 is bad", "mend it");
    };
    try {
      static_cast<void>(run(name, {}, record));
      FAIL() << "trained on";
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::data);
      EXPECT_STREQ(error.what(), "sample 7 is bad");
      EXPECT_TRUE(error.hint().starts_with("mend it; ")) << error.hint();
      EXPECT_NE(error.hint().find(name + "/checkpoints/" + latest(name)), std::string::npos) << error.hint();
      EXPECT_NE(error.hint().find("--resume"), std::string::npos) << error.hint();
    }
    ASSERT_EQ(kept(name).size(), 1U);
    EXPECT_GE(kept(name)[0], 3);
    EXPECT_EQ(run(name, {}, true).end.parameter_hash, whole.end.parameter_hash);
  }
}

TEST_F(Saving, device_error_saves_nothing_but_names_the_newest_checkpoint) {
  Recorded record;
  record.on_step = [](int, std::int64_t step) {
    if (step == 3) throw Error(Fault::device, "the GPU failed", "");
  };
  try {
    static_cast<void>(run("run", {"checkpoint.every_steps=2"}, record));
    FAIL() << "trained on";
  } catch (const Error& error) {
    EXPECT_NE(error.hint().find("newest checkpoint is "), std::string::npos) << error.hint();
    EXPECT_NE(error.hint().find("checkpoints/step-2, 1 step(s) behind"), std::string::npos) << error.hint();
  }
  EXPECT_EQ(kept("run"), Steps{2});
}

TEST_F(Saving, diverged_run_keeps_the_weights_before_the_bad_step) {
  write_tiny_images(data() + "/images.h5", 90);  // of 96: in the last step of an epoch
  EXPECT_THROW(static_cast<void>(run("run", {"data.shuffle=false"})), Error);
  EXPECT_EQ(kept("run"), Steps{5});
}

TEST_F(Saving, clock_saves_without_changing_a_bit_and_leaves_no_more_than_settings_say) {
  const Overrides long_run{"train.steps=300", "checkpoint.every_steps=100", "checkpoint.keep=2"};
  Overrides often = long_run, never = long_run;
  often.emplace_back("checkpoint.every_minutes=1e-9");
  never.emplace_back("checkpoint.every_minutes=0");
  Recorded with, without;
  const double began_s = now_s();
  const Outcome saved = run("often", often, with);
  const double took_s = now_s() - began_s;
  const Outcome plain = run("never", never, without);
  EXPECT_EQ(without.checkpoints, (Steps{100, 200, 300}));
  ASSERT_GT(with.checkpoints.size(), 3U);
  const auto repeated = static_cast<double>(with.checkpoints.size() - 4);  // periodic ones, after the first
  EXPECT_LE(repeated * std::ranges::min(with.saves_s), 0.05 * took_s) << "saving took more than its share";
  EXPECT_EQ(saved.end.parameter_hash, plain.end.parameter_hash);
  EXPECT_EQ(saved.end.state_hash, plain.end.state_hash);
  EXPECT_EQ(kept("often"), kept("never"));
  EXPECT_EQ(latest("often"), "step-300");
}

TEST_F(Saving, stopped_and_resumed_run_evaluates_where_the_whole_one_does) {
  Recorded whole;
  const Overrides overrides{"eval.every_steps=2", "checkpoint.best=true"};
  static_cast<void>(run("whole", overrides, whole));
  for (int after = 0; after < 6; ++after) {
    const std::string name = "part" + std::to_string(after);
    fs::create_directories(data() + "/" + name);
    std::atomic<int> asked{0};
    Recorded record;
    const Outcome part =
        run_recorded(data(), overrides, 1,
                     {.run_directory = data() + "/" + name,
                      .resume = false,
                      .asked_to_stop = [&]() -> std::string { return ++asked > after ? "SIGTERM" : ""; }},
                     record);
    EXPECT_EQ(part.exit_code, 75);
    EXPECT_TRUE(record.noted("asked to stop by SIGTERM")) << after;
    static_cast<void>(run(name, overrides, record, true));
    EXPECT_EQ(record.evaluations, whole.evaluations)
        << "asked " << after << " times, stopped after " << part.end.steps;
  }
}

TEST_F(Saving, run_that_is_stopped_before_its_first_step_begins_properly_when_resumed) {
  const Outcome whole = run("whole", {});
  fs::create_directories(data() + "/run");
  Recorded record;
  const Outcome none = run_recorded(data(), {}, 2,
                                    {.run_directory = data() + "/run",
                                     .resume = false,
                                     .asked_to_stop = [] { return std::string("SIGUSR2"); }},
                                    record);
  EXPECT_EQ(none.exit_code, 75);
  EXPECT_EQ(none.end.steps, 0);
  EXPECT_EQ(none.end.checkpoint, "");
  EXPECT_TRUE(record.noted("no step was completed: --resume starts from the beginning"));
  EXPECT_EQ(run("run", {}, true).end.parameter_hash, whole.end.parameter_hash);
}

/// Steps that outlast a launcher's patience: what was done before is saved while one is at work.
TEST_F(Saving, urgent_saver_saves_while_a_step_is_at_work) {
  const Outcome whole = run("whole", {});
  fs::create_directories(data() + "/run");
  std::atomic<bool> asked{false};
  Recorded record;
  Steps before;
  record.on_step = [&](int rank, std::int64_t step) {
    if (rank != 0 || step != 3) return;
    asked = true;  // and the loop does not come to it
    EXPECT_TRUE(eventually([&] { return fs::exists(data() + "/run/checkpoints/latest"); }));
    before = kept("run");
    fs::copy(data() + "/run", data() + "/killed",
             fs::copy_options::recursive | fs::copy_options::copy_symlinks);
  };
  static_cast<void>(run_recorded(data(), {}, 2,
                                 {.run_directory = data() + "/run",
                                  .resume = false,
                                  .asked_to_stop = [&] { return std::string(asked ? "SIGTERM" : ""); },
                                  .save_urgently = true},
                                 record));
  ASSERT_EQ(before.size(), 1U);
  EXPECT_GE(before[0], 3);
  EXPECT_EQ(run("killed", {}, true).end.parameter_hash, whole.end.parameter_hash);
}

/// Rank 0 is held in its loop, while the step in flight and the other rank continue.
TEST_F(Saving, urgent_saver_saves_under_relaxed_rules_and_a_clean_stop_replaces_its_checkpoint) {
  for (const std::string rule : {"diloco, period: 2", "hybrid, hybrid: {asynchronous: true}"}) {
    const Overrides settings{"sync={name: " + rule + "}", "compress={name: int8, min_elements: 0}",
                             "train.steps=12"};
    const ScratchDirectory stopped, killed;
    std::atomic<bool> asked{false};
    Recorded record;
    record.on_step = [&](int rank, std::int64_t step) {
      if (rank != 0 || step != 3) return;
      asked = true;
      EXPECT_TRUE(eventually([&] { return fs::exists(stopped.file("checkpoints/latest")); }));
      fs::copy(stopped.file("checkpoints"), killed.file("checkpoints"),
               fs::copy_options::recursive | fs::copy_options::copy_symlinks);
    };
    static_cast<void>(run_recorded(data(), settings, 2,
                                   {.run_directory = stopped.path(),
                                    .asked_to_stop = [&] { return std::string(asked ? "SIGTERM" : ""); },
                                    .save_urgently = true},
                                   record));
    for (const ScratchDirectory* directory : {&stopped, &killed}) {
      Recorded resumed;
      const TrainingOptions options{.run_directory = directory->path(), .resume = true};
      EXPECT_EQ(run_recorded(data(), settings, 2, options, resumed).end.steps, 12);
      EXPECT_EQ(resumed.noted("rank 0 saved step"), directory == &killed) << rule;
    }
  }
}

TEST_F(Saving, urgent_saver_names_the_older_checkpoint_where_rank_0_cannot_save_alone) {
  fs::create_directories(data() + "/run");
  std::atomic<bool> asked{false};
  Recorded record;
  record.on_step = [&](int rank, std::int64_t step) {
    if (rank != 0 || step != 5) return;
    asked = true;
    EXPECT_TRUE(eventually([] {
      std::ifstream captured("/proc/self/fd/2");
      return std::string(std::istreambuf_iterator<char>(captured), {}).find("during a step") !=
             std::string::npos;
    }));
  };
  testing::internal::CaptureStderr();
  static_cast<void>(run_recorded(data(), {"optimizer.shard=true", "checkpoint.every_steps=2"}, 2,
                                 {.run_directory = data() + "/run",
                                  .resume = false,
                                  .asked_to_stop = [&] { return std::string(asked ? "SIGTERM" : ""); },
                                  .save_urgently = true},
                                 record));
  const std::string said = testing::internal::GetCapturedStderr();
  EXPECT_NE(
      said.find("the newest checkpoint is " + data() + "/run/checkpoints/step-4, 1 step(s) behind and 0m"),
      std::string::npos)
      << said;
}

// A file-size limit stands in for a full disk.
TEST_F(Saving, disk_that_is_full_for_a_while_costs_a_checkpoint_not_the_run) {
  rlimit before{};
  getrlimit(RLIMIT_FSIZE, &before);
  rlimit small = before;
  small.rlim_cur = 1024;
  const auto handler = std::signal(SIGXFSZ, SIG_IGN);
  Recorded record;
  record.on_step = [&](int, std::int64_t step) {
    if (step == 3) setrlimit(RLIMIT_FSIZE, &small);
  };
  record.on_note = [&](const std::string& note) {
    if (note.starts_with("cannot save the checkpoint")) setrlimit(RLIMIT_FSIZE, &before);
  };
  const Outcome outcome =
      run("run", {"checkpoint.every_steps=2", "checkpoint.keep=3", "checkpoint.background=false"}, record);
  setrlimit(RLIMIT_FSIZE, &before);
  std::signal(SIGXFSZ, handler);
  EXPECT_EQ(outcome.exit_code, 0);
  EXPECT_TRUE(record.noted("cannot save the checkpoint of step 4, training continues"));
  EXPECT_TRUE(record.noted("checkpoints/step-2"));
  EXPECT_EQ(kept("run"), (Steps{2, 6}));
}

TEST_F(Saving, run_that_is_done_goes_on_to_more_steps_and_says_what_changes) {
  const Overrides cosine{"rate_shape.name=cosine"};
  static_cast<void>(run("run", cosine));
  std::ofstream(data() + "/run/summary.json") << R"({"status": "done", "steps": 6})";
  Recorded record;
  const Outcome more = run("run", {"rate_shape.name=cosine", "train.steps=12"}, record, true);
  EXPECT_EQ(more.end.steps, 12);
  EXPECT_TRUE(record.noted("extending the finished run from 6 to 12")) << record.notes.front();
}

TEST(StepClock, two_steps_that_the_host_sees_at_once_have_their_own_times) {
  StepClock clock;
  clock.restart(100);
  // The device's clock is 90 s behind, and each step takes 2 s; the host looks at 102, 106 and 106.
  EXPECT_DOUBLE_EQ(clock.took(12, 102), 2);
  EXPECT_DOUBLE_EQ(clock.took(14, 106), 2);
  EXPECT_DOUBLE_EQ(clock.took(16, 106), 2);
  clock.restart(110);  // an evaluation of four seconds
  EXPECT_DOUBLE_EQ(clock.took(23, 113), 3);
}

}  // namespace
}  // namespace lockstep::trainer::saving_test
