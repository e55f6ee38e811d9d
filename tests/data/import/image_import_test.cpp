// The importer as a whole: squares of any image, what is said of odd ones, and broken ones all at once.
#include <algorithm>
#include <cmath>

#include <gtest/gtest.h>

#include "data/image/square_image.h"
#include "tests/data/import/image_files.h"
#include "tests/data/imports.h"

namespace lockstep::data::image_import_test {
namespace {

class ImageImport : public testing::Test {
 protected:
  void put(const std::string& name, const std::string& bytes) {
    const std::filesystem::path path = folder_.file("in/" + name);
    std::filesystem::create_directories(path.parent_path());
    write_file(path.string(), bytes);
  }
  [[nodiscard]] Given given(const Given& more = {}) const {
    return with({{"input", folder_.file("in")}, {"output", folder_.file("o.h5")}, {"size", "8"}}, more);
  }
  [[nodiscard]] std::vector<std::uint8_t> images(const std::string& split = "train") const {
    return stored<std::uint8_t>(*open_hdf5({folder_.file("o.h5")}, split), "image");
  }
  static std::string flat_png(std::uint8_t level) {
    return png_file(4, 4, flat_pixels(16, {level, level, 9}));
  }
  static bool notes(const Written& written, const std::string& part) {
    return std::ranges::any_of(written.notes,
                               [&](const auto& note) { return note.find(part) != std::string::npos; });
  }
  TemporaryFolder folder_;
};

Bytes noise_pixels(int count) {
  Bytes pixels;
  for (int i = 0; i < 3 * count; ++i) pixels.push_back(static_cast<std::uint8_t>(i * 7919 % 251));
  return pixels;
}

TEST(SquareImage, rows_one_by_one_make_the_bits_of_whole_planes) {
  for (const auto& [height, width] : {std::pair(1, 1), {5, 40}, {40, 5}, {37, 23}, {200, 150}}) {
    const Bytes pixels = noise_pixels(height * width);
    SquareImage square({.size = 16}, false);
    square.begin(height, width);
    for (int row = 0; row < height; ++row)
      square.row(pixels.data() + static_cast<std::ptrdiff_t>(3) * row * width);
    std::vector<std::byte> stored(768);
    square.store(1, stored.data());
    const double side = std::min(height, width);
    const Resampler whole({height, width}, {(height - side) / 2, (width - side) / 2, side, side}, {16, 16});
    std::vector<float> plane(static_cast<std::size_t>(height * width)), small(256);
    for (std::size_t channel = 0; channel < 3; ++channel) {
      for (std::size_t i = 0; i < plane.size(); ++i) plane[i] = pixels[3 * i + channel];
      whole.apply(plane.data(), small.data());
      for (std::size_t i = 0; i < 256; ++i)
        ASSERT_EQ(std::to_integer<long>(stored[256 * channel + i]),
                  std::lround(std::clamp(small[i], 0.0F, 255.0F)));
    }
  }
}

TEST_F(ImageImport, turned_images_are_stored_upright) {
  // What a camera stores when it is held as EXIF says: upright(row, column) lies at the place that each rule
  // names.
  const int height = 8, width = 12;
  const Bytes upright = noise_pixels(height * width);
  const auto store = [&](int orientation) {
    const bool tall = orientation >= 5;
    Bytes pixels(upright.size());
    for (int row = 0; row < height; ++row) {
      for (int col = 0; col < width; ++col) {
        const int up = height - 1 - row, left = width - 1 - col;
        const std::pair<int, int> places[]{{row, col}, {row, left}, {up, left}, {up, col},
                                           {col, row}, {left, row}, {left, up}, {col, up}};
        const auto [to_row, to_col] = places[orientation - 1];
        const int to = to_row * (tall ? height : width) + to_col;
        std::copy_n(upright.begin() + static_cast<std::ptrdiff_t>(3) * (row * width + col), 3,
                    pixels.begin() + static_cast<std::ptrdiff_t>(3) * to);
      }
    }
    return png_file(tall ? width : height, tall ? height : width, pixels,
                    {.exif = exif_with(static_cast<char>(orientation))});
  };
  for (int orientation = 1; orientation <= 8; ++orientation)
    put("a/" + std::to_string(orientation) + ".png", store(orientation));
  const auto written = run("images", given({{"test_fraction", "0"}}));
  EXPECT_TRUE(notes(written, "7 of 8 images were rotated or flipped"));
  const auto pixels = images();
  for (std::size_t i = 0; i < pixels.size(); ++i) ASSERT_NEAR(pixels[i], pixels[i % 192], 1) << i;
}

TEST_F(ImageImport, broken_images_are_named_all_at_once_or_left_out) {
  put("a/1.png", flat_png(10));
  put("a/2.png", flat_png(20).substr(0, 40));
  put("b/3.jpg", "GIF89a of some length");
  put("b/4.jpg", "\xff\xd8\xff\xe0 and no more");
  put("b/5.png", flat_png(50));
  put("b/666.jpg", "");
  const auto error = refused("images", given({{"test_fraction", "0"}}));
  EXPECT_EQ(error.fault(), Fault::data);
  for (const char* part : {"3 of 5 images", "1 GIF", "2 corrupt", "a/2.png", "b/3.jpg", "b/4.jpg"})
    EXPECT_TRUE(mentions(error, part)) << error.what();
  EXPECT_NE(error.hint().find("--skip-broken"), std::string::npos);
  const auto written = run("images", given({{"test_fraction", "0"}, {"skip_broken", "true"}}));
  EXPECT_EQ(written.splits, (Splits{{"train", 2}}));
  EXPECT_TRUE(notes(written, "b/4.jpg") && notes(written, "666.jpg"));
  const auto pixels = images();
  EXPECT_EQ(pixels.front(), 10);
  EXPECT_EQ(pixels[192], 50);
}

TEST_F(ImageImport, many_broken_images_are_counted) {
  for (int i = 0; i < 130; ++i) put("a/" + std::to_string(100 + i) + ".avif", "1234ftypavif");
  put("a/1.png", flat_png(1));
  const auto error = refused("images", given());
  EXPECT_TRUE(mentions(error, "130 of 131 images") && mentions(error, "130 AVIF") &&
              mentions(error, "and 110 more"));
}

TEST_F(ImageImport, empty_files_alone_are_no_reason_to_stop) {
  put("Cat/0.jpg", jpeg_file(8, 8, flat_pixels(64, {200, 0, 0})));
  put("Cat/666.jpg", "");
  put("Dog/0.jpg", jpeg_file(8, 8, flat_pixels(64, {0, 200, 0})));
  put("Dog/Thumbs.db", "x");
  const auto written = run("images", given({{"test_fraction", "0"}}));
  EXPECT_EQ(written.splits, (Splits{{"train", 2}}));
  EXPECT_TRUE(notes(written, "Cat/666.jpg") && notes(written, "Thumbs.db"));
}

TEST_F(ImageImport, one_channel_holds_the_brightness) {
  put("a/1.png", png_file(4, 4, Bytes(16, 77), {.color = PNG_COLOR_TYPE_GRAY}));
  put("a/2.png", png_file(4, 4, flat_pixels(16, {255, 0, 0})));
  EXPECT_TRUE(notes(run("images", given({{"test_fraction", "0"}})), "1 of 2 images are grey"));
  EXPECT_EQ(images().size(), 2U * 192);
  EXPECT_FALSE(notes(run("images", given({{"test_fraction", "0"}, {"channels", "1"}})), "grey"));
  const auto pixels = images();
  ASSERT_EQ(pixels.size(), 2U * 64);
  EXPECT_EQ(pixels.front(), 77);
  EXPECT_EQ(pixels.back(), 76);  // 0.299 * 255
}

TEST_F(ImageImport, drawn_split_holds_every_class_in_proportion) {
  for (int i = 0; i < 40; ++i)
    put("many/" + std::to_string(i) + ".png", flat_png(static_cast<std::uint8_t>(i)));
  for (int i = 0; i < 10; ++i)
    put("few/" + std::to_string(i) + ".png", flat_png(static_cast<std::uint8_t>(i)));
  for (const char* seed : {"1", "2", "3"}) {
    (void)run("images", given({{"test_fraction", "0.2"}, {"seed", seed}}));
    const auto labels = stored<std::int32_t>(*open_hdf5({folder_.file("o.h5")}, "test"), "label");
    EXPECT_EQ(labels, (std::vector<std::int32_t>{0, 0, 1, 1, 1, 1, 1, 1, 1, 1}));
  }
}

}  // namespace
}  // namespace lockstep::data::image_import_test
