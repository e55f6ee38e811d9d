// Decoding of image files, row by row, so that memory does not grow with an image. Each format is one file
// here, and one that refuses it by name for builds without its library: CMake picks (data/CMakeLists.txt).
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/dtype.h"
#include "core/error.h"

namespace lockstep::data {

inline constexpr int kSixteenToEightBits = 257;  ///< 65535 / 255

/// Takes an image as 8-bit RGB, three bytes a pixel.
class RowReceiver {
 public:
  virtual ~RowReceiver() = default;
  /// Whether PNG palette indices and grey values of up to 8 bits are passed unchanged, as grey.
  [[nodiscard]] virtual bool wants_indices() const noexcept { return false; }
  /// Comes first. Neither side is 0.
  virtual void begin(std::int64_t height, std::int64_t width) = 0;
  /// The next row from the top; its bytes are lent for the call.
  virtual void row(const std::uint8_t* pixels) = 0;
  /// Called instead of row() by formats that support more than 8 bits, with the unscaled RGB values of an
  /// image of type `dtype`. By default they are converted to 8 bits and passed to row().
  virtual void typed_row(std::span<const float> pixels, Dtype dtype);
};

/// What a file held besides plain RGB. The rows are converted, but not turned.
struct ImageTraits {
  bool grey = false;
  bool cmyk = false;
  bool palette = false;
  Dtype dtype = Dtype::u8;             ///< u8, u16, or f32 for signed, 32-bit and floating-point samples
  bool more_frames = false;            ///< only the first page or frame was read
  bool extra_band = false;             ///< a fourth band that is not alpha was dropped
  bool transparent = false;            ///< some pixel is not opaque
  int orientation = 1;                 ///< EXIF's, 1 to 8: what must still be done to see it upright
  std::string warning;                 ///< the decoder's first about damage that left the image whole
  std::int64_t height = 0, width = 0;  ///< as stored; set by load_square()
};

/// What is decoded whole before its first row comes (progressive JPEG, interlaced PNG, WebP, BMP, a strip of
/// TIFF) takes at most this memory: about 180 million pixels, beyond the largest cameras.
inline constexpr std::int64_t kMostImageBytes = std::int64_t{1} << 30;
/// Throws Fault::data when `bytes` is more than that.
void expect_room(const std::string& path, std::int64_t height, std::int64_t width, std::int64_t bytes);

/// Thread-safe. Throw Fault::data naming `path` for damaged files, or when the build lacks the library.
/// `background` is the grey level that shines through transparent pixels.
[[nodiscard]] ImageTraits decode_jpeg(std::span<const std::byte> bytes, const std::string& path,
                                      RowReceiver& rows);
[[nodiscard]] ImageTraits decode_png(std::span<const std::byte> bytes, const std::string& path,
                                     std::uint8_t background, RowReceiver& rows);
[[nodiscard]] ImageTraits decode_tiff(std::span<const std::byte> bytes, const std::string& path,
                                      std::uint8_t background, RowReceiver& rows);
[[nodiscard]] ImageTraits decode_webp(std::span<const std::byte> bytes, const std::string& path,
                                      std::uint8_t background, RowReceiver& rows);
[[nodiscard]] ImageTraits decode_bmp(std::span<const std::byte> bytes, const std::string& path,
                                     std::uint8_t background, RowReceiver& rows);

/// Errors that the decoders share.
[[nodiscard]] Error damaged_image(const std::string& path, std::string_view format, std::string_view reason);
[[nodiscard]] Error missing_codec(const std::string& path, std::string_view format, std::string_view package);
inline constexpr const char* kConvertImageHint = "convert it to PNG (ImageMagick: mogrify -format png FILES)";
/// Composites a row of RGBA over `background`, leaving RGB in place. Returns whether any pixel was
/// transparent.
[[nodiscard]] bool flatten_rgba(std::uint8_t* row, std::int64_t width, std::uint8_t background);

/// "JPEG", "PNG", "WebP", ...: by the first bytes, of which 16 are enough. Empty for what is no image.
[[nodiscard]] std::string_view image_format(std::span<const std::byte> bytes);
/// Whether there is a decoder for a result of image_format().
[[nodiscard]] bool has_decoder(std::string_view format);
/// By the format. Throws Fault::data for formats without a decoder.
[[nodiscard]] ImageTraits decode_rows(std::span<const std::byte> bytes, const std::string& path,
                                      std::uint8_t background, RowReceiver& rows);

}  // namespace lockstep::data
