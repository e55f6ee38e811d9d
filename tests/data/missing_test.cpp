// Elements without a value: refused with a cure, masked, or replaced by the mean; left out of statistics and
// of the averages that super-resolution is fed with.
#include "data/elements.h"

#include <cmath>
#include <limits>

#include "data/schema/statistics.h"
#include "imports.h"

namespace lockstep::data::missing_test {
namespace {

constexpr float kGap = std::numeric_limits<float>::quiet_NaN();

class MissingElements : public testing::Test {
 protected:
  MissingElements() {
    auto file = Hdf5File::create(folder_.file("a.h5"));
    file.make_group("/train");
    // Two fields of 4 x 4 with mean 10 and deviation 2. The second lacks a square of 2 x 2 and one more
    // element.
    std::vector<float> fields(32, 12.0F);
    for (const std::size_t i : {16U, 17U, 20U, 21U, 31U}) fields[i] = kGap;
    fields[30] = 8;
    put(file, "/train/field", Shape{2, 1, 4, 4}, fields);
    put(file, "/train/target", Shape{2, 1, 4, 4}, fields);
    const float mark = kGap;
    file.set_attribute("/train/field", "_FillValue", Dtype::f32, &mark);
    file.set_attribute("/train/field", "units", std::string("K"));
    file.set_attribute("/", "mean", std::vector<double>{10});
    file.set_attribute("/", "deviation", std::vector<double>{2});
  }

  struct Fed {
    std::vector<float> input, target;
  };
  [[nodiscard]] Fed fed(const Given& given, std::int64_t sample = 1) const {
    const auto set = open_hdf5({folder_.file("a.h5")}, "train");
    const auto assembler = make_assembler(*set, loader_options(given), {.train = false});
    Fed fed;
    fed.input.resize(static_cast<std::size_t>(assembler->spec().input.count()));
    fed.target.resize(static_cast<std::size_t>(assembler->spec().target.count()));
    Scratch scratch;
    Pick pick;
    pick.samples = {sample};
    pick.rows = 1;
    assembler->assemble(pick, reinterpret_cast<std::byte*>(fed.input.data()),
                        reinterpret_cast<std::byte*>(fed.target.data()), scratch);
    return fed;
  }

  TemporaryFolder folder_;
};

const Given kSuperResolution{{"target", "field"}, {"downsample", "2"}};

TEST_F(MissingElements, are_refused_naming_file_sample_count_and_setting) {
  const auto error = error_of([&] { (void)fed(kSuperResolution); });
  EXPECT_EQ(error.fault(), Fault::data);
  EXPECT_TRUE(mentions(error, "a.h5', sample 1") && mentions(error, "5 of 16")) << error.what();
  EXPECT_NE(error.hint().find("missing"), std::string::npos) << error.hint();
  EXPECT_EQ(fed(kSuperResolution, 0).target, std::vector<float>(16, 1.0F));
}

TEST_F(MissingElements, masked_targets_stay_marked_and_averages_leave_them_out) {
  const Fed got = fed(with(kSuperResolution, {{"missing", "mask"}}));
  for (const std::size_t i : {0U, 1U, 4U, 5U, 15U}) EXPECT_TRUE(std::isnan(got.target[i])) << i;
  EXPECT_EQ(got.target[14], -1.0F);
  EXPECT_EQ(got.input[0], 0.0F) << "a square without any value is the mean";
  EXPECT_EQ(got.input[1], 1.0F);
  EXPECT_FLOAT_EQ(got.input[3], 1.0F / 3) << "the mean of 1, 1 and -1";
}

TEST_F(MissingElements, bilinear_input_has_no_gaps) {
  for (const float value : fed(with(kSuperResolution, {{"missing", "mask"}, {"upsample", "bilinear"}})).input)
    EXPECT_TRUE(std::isfinite(value));
}

TEST_F(MissingElements, mean_takes_their_place) {
  const Fed got = fed(with(kSuperResolution, {{"missing", "mean"}}));
  for (const std::size_t i : {0U, 1U, 4U, 5U, 15U}) EXPECT_EQ(got.target[i], 0.0F) << i;
}

TEST_F(MissingElements, pairs_feed_the_mean_and_mask_the_target) {
  const Fed got = fed({{"missing", "mask"}});
  EXPECT_EQ(got.input[0], 0.0F);
  EXPECT_EQ(got.input[2], 1.0F);
  EXPECT_TRUE(std::isnan(got.target[0]));
  EXPECT_EQ(got.target[2], 12.0F);
  EXPECT_TRUE(mentions(error_of([&] { (void)fed({{"missing", "mean"}}); }), "there is no target mean"));
}

TEST_F(MissingElements, without_a_known_mean_are_not_made_up) {
  const auto error = error_of([&] { (void)fed({{"missing", "mask"}, {"normalise", "false"}}); });
  EXPECT_EQ(error.fault(), Fault::config);
  EXPECT_TRUE(mentions(error, "there is no mean")) << error.what();
}

TEST(MissingInputs, that_no_attribute_declares_are_refused_where_no_gradient_tells) {
  const TemporaryFolder folder;
  {
    auto file = Hdf5File::create(folder.file("a.h5"));
    file.make_group("/train");
    put(file, "/train/image", Shape{1, 3}, std::vector<float>{1, kGap, 3});
    put(file, "/train/label", Shape{1}, std::vector<std::int32_t>{0});
  }
  const auto set = open_hdf5({folder.file("a.h5")}, "train");
  const auto feed = [&](bool refuse_nan) {
    const auto assembler =
        make_assembler(*set, loader_options({{"classes", "2"}}), {.train = false, .refuse_nan = refuse_nan});
    std::vector<float> input(3);
    std::int32_t label = 0;
    Scratch scratch;
    Pick pick;
    pick.samples = {0};
    assembler->assemble(pick, reinterpret_cast<std::byte*>(input.data()),
                        reinterpret_cast<std::byte*>(&label), scratch);
    return input;
  };
  EXPECT_TRUE(mentions(error_of([&] { (void)feed(true); }), "1 of 3 elements of the input are missing"));
  EXPECT_TRUE(std::isnan(feed(false)[1])) << "a training goes on behind its evaluation";
}

TEST(MissingLabels, are_ignored_labels) {
  const TemporaryFolder folder;
  {
    auto file = Hdf5File::create(folder.file("a.h5"));
    file.make_group("/train");
    put(file, "/train/image", Shape{1, 1, 1, 3}, std::vector<float>{1, 2, 3});
    put(file, "/train/mask", Shape{1, 1, 3}, std::vector<std::int32_t>{0, 1, -1});
    const std::int32_t fill = -1;
    file.set_attribute("/train/mask", "_FillValue", Dtype::i32, &fill);
  }
  const auto set = open_hdf5({folder.file("a.h5")}, "train");
  const auto assembler = make_assembler(*set, loader_options({{"classes", "2"}}), {.train = false});
  std::vector<float> input(3);
  std::vector<std::int32_t> labels(3);
  Scratch scratch;
  Pick pick;
  pick.samples = {0};
  assembler->assemble(pick, reinterpret_cast<std::byte*>(input.data()),
                      reinterpret_cast<std::byte*>(labels.data()), scratch);
  EXPECT_EQ(labels, (std::vector<std::int32_t>{0, 1, -100}));
}

TEST(MissingStatistics, leave_them_out) {
  ChannelStatistics statistics({.name = "x", .shape = Shape{2, 1, 3}, .missing = true});
  const std::vector<float> values{kGap, 1, 3, kGap, kGap, kGap, 5, 7, kGap, 4, 4, 4};
  ASSERT_TRUE(statistics.add(bytes_of(values), 2));
  EXPECT_EQ(statistics.mean(), (std::vector<double>{4, 4}));
  EXPECT_DOUBLE_EQ(statistics.deviation()[0], std::sqrt(5.0));
  ChannelStatistics plain({.name = "x", .shape = Shape{2, 1, 3}});
  EXPECT_FALSE(plain.add(bytes_of(values), 2)) << "NaN that no attribute names is a fault";
}

TEST(MissingImport, keeps_them_counts_them_and_says_so) {
  const TemporaryFolder folder;
  {
    auto file = Hdf5File::create(folder.file("in.nc"));
    put(file, "/sst", Shape{2, 2, 2}, std::vector<float>{280, 282, 1e20F, 1e20F, 280, 282, 1e20F, 1e20F});
    const float fill = 1e20F;
    file.set_attribute("/sst", "_FillValue", Dtype::f32, &fill);
    file.set_attribute("/sst", "units", std::string("K"));
    file.set_attribute("/sst", "standard_name", std::string("sea_surface_temperature"));
  }
  const Written written =
      run("hdf5",
          {{"input", folder.file("in.nc")}, {"tensors", "[field=/sst]"}, {"output", folder.file("o.h5")}});
  ASSERT_FALSE(written.notes.empty());
  EXPECT_NE(written.notes.back().find("4 elements are missing (50 % of the total)"), std::string::npos)
      << written.notes.back();
  const auto set = open_hdf5({folder.file("o.h5")}, "train");
  EXPECT_EQ(std::stod(set->fact("mean")), 281);
  EXPECT_EQ(std::stod(set->fact("deviation")), 1);
  EXPECT_EQ(set->sample()[0].units, "K");
  EXPECT_EQ(set->sample()[0].standard_name, "sea_surface_temperature");
  EXPECT_TRUE(set->sample()[0].missing);
  const auto values = stored<float>(*set, "field");
  EXPECT_EQ(values[1], 282);
  EXPECT_TRUE(std::isnan(values[3]));
}

TEST(StackedVariables, become_channels_in_the_order_given) {
  const TemporaryFolder folder;
  {
    auto file = Hdf5File::create(folder.file("in.nc"));
    put(file, "/t2m", Shape{2, 1, 2}, std::vector<float>{1, 2, 3, 4});
    put(file, "/u10", Shape{2, 1, 2}, std::vector<float>{-1, -2, -3, -4});
    put(file, "/small", Shape{2, 1, 1}, std::vector<float>{-1, -2});
    file.set_attribute("/t2m", "units", std::string("K"));
    file.set_attribute("/u10", "units", std::string("m s-1"));
  }
  const Given given{{"input", folder.file("in.nc")}, {"output", folder.file("o.h5")}};
  (void)run("hdf5", with(given, {{"tensors", "[field=/u10+/t2m]"}}));
  const auto set = open_hdf5({folder.file("o.h5")}, "train");
  EXPECT_EQ(set->sample()[0].shape, (Shape{2, 1, 2}));
  EXPECT_EQ(set->sample()[0].units, "m s-1, K");
  EXPECT_EQ(stored<float>(*set, "field"), (std::vector<float>{-1, -2, 1, 2, -3, -4, 3, 4}));
  EXPECT_EQ(set->fact("mean"), "-2.5, 2.5");
  const Given unlike{
      {"input", folder.file("in.nc")}, {"output", folder.file("p.h5")}, {"tensors", "[f=/t2m+/small]"}};
  EXPECT_TRUE(mentions(refused("hdf5", unlike), "channel 1"));
}

}  // namespace
}  // namespace lockstep::data::missing_test
