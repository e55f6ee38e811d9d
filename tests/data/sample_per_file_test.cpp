// data.sample_axes: 0. Files are opened on demand, and converted like those that were opened at start-up.
#include <filesystem>
#include <fstream>

#include <gtest/gtest.h>

#include "tests/data/sample_files.h"

namespace lockstep::data::sample_per_file_test {
namespace {

constexpr int kFiles = 131;
constexpr int kUnseen = 101;  ///< a file that start-up does not open
const Given kOnePerFile{{"sample_axes", "0"}, {"layout", "channels_last"}, {"classes", "2"}};

class SamplePerFile : public SampleFiles {
 protected:
  static std::string name(int number) { return "s" + std::to_string(1000 + number) + ".h5"; }
  /// x [1, width, 2] counts up from the file's number; the mask is black and white.
  void write(int number, hsize_t width = 3, hid_t mask_type = H5T_STD_U8LE, const Prepare& layout = {}) {
    std::vector<double> x, mask;
    for (hsize_t i = 0; i < 2 * width; ++i) x.push_back(number + static_cast<double>(i));
    for (hsize_t i = 0; i < width; ++i) mask.push_back(i == static_cast<hsize_t>(number % 3) ? 255 : 0);
    const RawFile& file = fresh(name(number));
    file.put_numbers("x", H5T_IEEE_F32LE, {1, width, 2}, x, layout);
    file.put_numbers("mask", mask_type, {1, width}, mask);
  }
  std::unique_ptr<Dataset> write_and_open(int files) {
    for (int i = 0; i < files; ++i) write(i);
    return open_all({"s*.h5"}, kOnePerFile);
  }
  static std::ptrdiff_t descriptors() {
    return std::distance(std::filesystem::directory_iterator("/proc/self/fd"), {});
  }
};

TEST_F(SamplePerFile, every_file_is_one_converted_sample) {
  for (const int files : {1, 2, kFiles}) {
    const std::ptrdiff_t before = descriptors();
    const auto set = write_and_open(files);
    ASSERT_EQ(set->size(), files);
    const Fed fed = feed(*set);
    EXPECT_EQ(fed.spec.input, (Shape{2, 1, 3}));
    std::vector<float> images;
    std::vector<std::int32_t> labels;
    for (int i = 0; i < files; ++i) {
      for (const int offset : {0, 2, 4, 1, 3, 5}) images.push_back(static_cast<float>(i + offset));
      for (const int pixel : {0, 1, 2}) labels.push_back(pixel == i % 3 ? 1 : 0);
    }
    EXPECT_EQ(fed.images, images);
    EXPECT_EQ(fed.labels, labels);
    EXPECT_LT(descriptors(), before + 8);
  }
}

TEST_F(SamplePerFile, a_later_file_may_have_other_storage_and_label_types) {
  const auto set = write_and_open(kFiles);
  const Fed before = feed(*set);
  write(kUnseen, 3, H5T_IEEE_F64BE,
        chunks({1, 2, 1}, [](hid_t properties) { H5Pset_deflate(properties, 1); }));
  raw_.reset();
  EXPECT_EQ(feed(*set).images, before.images);
  EXPECT_EQ(feed(*set).labels, before.labels);
}

TEST_F(SamplePerFile, a_bad_file_is_named_when_it_is_read_and_not_opened_before) {
  (void)write_and_open(kFiles);
  write(kUnseen, 5);
  const auto set = open_all({"s*.h5"}, kOnePerFile);
  const Error shape = error_of([&] { (void)feed(*set); });
  EXPECT_EQ(shape.fault(), Fault::data);
  EXPECT_TRUE(mentions(shape, name(kUnseen)) && mentions(shape, "[2, 1, 5]") && mentions(shape, "[2, 1, 3]"))
      << shape.what();
  std::ofstream(folder_.file(name(kUnseen))) << "not HDF5";
  EXPECT_TRUE(mentions(error_of([&] { (void)feed(*open_all({"s*.h5"}, kOnePerFile)); }), name(kUnseen)));
  write(kFiles - 1, 5);
  EXPECT_TRUE(mentions(error_of([&] { (void)open_all({"s*.h5"}, kOnePerFile); }), name(kFiles - 1)));
}

TEST_F(SamplePerFile, scalar_labels_volumes_and_estimated_statistics) {
  for (int i = 0; i < 2; ++i) {
    const RawFile& file = fresh(name(i));
    file.put_numbers("x", H5T_IEEE_F32LE, {1, 1, 1, 2}, {2.0 * i, 100.0 + 10 * i});
    file.put_numbers("label", H5T_STD_I64LE, {}, {1.0 - i});
  }
  const auto set = open_all(
      {"s*.h5"}, {{"sample_axes", "0"}, {"layout", "channels_last"}, {"estimate_statistics", "true"}});
  const Fed fed = feed(*set);
  EXPECT_EQ(fed.spec.input, (Shape{2, 1, 1, 1}));
  EXPECT_EQ(fed.labels, (std::vector{1, 0}));
  EXPECT_EQ(set->classes(), 2);
  EXPECT_EQ(set->fact("mean"), "1, 105");
  for (std::size_t i = 0; i < 4; ++i) EXPECT_NEAR(fed.images[i], i < 2 ? -1 : 1, 1e-5);
}

}  // namespace
}  // namespace lockstep::data::sample_per_file_test
