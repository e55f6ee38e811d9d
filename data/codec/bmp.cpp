// BMP through stb_image. It pads truncated files with zeros, lacks run-length encoding (RLE) and rejects
// some valid headers, so each file is first checked and rewritten with a BITMAPV4HEADER and without RLE.
#include <algorithm>
#include <cstdlib>
#include <memory>

#include <stb/stb_image.h>

#include "data/codec/codec.h"

namespace lockstep::data {
namespace {

/// Byte offsets in BITMAPFILEHEADER and BITMAPINFOHEADER.
constexpr std::size_t kPixelsAt = 10, kInfoAt = 14, kWidthAt = 18, kHeightAt = 22, kBitsAt = 28,
                      kCompressionAt = 30;
constexpr std::uint32_t kInfoBytes = 40, kRgbMasksEnd = 52, kAlphaMaskEnd = 56, kV4Bytes = 108;
constexpr std::size_t kPaletteBytes = 1024;
constexpr std::uint32_t kRle8 = 1, kRle4 = 2, kBitFields = 3;
constexpr std::uint32_t kEndOfLine = 0, kEndOfBitmap = 1, kMove = 2;  ///< RLE escape codes
constexpr std::int64_t kLongestBmpSide = 1'000'000;                   ///< as in libpng

struct BmpFile {
  std::span<const std::byte> bytes;
  const std::string& path;

  /// A little-endian integer. Throws beyond the end of the file.
  [[nodiscard]] std::uint32_t number(std::size_t at, std::size_t size = 4) const {
    if (at + size > bytes.size()) throw damaged_image(path, "BMP", "unexpected end of file");
    std::uint32_t value = 0;
    while (size > 0) value = value << 8 | std::to_integer<std::uint32_t>(bytes[at + --size]);
    return value;
  }
};

std::size_t bmp_stride(std::size_t width, std::size_t bits) { return (width * bits + 31) / 32 * 4; }

/// The headers, followed by a full palette if the image has one.
std::vector<std::byte> canonical_header(const BmpFile& file, bool palette) {
  const std::uint32_t info_bytes = file.number(kInfoAt);
  const auto stored = file.bytes.first(file.number(kPixelsAt));
  std::vector<std::byte> header(kInfoAt + kV4Bytes + (palette ? kPaletteBytes : 0));
  const std::size_t kept = kInfoAt + std::clamp(info_bytes, kRgbMasksEnd, kAlphaMaskEnd);
  std::copy_n(stored.begin(), std::min(kept, stored.size()), header.begin());
  const auto colours = stored.subspan(kInfoAt + info_bytes);
  if (palette)
    std::copy_n(colours.begin(), std::min(kPaletteBytes, colours.size()), &header[kInfoAt + kV4Bytes]);
  for (std::size_t i = 0; i < 4; ++i) {
    header[kPixelsAt + i] = static_cast<std::byte>(header.size() >> 8 * i);
    header[kInfoAt + i] = static_cast<std::byte>(kV4Bytes >> 8 * i);
  }
  return header;
}

/// The same image as an uncompressed file with 8 bits per pixel.
std::vector<std::byte> expand_rle(const BmpFile& file, std::size_t width, std::size_t height) {
  const bool nibbles = file.number(kCompressionAt) == kRle4;
  std::vector<std::byte> plain = canonical_header(file, true);
  const std::size_t start = plain.size(), stride = bmp_stride(width, 8);
  plain.resize(start + stride * height);
  plain[kBitsAt] = std::byte{8};
  plain[kCompressionAt] = std::byte{0};
  for (std::size_t at = file.number(kPixelsAt), x = 0, y = 0; y < height;) {
    const std::uint32_t count = file.number(at, 1), code = file.number(at + 1, 1);
    at += 2;
    const auto put = [&](std::uint32_t byte, std::size_t i) {
      if (nibbles) byte = i % 2 == 0 ? byte >> 4 : byte & 15U;
      if (x < width) plain[start + y * stride + x++] = static_cast<std::byte>(byte);
    };
    if (count > 0) {
      for (std::size_t i = 0; i < count; ++i) put(code, i);
    } else if (code == kEndOfLine) {
      x = 0;
      ++y;
    } else if (code == kEndOfBitmap) {
      break;
    } else if (code == kMove) {
      x += file.number(at++, 1);
      y += file.number(at++, 1);
    } else {
      for (std::size_t i = 0; i < code; ++i) put(file.number(at + (nibbles ? i / 2 : i), 1), i);
      at += std::size_t{2} * (nibbles ? (code + 3) / 4 : (code + 1) / 2);
    }
  }
  return plain;
}

std::vector<std::byte> canonical_file(const BmpFile& file) {
  const std::uint32_t compression = file.number(kCompressionAt), bits = file.number(kBitsAt, 2);
  if (file.number(kInfoAt) < kInfoBytes || compression > kBitFields)
    throw Error(Fault::data,
                "'" + file.path + "' is an unsupported kind of BMP (OS/2, or embedded JPEG or PNG)",
                kConvertImageHint);
  const std::int64_t width = file.number(kWidthAt);
  const std::int64_t height = std::abs(std::int64_t{static_cast<std::int32_t>(file.number(kHeightAt))});
  const std::size_t start = file.number(kPixelsAt);
  if (std::min(width, height) < 1 || std::max(width, height) > kLongestBmpSide ||
      start < kInfoAt + file.number(kInfoAt) || start > file.bytes.size())
    throw damaged_image(file.path, "BMP", "its header is invalid");
  expect_room(file.path, height, width, 8 * width * height);
  const auto columns = static_cast<std::size_t>(width), lines = static_cast<std::size_t>(height);
  if (compression == kRle8 || compression == kRle4) return expand_rle(file, columns, lines);
  if (start + bmp_stride(columns, bits) * (lines - 1) + (columns * bits + 7) / 8 > file.bytes.size())
    throw damaged_image(file.path, "BMP", "unexpected end of file");
  std::vector<std::byte> plain = canonical_header(file, bits <= 8);
  const auto pixels = file.bytes.subspan(start);
  plain.insert(plain.end(), pixels.begin(), pixels.end());
  return plain;
}

}  // namespace

ImageTraits decode_bmp(std::span<const std::byte> bytes, const std::string& path, std::uint8_t background,
                       RowReceiver& rows) {
  const BmpFile file{bytes, path};
  const std::vector<std::byte> plain = canonical_file(file);
  // Without bit fields, the fourth byte of a pixel is padding.
  const int channels = file.number(kCompressionAt) == kBitFields ? 4 : 3;
  int width = 0, height = 0, stored_channels = 0;
  const std::unique_ptr<stbi_uc, decltype(&stbi_image_free)> pixels(
      stbi_load_from_memory(reinterpret_cast<const stbi_uc*>(plain.data()), static_cast<int>(plain.size()),
                            &width, &height, &stored_channels, channels),
      stbi_image_free);
  if (!pixels) throw damaged_image(path, "BMP", "its header is invalid or unsupported");
  ImageTraits traits;
  traits.palette = file.number(kBitsAt, 2) <= 8;
  rows.begin(height, width);
  for (std::int64_t y = 0; y < height; ++y) {
    std::uint8_t* const row = pixels.get() + y * width * channels;
    if (channels == 4) traits.transparent |= flatten_rgba(row, width, background);
    rows.row(row);
  }
  return traits;
}

}  // namespace lockstep::data
