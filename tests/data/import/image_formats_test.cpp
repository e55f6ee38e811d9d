// TIFF, WebP and BMP decode to the same pixels as PNG, and images with more than 8 bits keep their values
// in both import and predict.
#include <tiffio.h>
#include <webp/encode.h>

#include "data/codec/codec.h"
#include "data/image/image_depth.h"
#include "data/inference/sample_schema.h"
#include "data/io/bytes_file.h"
#include "tests/data/damage.h"
#include "tests/data/import/image_files.h"
#include "tests/data/imports.h"
#include "tests/data/whole_image.h"

namespace lockstep::data::image_formats_test {
namespace {

class ImageFormats : public testing::Test {
 protected:
  static constexpr int kEdge = 16, kArea = kEdge * kEdge;

  template <class T>
  std::string tiff(std::vector<T> values, int photometric, bool tiled = false) {
    TIFF* const file = TIFFOpen(folder_.file("tiff").c_str(), tiled ? "wb" : "wl");
    const int samples = static_cast<int>(values.size()) / kArea, bytes = sizeof(T);
    for (const auto& [tag, value] :
         {std::pair(TIFFTAG_IMAGEWIDTH, kEdge),
          {TIFFTAG_IMAGELENGTH, kEdge},
          {TIFFTAG_BITSPERSAMPLE, 8 * bytes},
          {TIFFTAG_SAMPLESPERPIXEL, samples},
          {TIFFTAG_PHOTOMETRIC, photometric},
          {TIFFTAG_PLANARCONFIG, PLANARCONFIG_CONTIG},
          {TIFFTAG_COMPRESSION, COMPRESSION_LZW},
          {TIFFTAG_SAMPLEFORMAT, bytes == 4 ? SAMPLEFORMAT_IEEEFP : SAMPLEFORMAT_UINT}})
      TIFFSetField(file, tag, value);
    if (tiled) {
      for (const int tag : {TIFFTAG_TILEWIDTH, TIFFTAG_TILELENGTH}) TIFFSetField(file, tag, kEdge);
      TIFFWriteTile(file, values.data(), 0, 0, 0, 0);
    } else {
      TIFFSetField(file, TIFFTAG_ROWSPERSTRIP, 5);
      for (std::uint32_t y = 0; y < kEdge; ++y)
        TIFFWriteScanline(file, &values[values.size() / kEdge * y], y, 0);
    }
    TIFFClose(file);
    return read_text(folder_.file("tiff"));
  }

  static std::string bmp(int width, int height, int bits, int compression, const Bytes& palette,
                         const Bytes& pixels) {
    const std::vector<std::int32_t> header{
        0, 0, 54 + static_cast<int>(palette.size()), 40, width, height, 1 | bits << 16, compression, 0, 0, 0,
        0, 0};
    return "BM" + std::string(as_characters(std::as_bytes(std::span(header)))) +
           std::string(palette.begin(), palette.end()) + std::string(pixels.begin(), pixels.end());
  }

  static Bytes pixels_of(const std::string& file) {
    return decode_image(std::as_bytes(std::span(file)), "x").pixels;
  }

  auto imported(const std::string& image, const Given& more = {}) {
    std::filesystem::create_directories(folder_.file("in/a"));
    write_file(folder_.file("in/a/1"), image);
    (void)data::run("images", with({{"input", folder_.file("in")},
                                    {"size", "16"},
                                    {"channels", "1"},
                                    {"output", folder_.file("out.h5")}},
                                   more));
    return open_hdf5({folder_.file("out.h5")}, "train");
  }

  template <class T>
  void expect_values_kept(const std::string& image, const std::vector<T>& values) {
    const auto set = imported(image);
    ASSERT_EQ(set->sample()[0].dtype, dtype_of<T>);
    EXPECT_EQ(stored<T>(*set, "image"), values);
    std::vector<T> predicted(values.size());
    open_unlabelled_samples({folder_.file("in/a/1")}, SampleSchema(*set, loader_options()),
                            {.settings = loader_options()})
        ->read(0, reinterpret_cast<std::byte*>(predicted.data()));
    EXPECT_EQ(predicted, values);
    EXPECT_THROW(require_same_depth("other.h5", {"image", Dtype::u8, Shape{}}, true, *set), Error);
  }

  TemporaryFolder folder_;
};

TEST_F(ImageFormats, lossless_files_decode_exactly_and_damage_is_handled) {
  Bytes rgb, bgr, cmyk;
  for (int i = 0; i < 3 * kArea; ++i) {
    rgb.push_back(static_cast<std::uint8_t>(i * 37 % 251));
    cmyk.push_back(static_cast<std::uint8_t>(255 - rgb.back()));
    if (i % 3 != 2) continue;
    bgr.insert(bgr.end(), rgb.rbegin(), rgb.rbegin() + 3);
    cmyk.push_back(0);
  }
  std::uint8_t* encoded = nullptr;
  const std::size_t size = WebPEncodeLosslessRGB(rgb.data(), kEdge, kEdge, 3 * kEdge, &encoded);
  const std::string webp(encoded, encoded + size);
  WebPFree(encoded);
  for (const std::string& file :
       {tiff(rgb, PHOTOMETRIC_RGB), tiff(rgb, PHOTOMETRIC_RGB, true), tiff(cmyk, PHOTOMETRIC_SEPARATED), webp,
        bmp(kEdge, -kEdge, 24, 0, Bytes(8), bgr)}) {
    EXPECT_EQ(pixels_of(file), rgb);
    EXPECT_TRUE(mentions(error_of([&] { pixels_of(file.substr(0, file.size() / 2)); }), "corrupt"));
    expect_survives_damage(file, pixels_of);
  }
}

TEST_F(ImageFormats, run_length_encoded_bmp_equals_the_uncompressed_one) {
  const Bytes palette{1, 2, 3, 0, 4, 5, 6, 0};
  const Bytes expected = pixels_of(bmp(4, 2, 8, 0, palette, {1, 0, 1, 1, 0, 0, 1, 1}));
  for (const std::string& file :
       {bmp(4, 2, 8, 1, palette, {0, 3, 1, 0, 1, 0, 1, 1, 0, 0, 0, 2, 2, 0, 2, 1, 0, 1}),
        bmp(4, 2, 4, 2, palette, {3, 0x10, 1, 0x10, 0, 0, 0, 4, 0, 0x11, 0, 1})}) {
    EXPECT_EQ(pixels_of(file), expected);
    expect_survives_damage(file, pixels_of);
  }
}

TEST_F(ImageFormats, narrow_16_bit_range_is_kept_despite_an_offset_and_a_hot_pixel) {
  for (const int offset : {0, 32768}) {
    std::vector<std::uint16_t> values{65535};
    for (int i = 1; i < kArea; ++i) values.push_back(static_cast<std::uint16_t>(offset + 4 * i));
    Bytes bytes;
    for (const int value : values)
      for (const int shift : {8, 0}) bytes.push_back(static_cast<std::uint8_t>(value >> shift));
    expect_values_kept(png_file(kEdge, kEdge, bytes, {.color = PNG_COLOR_TYPE_GRAY, .bits = 16}), values);
    expect_values_kept(tiff(values, PHOTOMETRIC_MINISBLACK, true), values);
  }
}

TEST_F(ImageFormats, full_16_bit_range_is_scaled_to_8_bits) {
  std::vector<std::uint16_t> values;
  for (int i = 0; i < kArea; ++i) values.push_back(static_cast<std::uint16_t>(257 * i ^ 1));
  Bytes expected(kArea);
  std::iota(expected.begin(), expected.end(), 0);
  EXPECT_EQ(stored<std::uint8_t>(*imported(tiff(values, PHOTOMETRIC_MINISBLACK)), "image"), expected);
}

TEST_F(ImageFormats, floats_are_kept_and_what_cannot_be_stored_is_rejected) {
  std::vector<float> values(kArea);
  std::iota(values.begin(), values.end(), -100.25F);
  const std::string file = tiff(values, PHOTOMETRIC_MINISBLACK);
  expect_values_kept(file, values);
  EXPECT_TRUE(mentions(error_of([&] { imported(file, {{"dtype", "u8"}}); }), "floating-point"));
  values.resize(5 * values.size());
  EXPECT_TRUE(mentions(error_of([&] { imported(tiff(values, PHOTOMETRIC_MINISBLACK)); }), "5 bands"));
}

}  // namespace
}  // namespace lockstep::data::image_formats_test
