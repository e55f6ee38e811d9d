// What a file stores is what training sees: ink, deep samples, palettes and transparency become plain
// colours, gamma curves stay out, and damage that leaves an image whole is no error.
#include <gtest/gtest.h>

#include "data/codec/codec.h"
#include "data/codec/exif.h"
#include "tests/data/data_files.h"
#include "tests/data/import/image_files.h"

namespace lockstep::data::image_codec_test {
namespace {

struct Decoded final : RowReceiver {
  std::int64_t height = 0, width = 0;
  Bytes pixels;
  ImageTraits traits;
  void begin(std::int64_t rows, std::int64_t columns) override {
    height = rows;
    width = columns;
  }
  void row(const std::uint8_t* from) override { pixels.insert(pixels.end(), from, from + 3 * width); }
};

Decoded decode(const std::string& file, std::uint8_t background = 0) {
  Decoded decoded;
  decoded.traits = decode_rows(std::as_bytes(std::span(file)), "x", background, decoded);
  return decoded;
}

Error refusal(const std::string& file) {
  return error_of([&] { (void)decode(file); });
}

void expect_near(const Decoded& decoded, const Bytes& color) {
  ASSERT_FALSE(decoded.pixels.empty());
  for (std::size_t i = 0; i < decoded.pixels.size(); ++i)
    ASSERT_NEAR(decoded.pixels[i], color[i % 3], 3) << i;
}

TEST(ImageCodec, ink_becomes_light_whichever_way_it_is_stored) {
  // Half of magenta, a fifth of black: red 204, green 102, blue 204.
  const Bytes ink{0, 128, 0, 51};
  const Bytes inverted{255, 127, 255, 204};
  const JpegKind plain{.pixels = JCS_CMYK, .stored = JCS_CMYK};
  const JpegKind adobe{.pixels = JCS_CMYK, .stored = JCS_CMYK, .adobe_marker = true};
  const JpegKind adobe_ycck{.pixels = JCS_CMYK, .stored = JCS_YCCK, .adobe_marker = true};
  for (const auto& decoded : {decode(jpeg_file(16, 16, flat_pixels(256, ink), plain)),
                              decode(jpeg_file(16, 16, flat_pixels(256, inverted), adobe)),
                              decode(jpeg_file(16, 16, flat_pixels(256, inverted), adobe_ycck))}) {
    expect_near(decoded, {204, 102, 204});
    EXPECT_TRUE(decoded.traits.cmyk);
  }
}

TEST(ImageCodec, stray_bytes_are_a_warning_and_change_no_pixel) {
  const std::string whole = jpeg_file(24, 24, flat_pixels(576, {10, 200, 90}));
  std::string stray = whole;
  stray.insert(stray.size() - 2, "\x12\x34\x56\x78");
  std::string without_end = whole.substr(0, whole.size() - 2);
  for (const std::string& file : {stray, without_end}) {
    const auto decoded = decode(file);
    EXPECT_EQ(decoded.pixels, decode(whole).pixels);
    EXPECT_FALSE(decoded.traits.warning.empty());
  }
  EXPECT_TRUE(decode(whole).traits.warning.empty());
}

TEST(ImageCodec, missing_pixels_are_an_error) {
  Bytes noise;
  for (int i = 0; i < 64 * 64 * 3; ++i) noise.push_back(static_cast<std::uint8_t>(i * 7919 % 251));
  for (const bool progressive : {false, true}) {
    const std::string whole = jpeg_file(64, 64, noise, {.progressive = progressive});
    EXPECT_TRUE(mentions(refusal(whole.substr(0, whole.size() * 9 / 10)), "corrupt JPEG"));
    const std::string ended = whole.substr(0, whole.size() / 3) + "\xff\xd9";
    if (progressive) {
      EXPECT_FALSE(decode(ended).traits.warning.empty());  // all of it is there, only less sharp
    } else {
      EXPECT_TRUE(mentions(refusal(ended), "corrupt JPEG"));
    }
  }
  const std::string png = png_file(64, 64, noise);
  EXPECT_TRUE(mentions(refusal(png.substr(0, png.size() * 9 / 10)), "unexpected end of file"));
  EXPECT_EQ(decode(png.substr(0, png.size() - 12)).pixels, noise);  // only the end chunk is missing
}

/// Stops a decoder that invents rows for which the file has no data.
class FewRows final : public RowReceiver {
 public:
  void begin(std::int64_t /*height*/, std::int64_t /*width*/) override {}
  void row(const std::uint8_t* /*pixels*/) override {
    if (++rows_ > 64) throw Error(Fault::internal, "too many rows");
  }

 private:
  int rows_ = 0;
};

Error early_refusal(const std::string& file) {
  FewRows rows;
  return error_of([&] { (void)decode_rows(std::as_bytes(std::span(file)), "x", 0, rows); });
}

TEST(ImageCodec, sizes_beyond_what_the_file_can_hold_are_refused_at_once) {
  for (const bool progressive : {false, true}) {
    std::string jpeg = jpeg_file(8, 8, flat_pixels(64, {1, 2, 3}), {.progressive = progressive});
    const std::size_t frame = jpeg.find(progressive ? "\xff\xc2" : "\xff\xc0");
    jpeg.replace(frame + 5, 4, "\xff\xdc\xff\xdc");
    EXPECT_TRUE(mentions(early_refusal(jpeg), "corrupt JPEG"));
  }
  for (const bool interlaced : {false, true}) {
    std::string png = png_file(8, 8, flat_pixels(64, {1, 2, 3}), {.interlaced = interlaced});
    png.replace(16, 8, std::string("\0\0\x90\0\0\0\x90\0", 8));
    EXPECT_TRUE(mentions(early_refusal(png), "corrupt PNG"));
  }
  EXPECT_NO_THROW(expect_room("x", 1, 1, kMostImageBytes));
  EXPECT_TRUE(mentions(error_of([] { expect_room("x", 7, 9, kMostImageBytes + 1); }), "9 x 7"));
}

TEST(ImageCodec, scans_without_end_are_refused) {
  std::string jpeg = jpeg_file(8, 8, flat_pixels(64, {1, 2, 3}), {.progressive = true});
  const std::size_t scan = jpeg.rfind("\xff\xda");
  const std::string last = jpeg.substr(scan, jpeg.size() - 2 - scan);
  for (int i = 0; i < 600; ++i) jpeg.insert(scan, last);
  EXPECT_TRUE(mentions(refusal(jpeg), "more than 500 scans"));
}

TEST(ImageCodec, gamma_leaves_samples_as_they_are) {
  const Bytes pixels{0, 64, 128, 32, 200, 255};
  for (const double gamma : {0.0, 1.0, 0.45455})
    EXPECT_EQ(decode(png_file(1, 2, pixels, {.gamma = gamma})).pixels, pixels);
}

TEST(ImageCodec, sixteen_bits_are_scaled_to_eight) {
  const Bytes samples{0x00, 0x00, 0x80, 0x80, 0xff, 0xff, 0x01, 0x01, 0x7f, 0x00, 0x40, 0x40};
  const auto rgb = decode(png_file(1, 2, samples, {.bits = 16}));
  EXPECT_EQ(rgb.pixels, (Bytes{0, 128, 255, 1, 127, 64}));
  EXPECT_EQ(rgb.traits.dtype, Dtype::u16);
  const auto grey =
      decode(png_file(1, 2, {0x80, 0x80, 0xff, 0xff}, {.color = PNG_COLOR_TYPE_GRAY, .bits = 16}));
  EXPECT_EQ(grey.pixels, (Bytes{128, 128, 128, 255, 255, 255}));
}

TEST(ImageCodec, palettes_and_bits_become_colours) {
  const auto palette = decode(
      png_file(1, 2, {1, 0}, {.color = PNG_COLOR_TYPE_PALETTE, .palette = {{9, 8, 7}, {200, 100, 50}}}));
  EXPECT_EQ(palette.pixels, (Bytes{200, 100, 50, 9, 8, 7}));
  EXPECT_TRUE(palette.traits.palette);
  const auto bits = decode(png_file(1, 4, {0b01010000}, {.color = PNG_COLOR_TYPE_GRAY, .bits = 1}));
  EXPECT_EQ(bits.pixels, (Bytes{0, 0, 0, 255, 255, 255, 0, 0, 0, 255, 255, 255}));
  EXPECT_TRUE(bits.traits.grey);
}

TEST(ImageCodec, background_shines_through_by_as_much_as_pixels_are_transparent) {
  const std::string half =
      png_file(1, 2, {200, 100, 50, 255, 200, 100, 50, 51}, {.color = PNG_COLOR_TYPE_RGBA});
  EXPECT_EQ(decode(half).pixels, (Bytes{200, 100, 50, 40, 20, 10}));
  EXPECT_EQ(decode(half, 255).pixels, (Bytes{200, 100, 50, 244, 224, 214}));
  EXPECT_TRUE(decode(half).traits.transparent);
  EXPECT_FALSE(decode(png_file(1, 1, {1, 2, 3, 255}, {.color = PNG_COLOR_TYPE_RGBA})).traits.transparent);
  const auto palette = decode(
      png_file(1, 1, {0}, {.color = PNG_COLOR_TYPE_PALETTE, .palette = {{9, 8, 7}}, .palette_alpha = {0}}),
      255);
  EXPECT_EQ(palette.pixels, (Bytes{255, 255, 255}));
}

TEST(ImageCodec, interlaced_images_equal_plain_ones) {
  Bytes pixels;
  for (int i = 0; i < 13 * 11 * 3; ++i) pixels.push_back(static_cast<std::uint8_t>(i * 37));
  EXPECT_EQ(decode(png_file(13, 11, pixels, {.interlaced = true})).pixels, pixels);
}

TEST(ImageCodec, orientation_is_read_in_either_byte_order_and_damage_means_none) {
  const Bytes black(192, 0);
  for (const char orientation : {'\1', '\3', '\6', '\10'}) {
    EXPECT_EQ(decode(jpeg_file(8, 8, black, {.exif = exif_with(orientation)})).traits.orientation,
              orientation);
    EXPECT_EQ(decode(jpeg_file(8, 8, black, {.exif = exif_with(orientation, false)})).traits.orientation,
              orientation);
    EXPECT_EQ(decode(png_file(8, 8, black, {.exif = exif_with(orientation)})).traits.orientation,
              orientation);
  }
  const std::string whole = exif_with(6);
  for (std::size_t length = 0; length < 19; ++length)
    EXPECT_EQ(exif_orientation(std::as_bytes(std::span(whole).first(length))), 1) << length;
  EXPECT_EQ(decode(jpeg_file(8, 8, black, {.exif = exif_with(77)})).traits.orientation, 1);
}

TEST(ImageCodec, other_formats_are_named) {
  for (const auto& [format, start] : {std::pair("GIF", "GIF89a"), {"AVIF", "1234ftypavif"}}) {
    EXPECT_TRUE(mentions(refusal(start), format));
    EXPECT_NE(refusal(start).hint().find("convert"), std::string::npos);
  }
  EXPECT_TRUE(mentions(refusal(std::string("II*\0", 4)), "TIFF"));
  EXPECT_TRUE(mentions(refusal("<!DOCTYPE html>"), "web page"));
  EXPECT_TRUE(mentions(refusal("PK\3\4 and its members"), "ZIP archive"));
}

}  // namespace
}  // namespace lockstep::data::image_codec_test
