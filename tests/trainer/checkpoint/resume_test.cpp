// A resumed run repeats the original bit for bit; damage and signals lose nothing.
#include <gtest/gtest.h>
#include <sys/resource.h>

#include <csignal>
#include <filesystem>
#include <fstream>

#include "data/hdf5/hdf5_file.h"
#include "tests/support/tiny_run.h"
#include "tests/trainer/recorded_run.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/optim/optimizer.h"

namespace lockstep::trainer::resume_test {
namespace {

namespace fs = std::filesystem;

class Resume : public testing::TestWithParam<std::string> {};

TEST_P(Resume, interrupted_and_resumed_equals_uninterrupted) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  Overrides overrides{"optimizer.name=" + GetParam(), "train.ema=0.5", "rate_shape.name=cosine"};
  if (GetParam() == "onebit_adam") {
    overrides.insert(overrides.end(), {"compress.name=onebit_adam", "optimizer.onebit_adam.freeze_steps=3"});
  }
  const Outcome whole = run_part(scratch.path(), scratch.path() + "/whole", overrides, 0, false);
  const Outcome part = run_part(scratch.path(), scratch.path() + "/part", overrides, 2, false);
  EXPECT_EQ(part.exit_code, 75);
  EXPECT_GT(part.end.steps, 1);
  EXPECT_LT(part.end.steps, 6);
  EXPECT_NE(part.end.parameter_hash, whole.end.parameter_hash);
  const Outcome rest = run_part(scratch.path(), scratch.path() + "/part", overrides, 0, true);
  EXPECT_EQ(rest.exit_code, 0);
  EXPECT_EQ(rest.end.parameter_hash, whole.end.parameter_hash);
  EXPECT_EQ(rest.end.state_hash, whole.end.state_hash);
  EXPECT_EQ(rest.last_loss, whole.last_loss);
  EXPECT_EQ(rest.evaluation.values, whole.evaluation.values);
}

std::vector<std::string> optimizer_names() {
  std::vector<std::string> names;
  for (const auto& row : optimizers().rows()) names.emplace_back(row.name);
  return names;
}
INSTANTIATE_TEST_SUITE_P(Optimizers, Resume, testing::ValuesIn(optimizer_names()),
                         [](const auto& each) { return each.param; });

// Negative control: resuming with other data order must not give the same bits.
TEST(ResumeControl, another_seed_ends_elsewhere) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Outcome one = run_part(scratch.path(), scratch.path() + "/a", {}, 0, false);
  const Outcome two = run_part(scratch.path(), scratch.path() + "/b", {"run.seed=2"}, 0, false);
  EXPECT_NE(one.end.parameter_hash, two.end.parameter_hash);
}

TEST(ResumeControl, data_with_other_classes_are_refused_and_told_beside_initial_weights) {
  const ScratchDirectory scratch;
  const std::string file = scratch.path() + "/images.h5", run = scratch.path() + "/run";
  const auto name_classes = [&](const std::string& names) {
    write_tiny_images(file);
    data::Hdf5File::edit(file).set_attribute("/", "class_names", names);
  };
  name_classes("ant\nbee\ncow");
  static_cast<void>(run_part(scratch.path(), run, {}, 2, false));
  name_classes("bee\nant\ncow");
  for (int again = 0; again < 2; ++again) {  // a refusal leaves what the run knows as it was
    try {
      static_cast<void>(run_part(scratch.path(), run, {}, 0, true));
      FAIL() << "went on with swapped classes";
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::data);
      EXPECT_NE(std::string(error.what()).find("0 is 'bee', not 'ant'"), std::string::npos) << error.what();
    }
  }
  const Config config = tiny_config(scratch.path(), "images");
  EXPECT_NE(schema_mismatch(run + "/checkpoints/latest", *open_dataset(config), config.section("data")), "");
  name_classes("ant\nbee\ncow");
  EXPECT_EQ(run_part(scratch.path(), run, {}, 0, true).exit_code, 0);
}

TEST(ResumeControl, inputs_normalised_by_other_numbers_are_told) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const auto told = [&](const std::string& steps, const std::string& mean) {
    Recorded record;
    const Overrides overrides{"train.steps=" + steps, "data.mean=[" + mean + "]"};
    static_cast<void>(run_recorded(scratch.path(), overrides, 2,
                                   {.run_directory = scratch.path(), .resume = true}, record));
    std::ofstream(scratch.path() + "/config.yaml")
        << tiny_config(scratch.path(), "images", overrides).resolved();
    return record.noted("was trained with data.mean=[0.25]");
  };
  EXPECT_FALSE(told("1", "0.25"));
  EXPECT_FALSE(told("2", "0.25"));
  EXPECT_TRUE(told("3", "4"));
}

TEST(ResumeDamage, damaged_newest_is_passed_over_and_the_run_ends_the_same) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Overrides often{"checkpoint.every_steps=2", "checkpoint.keep=3"};
  const Outcome whole = run_part(scratch.path(), scratch.path() + "/run", often, 0, false);
  fs::resize_file(scratch.path() + "/run/checkpoints/step-6/shared.h5", 100);
  const Outcome again = run_part(scratch.path(), scratch.path() + "/run", often, 0, true);
  EXPECT_EQ(again.end.parameter_hash, whole.end.parameter_hash);
}

TEST(ResumeDamage, nothing_whole_is_refused_by_name) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  static_cast<void>(run_part(scratch.path(), scratch.path() + "/run", {}, 0, false));
  fs::remove(scratch.path() + "/run/checkpoints/step-6/manifest.json");
  try {
    static_cast<void>(run_part(scratch.path(), scratch.path() + "/run", {}, 0, true));
    FAIL() << "resumed from a checkpoint without a manifest";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::checkpoint);
    EXPECT_NE(std::string(error.what()).find("manifest.json"), std::string::npos);
  }
}

// A file-size limit stands in for a full disk: writes fail in the middle of a checkpoint.
TEST(ResumeDamage, full_disk_while_checkpointing_leaves_no_litter_and_the_older_one_whole) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const std::string run = scratch.path() + "/run";
  static_cast<void>(run_part(scratch.path(), run, {"train.steps=2"}, 0, false));
  rlimit before{};
  getrlimit(RLIMIT_FSIZE, &before);
  rlimit small = before;
  small.rlim_cur = 1024;
  const auto handler = std::signal(SIGXFSZ, SIG_IGN);
  setrlimit(RLIMIT_FSIZE, &small);
  std::string what = "saved on a full disk";
  try {
    static_cast<void>(run_part(scratch.path(), run, {"train.steps=4"}, 0, true));
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::checkpoint);
    what = error.what();
  }
  setrlimit(RLIMIT_FSIZE, &before);
  std::signal(SIGXFSZ, handler);
  EXPECT_NE(what.find("checkpoints"), std::string::npos) << what;
  for (const auto& entry : fs::directory_iterator(run + "/checkpoints"))
    EXPECT_FALSE(entry.path().filename().string().starts_with(".writing-")) << entry.path();
  EXPECT_TRUE(fs::exists(run + "/checkpoints/step-2/manifest.json"));
  EXPECT_EQ(run_part(scratch.path(), run, {"train.steps=4"}, 0, true).exit_code, 0);
}

TEST(Resume, needs_the_file_of_initial_weights_only_without_a_checkpoint) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Outcome first = run_part(scratch.path(), scratch.path() + "/first", {}, 0, false);
  const std::string weights = scratch.path() + "/weights";
  fs::copy(scratch.path() + "/first/" + first.end.checkpoint, weights, fs::copy_options::recursive);
  const Overrides tuned{"init.weights=" + weights};
  const std::string whole = scratch.path() + "/whole", part = scratch.path() + "/part";
  const Outcome expected = run_part(scratch.path(), whole, tuned, 0, true);  // nothing to resume: it begins
  EXPECT_EQ(run_part(scratch.path(), part, tuned, 2, false).exit_code, 75);
  fs::remove_all(weights);
  EXPECT_EQ(hashes_of(run_part(scratch.path(), part, tuned, 0, true)), hashes_of(expected));
  EXPECT_THROW(static_cast<void>(run_part(scratch.path(), scratch.path() + "/new", tuned, 0, true)), Error);
}

/// `muon` and `adamw` name their momenta alike.
TEST(Resume, momenta_of_another_kind_are_refused_and_adams_go_on_in_each_other) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const auto change = [&](const std::string& before, const std::string& after) {
    const std::string run = scratch.path() + "/" + before + "-" + after;
    static_cast<void>(run_part(scratch.path(), run, {"optimizer=" + before, "train.steps=2"}, 0, false, 1));
    return run_part(scratch.path(), run, {"optimizer=" + after, "train.steps=3"}, 0, true, 1).end.steps;
  };
  EXPECT_EQ(change("adamw", "lamb"), 3);
  for (const auto& [before, after] : {std::pair("muon", "adamw"), std::pair("adamw", "sgd")}) {
    try {
      change(before, after);
      ADD_FAILURE() << after << " went on with the momenta of " << before;
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::checkpoint) << error.what();
      EXPECT_NE(error.hint().find("optimizer.name=" + std::string(before)), std::string::npos)
          << error.hint();
    }
  }
}

/// Steps are what is counted: others would be of another size, and another number of them.
TEST(Resume, batch_per_rank_keeps_the_global_batch_on_more_ranks) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const std::string run = scratch.path() + "/run";
  const Overrides per_rank{"batch.global=0", "batch.per_rank=8", "train.reproducible=true"};
  EXPECT_EQ(run_part(scratch.path(), run, per_rank, 2, false, 2).exit_code, 75);
  EXPECT_EQ(hashes_of(run_part(scratch.path(), run, per_rank, 0, true, 4)),
            trainer::train_once("images", per_rank, 2));
}

TEST(Resume, checkpoint_of_two_ranks_continues_on_four) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Overrides overrides{"train.reproducible=true"};
  const Outcome whole = run_part(scratch.path(), scratch.path() + "/whole", overrides, 0, false, 1);
  static_cast<void>(run_part(scratch.path(), scratch.path() + "/part", overrides, 2, false, 2));
  const Outcome rest = run_part(scratch.path(), scratch.path() + "/part", overrides, 0, true, 4);
  EXPECT_EQ(rest.end.parameter_hash, whole.end.parameter_hash);
}

}  // namespace
}  // namespace lockstep::trainer::resume_test
