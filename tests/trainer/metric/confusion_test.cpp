// Confusion matrices counted by hand, and pictures whose bytes are inflated again.
#include "trainer/metric/confusion.h"

#include <gtest/gtest.h>
#include <zlib.h>

#include <array>

#include "trainer/metric/png.h"

namespace lockstep::trainer::confusion_test {
namespace {

std::vector<double> counted(Confusion& confusion, const std::vector<float>& scores,
                            const std::vector<std::int32_t>& labels, const Shape& prediction,
                            const Shape& target, std::int64_t rows) {
  confusion.add({.prediction = scores,
                 .target = labels.data(),
                 .prediction_shape = prediction,
                 .target_shape = target,
                 .rows = rows});
  return confusion.counts();
}

TEST(Confusion, counts_the_likeliest_class_of_samples_that_count) {
  Confusion confusion({.classes = 3});
  const std::vector<float> scores{1, 2, 0, /**/ 5, 1, 5, /**/ 0, 0, 3, /**/ 9, 9, 9, /**/ 1, 0, 0};
  EXPECT_EQ(counted(confusion, scores, {1, 2, 0, -100, 0}, {5, 3}, {5}, 4),
            (std::vector<double>{0, 0, 1, /**/ 0, 1, 0, /**/ 1, 0, 0}))
      << "the last one is padding, the one before has no label";
}

TEST(Confusion, of_masks_counts_pixels) {
  Confusion confusion({.classes = 2, .target = {2, 2}});
  EXPECT_EQ(counted(confusion, {0, 1, 0, 1, /**/ 1, 0, 1, 0}, {1, 1, 0, 0}, {1, 2, 2, 2}, {1, 2, 2}, 1),
            (std::vector<double>{1, 1, 1, 1}));
}

TEST(Confusion, is_left_out_for_fields_tokens_and_too_many_classes) {
  EXPECT_TRUE(Confusion({.classes = 0}).counts().empty());
  EXPECT_TRUE(Confusion({.classes = 50, .tokens = true}).counts().empty());
  EXPECT_TRUE(Confusion({.classes = Confusion::kMostClasses + 1}).counts().empty());
}

TEST(Png, holds_its_rows_and_right_checksums) {
  const std::string file = png({.height = 2, .width = 1, .channels = 3, .pixels = {1, 2, 3, 4, 5, 6}});
  EXPECT_EQ(file.substr(0, 8), "\x89PNG\r\n\x1a\n");
  std::string packed;
  std::vector<std::string> names;
  const auto number = [&](std::size_t at) {
    std::uint32_t value = 0;
    for (std::size_t i = at; i < at + 4; ++i) value = value << 8 | static_cast<std::uint8_t>(file[i]);
    return value;
  };
  for (std::size_t at = 8; at < file.size();) {
    const std::size_t size = number(at);
    names.push_back(file.substr(at + 4, 4));
    if (names.back() == "IDAT") packed = file.substr(at + 8, size);
    EXPECT_EQ(number(at + 8 + size),
              crc32(0, reinterpret_cast<const Bytef*>(file.data()) + at + 4, static_cast<uInt>(size + 4)));
    at += size + 12;
  }
  EXPECT_EQ(names, (std::vector<std::string>{"IHDR", "IDAT", "IEND"}));
  std::array<std::uint8_t, 8> rows{};
  uLongf size = rows.size();
  ASSERT_EQ(uncompress(rows.data(), &size, reinterpret_cast<const Bytef*>(packed.data()), packed.size()),
            Z_OK);
  EXPECT_EQ(rows, (std::array<std::uint8_t, 8>{0, 1, 2, 3, 0, 4, 5, 6}));
}

}  // namespace
}  // namespace lockstep::trainer::confusion_test
