// A packed field with land in it, as NetCDF files hold it, trains as it lies, at any number of ranks, and its
// predictions and errors are in the units of the data.
#include <gtest/gtest.h>

#include <cmath>

#include "comm/worlds.h"
#include "data/hdf5/hdf5_file.h"
#include "data/inference/sample_schema.h"
#include "tests/support/refusal.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/inference/evaluation_run.h"

namespace lockstep::trainer::climate_test {
namespace {

constexpr int kDays = 12;
constexpr int kCells = 8 * 8;
constexpr std::size_t kNumbers = std::size_t{kDays} * kCells;

/// Sea temperatures near 280 K in steps of 0.01 K; a corner of land has none.
void write_sea(const std::string& path) {
  auto file = data::Hdf5File::create(path);
  std::vector<std::int32_t> stored(kNumbers);
  for (int i = 0; i < kDays * kCells; ++i) {
    const int day = i / kCells, row = i / 8 % 8, col = i % 8;
    const double kelvin = 280 + 5 * std::sin(0.4 * row + 0.3 * day) + 3 * std::cos(0.5 * col);
    stored[static_cast<std::size_t>(i)] =
        row < 3 && col < 3 ? -32767 : static_cast<std::int32_t>(std::lround((kelvin - 270) * 100));
  }
  auto array = file.make_dataset("/sst", Dtype::i32, Shape{kDays, 8, 8});
  array.write_rows(0, kDays, flat(std::span(stored)));
  const std::int32_t fill = -32767;
  file.set_attribute("/sst", "_FillValue", Dtype::i32, &fill);
  file.set_attribute("/sst", "scale_factor", std::vector<double>{0.01});
  file.set_attribute("/sst", "add_offset", std::vector<double>{270});
  file.set_attribute("/sst", "units", std::string("K"));
}

class Sea : public testing::Test {
 protected:
  Sea() { write_sea(scratch_.path() + "/images.h5"); }

  [[nodiscard]] Config config(Overrides more = {}) const {
    Overrides all{"model.name=mlp",       "loss.name=mse",  "data.downsample=2", "data.target=sst",
                  "data.split=/",         "eval.split=/",   "data.mean=[280]",   "data.deviation=[4]",
                  "data.missing=mask",    "batch.global=4", "train.steps=40",    "batch.microbatch=2",
                  "optimizer.name=adamw", "rate.peak=0.01"};
    all.insert(all.end(), more.begin(), more.end());
    return tiny_config(scratch_.path(), "images", all);
  }
  [[nodiscard]] Outcome train(int ranks, const std::string& name, const Overrides& more = {}) const {
    return run_tiny(config(more), ranks, {.run_directory = scratch_.path() + "/" + name});
  }

  ScratchDirectory scratch_;
};

TEST_F(Sea, trains_where_it_lies_and_reports_kelvin) {
  const Outcome one = train(1, "one"), two = train(2, "two");
  EXPECT_EQ(one.exit_code, 0);
  EXPECT_EQ(one.evaluation.values.front().first, "rmse");
  EXPECT_EQ(one.evaluation.units, "K");
  EXPECT_LT(one.evaluation.values.front().second, 2) << "untrained it is about 4";
  EXPECT_NEAR(two.evaluation.values.front().second, one.evaluation.values.front().second, 0.02);
  EXPECT_NE(text(one.evaluation).find(" K, loss"), std::string::npos) << text(one.evaluation);
}

TEST_F(Sea, predictions_are_kelvin_and_land_has_no_target) {
  ASSERT_EQ(train(1, "run").exit_code, 0);
  const auto world = comm::make_self_world();
  const std::string path = scratch_.path() + "/p.h5";
  const Evaluation evaluation = evaluate_file(config(), scratch_.path() + "/run", *world, path);
  const auto file = data::Hdf5File::open(path);
  std::vector<float> predicted(kNumbers), target(kNumbers);
  file.dataset("/prediction").read(flat(std::span(predicted)));
  file.dataset("/target").read(flat(std::span(target)));
  EXPECT_EQ(file.attribute("/prediction", "units"), "K");
  double squares = 0;
  int sea = 0;
  for (std::size_t i = 0; i < target.size(); ++i) {
    if (std::isnan(target[i])) continue;
    EXPECT_NEAR(target[i] * 100, std::round(target[i] * 100), 0.02) << "as stored";
    squares += std::pow(static_cast<double>(predicted[i]) - static_cast<double>(target[i]), 2);
    ++sea;
  }
  EXPECT_EQ(sea, kDays * (kCells - 9));
  EXPECT_NEAR(std::sqrt(squares / sea), evaluation.values.front().second, 1e-3);
}

TEST_F(Sea, other_files_are_normalised_as_the_training_data) {
  const std::string trained = scratch_.path() + "/images.h5", other = scratch_.path() + "/other.h5";
  write_sea(other);
  auto file = data::Hdf5File::edit(trained);
  file.set_attribute("/", "mean", std::vector<double>{280});
  file.set_attribute("/", "deviation", std::vector<double>{4});
  file.close();
  const Overrides stated{"data.mean=[]", "data.deviation=[]"};
  ASSERT_EQ(train(1, "run", stated).exit_code, 0);
  const std::string run = scratch_.path() + "/run";
  const data::SampleSchema known(*open_dataset(config(stated)), config(stated).section("data"));
  const auto world = comm::make_self_world();
  const auto error = [&](const std::string& path) {
    const Config asked = config({stated[0], stated[1], "data.files=[" + path + "]"});
    return evaluate_file(asked, run, *world, "", &known).values.front().second;
  };
  EXPECT_LT(error(trained), 2);
  EXPECT_EQ(error(other), error(trained));
}

TEST_F(Sea, is_refused_until_the_user_says_what_land_is) {
  expect_error(Fault::data, {"9 of 64", "missing"},
               [&] { static_cast<void>(train(1, "run", {"data.missing=refuse"})); });
}

}  // namespace
}  // namespace lockstep::trainer::climate_test
