// PNG through libpng's full interface, whose errors leave by longjmp. Samples are taken as they are stored:
// no gamma curve, no colour profile. The simplified interface applies both.
#include <algorithm>
#include <array>
#include <cctype>
#include <csetjmp>
#include <cstring>

#include <png.h>

#include "core/error.h"
#include "data/codec/codec.h"
#include "data/codec/exif.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kMostDeflated = 1032;  ///< bytes that one byte of a file can stand for

struct PngDecompressor {
  png_structp codec = nullptr;
  png_infop info = nullptr;
  std::span<const std::byte> rest;  ///< not read yet
  std::array<char, 200> message{};
  bool all_rows = false;
  bool indices = false;  ///< rows have one byte per pixel: see RowReceiver::wants_indices()
  ImageTraits traits;
  std::uint8_t background = 0;
  std::int64_t height = 0, width = 0;
  std::vector<png_byte> pixels;  ///< RGBA: a row, or the whole of an interlaced image
  std::vector<float> line;       ///< RGB of a 16-bit row

  [[nodiscard]] std::int64_t stride() const { return (traits.dtype == Dtype::u16 ? 8 : 4) * width; }

  PngDecompressor() = default;
  PngDecompressor(const PngDecompressor&) = delete;
  PngDecompressor& operator=(const PngDecompressor&) = delete;
  ~PngDecompressor() { png_destroy_read_struct(&codec, &info, nullptr); }
};

[[noreturn]] void on_png_error(png_structp codec, png_const_charp why) {
  auto* decompressor = static_cast<PngDecompressor*>(png_get_error_ptr(codec));
  std::strncpy(decompressor->message.data(), why, decompressor->message.size() - 1);
  png_longjmp(codec, 1);
}

/// Chunks with a small first letter, such as iCCP, say nothing about pixels.
void on_png_warning(png_structp codec, png_const_charp what) {
  auto& warning = static_cast<PngDecompressor*>(png_get_error_ptr(codec))->traits.warning;
  if (warning.empty() && std::islower(static_cast<unsigned char>(*what)) == 0) warning = what;
}

void read(png_structp codec, png_bytep into, std::size_t count) {
  auto& rest = static_cast<PngDecompressor*>(png_get_io_ptr(codec))->rest;
  if (count > rest.size()) png_error(codec, "unexpected end of file");
  std::memcpy(into, rest.data(), count);
  rest = rest.subspan(count);
}

/// Asks for 8-bit or 16-bit RGBA of whatever the file holds.
void read_header(PngDecompressor& decompressor) {
  png_structp codec = decompressor.codec;
  png_read_info(codec, decompressor.info);
  const int kind = png_get_color_type(codec, decompressor.info);
  decompressor.traits.palette = kind == PNG_COLOR_TYPE_PALETTE;
  decompressor.traits.grey = (kind & PNG_COLOR_MASK_COLOR) == 0;
  decompressor.traits.dtype = png_get_bit_depth(codec, decompressor.info) == 16 ? Dtype::u16 : Dtype::u8;
  decompressor.height = png_get_image_height(codec, decompressor.info);
  decompressor.width = png_get_image_width(codec, decompressor.info);
  const auto stored =
      static_cast<std::size_t>(decompressor.height) * png_get_rowbytes(codec, decompressor.info);
  if (stored / kMostDeflated > decompressor.rest.size()) png_error(codec, "unexpected end of file");
  decompressor.indices = decompressor.indices && decompressor.traits.dtype == Dtype::u8 &&
                         (kind == PNG_COLOR_TYPE_PALETTE || kind == PNG_COLOR_TYPE_GRAY);
  if (decompressor.indices) return png_set_packing(codec);
  png_set_expand(codec);
  png_set_gray_to_rgb(codec);
  png_set_add_alpha(codec, 0xffff, PNG_FILLER_AFTER);
}

/// Composites RGBA over the background. Overwrites `row`.
void hand_over(PngDecompressor& decompressor, png_byte* row, RowReceiver& rows) {
  if (decompressor.indices) {
    for (std::int64_t i = 3 * decompressor.width; i-- > 0;) row[i] = row[i / 3];
    return rows.row(row);
  }
  if (decompressor.traits.dtype == Dtype::u8) {
    decompressor.traits.transparent |= flatten_rgba(row, decompressor.width, decompressor.background);
    return rows.row(row);
  }
  const auto sample = [&](std::int64_t i) { return static_cast<float>(row[2 * i] << 8 | row[2 * i + 1]); };
  const auto background = static_cast<float>(decompressor.background * kSixteenToEightBits);
  decompressor.line.clear();
  for (std::int64_t pixel = 0; pixel < decompressor.width; ++pixel) {
    const float opacity = sample(4 * pixel + 3) / 65535;
    decompressor.traits.transparent |= opacity != 1;
    for (int i = 0; i < 3; ++i)
      decompressor.line.push_back(sample(4 * pixel + i) * opacity + background * (1 - opacity));
  }
  rows.typed_row(decompressor.line, Dtype::u16);
}

/// The passes of an interlaced image write into one another, so its rows are complete only at the end.
void read_rows(PngDecompressor& decompressor, int passes, RowReceiver& rows) {
  const auto stride = static_cast<std::size_t>(decompressor.stride());
  const std::int64_t held = passes > 1 ? decompressor.height : 1;
  decompressor.pixels.resize(stride * static_cast<std::size_t>(held));
  for (std::int64_t line = 0; line < passes * decompressor.height; ++line) {
    png_byte* row = decompressor.pixels.data() + static_cast<std::size_t>(line % held) * stride;
    png_read_row(decompressor.codec, row, nullptr);
    if (passes == 1) hand_over(decompressor, row, rows);
  }
  for (std::size_t at = 0; passes > 1 && at < decompressor.pixels.size(); at += stride)
    hand_over(decompressor, decompressor.pixels.data() + at, rows);
}

void read_orientation(PngDecompressor& decompressor) {
  png_uint_32 bytes = 0;
  png_bytep exif = nullptr;
  if (png_get_eXIf_1(decompressor.codec, decompressor.info, &bytes, &exif) == 0) return;
  decompressor.traits.orientation = exif_orientation({reinterpret_cast<const std::byte*>(exif), bytes});
}

/// Holds no object with a destructor, so that a jump out of it loses nothing. False: see message.
bool read_png(PngDecompressor& decompressor, const std::string& path, RowReceiver& rows) {
  png_structp codec = decompressor.codec;
  if (setjmp(png_jmpbuf(codec)) != 0) return decompressor.all_rows;
  png_set_read_fn(codec, &decompressor, read);
  read_header(decompressor);
  const int passes = png_set_interlace_handling(codec);
  const std::int64_t held = passes > 1 ? decompressor.height : 1;
  expect_room(path, decompressor.height, decompressor.width, decompressor.stride() * held);
  png_read_update_info(codec, decompressor.info);
  rows.begin(decompressor.height, decompressor.width);
  read_rows(decompressor, passes, rows);
  read_orientation(decompressor);
  decompressor.all_rows = true;  // what comes after the pixels may be damaged
  png_read_end(codec, decompressor.info);
  read_orientation(decompressor);
  return true;
}

}  // namespace

ImageTraits decode_png(std::span<const std::byte> bytes, const std::string& path, std::uint8_t background,
                       RowReceiver& rows) {
  PngDecompressor decompressor;
  decompressor.rest = bytes;
  decompressor.background = background;
  decompressor.indices = rows.wants_indices();
  decompressor.codec =
      png_create_read_struct(PNG_LIBPNG_VER_STRING, &decompressor, on_png_error, on_png_warning);
  if (decompressor.codec != nullptr) decompressor.info = png_create_info_struct(decompressor.codec);
  if (decompressor.info == nullptr || !read_png(decompressor, path, rows)) {
    throw damaged_image(path, "PNG", decompressor.message.data());
  }
  return decompressor.traits;
}

}  // namespace lockstep::data
