#include "data/codec/codec.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

using namespace std::string_view_literals;

struct Magic {
  std::string_view format;
  std::size_t offset;
  std::string_view bytes;
};

constexpr std::array kMagics{
    Magic{"JPEG", 0, "\xff\xd8\xff"sv},
    Magic{"PNG", 0, "\x89PNG\r\n\x1a\n"sv},
    Magic{"GIF", 0, "GIF8"sv},
    Magic{"WebP", 8, "WEBP"sv},
    Magic{"TIFF", 0, "II*\0"sv},
    Magic{"TIFF", 0, "MM\0*"sv},
    Magic{"TIFF", 0, "II+\0"sv},
    Magic{"TIFF", 0, "MM\0+"sv},
    Magic{"HEIC", 4, "ftyphei"sv},
    Magic{"HEIC", 4, "ftypmif1"sv},
    Magic{"AVIF", 4, "ftypavi"sv},
    Magic{"JPEG 2000", 4, "jP  \r\n\x87\n"sv},
    Magic{"JPEG 2000", 0, "\xff\x4f\xff\x51"sv},
    Magic{"PNM", 0, "P5\n"sv},
    Magic{"PNM", 0, "P6\n"sv},
    Magic{"Photoshop", 0, "8BPS"sv},
    Magic{"BMP", 0, "BM"sv},  // the weakest comes last
};

struct ImageDecoder {
  std::string_view format;
  decltype(&decode_rows) decode;
};

constexpr std::array kDecoders{
    ImageDecoder{"JPEG", [](std::span<const std::byte> bytes, const std::string& path, std::uint8_t,
                            RowReceiver& rows) { return decode_jpeg(bytes, path, rows); }},
    ImageDecoder{"PNG", decode_png},
    ImageDecoder{"TIFF", decode_tiff},
    ImageDecoder{"WebP", decode_webp},
    ImageDecoder{"BMP", decode_bmp},
};

Error foreign(std::span<const std::byte> bytes, const std::string& path) {
  const std::string_view format = image_format(bytes);
  const std::string text(reinterpret_cast<const char*>(bytes.data()), std::min<std::size_t>(bytes.size(), 4));
  if (!format.empty()) {
    return {Fault::data,
            fmt::format("'{}' is not a JPEG, PNG, TIFF, WebP or BMP image: its format is {}", path, format),
            kConvertImageHint};
  }
  if (text == "PK\3\4")
    return {Fault::data, fmt::format("'{}' is a ZIP archive, not an image", path), "unpack it first"};
  const char* what = bytes.empty()           ? ": it is empty"
                     : text.starts_with('<') ? ": it is a web page or XML"
                                             : "";
  return {Fault::data, fmt::format("'{}' is not a JPEG, PNG, TIFF, WebP or BMP image{}", path, what),
          "download it again, or remove it from the directory"};
}

}  // namespace

void RowReceiver::typed_row(std::span<const float> pixels, Dtype dtype) {
  const float divisor = dtype == Dtype::u16 ? kSixteenToEightBits : 1;
  std::vector<std::uint8_t> bytes(pixels.size());
  for (std::size_t i = 0; i < pixels.size(); ++i)
    bytes[i] = static_cast<std::uint8_t>(std::lround(std::clamp(pixels[i] / divisor, 0.0F, 255.0F)));
  row(bytes.data());
}

Error damaged_image(const std::string& path, std::string_view format, std::string_view reason) {
  return {Fault::data, fmt::format("'{}' is a corrupt {} file: {}", path, format, reason),
          "replace it, or remove it from the directory"};
}

Error missing_codec(const std::string& path, std::string_view format, std::string_view package) {
  return {Fault::data, fmt::format("'{}' is a {} image, which this build cannot read", path, format),
          fmt::format("install {} and rebuild", package)};
}

bool flatten_rgba(std::uint8_t* row, std::int64_t width, std::uint8_t background) {
  bool transparent = false;
  for (std::int64_t pixel = 0; pixel < width; ++pixel) {
    const std::uint8_t* from = row + 4 * pixel;
    const unsigned alpha = from[3];
    transparent |= alpha != 255;
    for (int i = 0; i < 3; ++i)
      row[3 * pixel + i] =
          static_cast<std::uint8_t>((from[i] * alpha + background * (255 - alpha) + 127) / 255);
  }
  return transparent;
}

bool has_decoder(std::string_view format) {
  return std::ranges::find(kDecoders, format, &ImageDecoder::format) != kDecoders.end();
}

std::string_view image_format(std::span<const std::byte> bytes) {
  const auto is_it = [&](const Magic& magic) {
    return bytes.size() >= magic.offset + magic.bytes.size() &&
           std::memcmp(bytes.data() + magic.offset, magic.bytes.data(), magic.bytes.size()) == 0;
  };
  const auto* const found = std::ranges::find_if(kMagics, is_it);
  return found == kMagics.end() ? std::string_view{} : found->format;
}

void expect_room(const std::string& path, std::int64_t height, std::int64_t width, std::int64_t bytes) {
  if (bytes <= kMostImageBytes) return;
  throw Error(Fault::data,
              fmt::format("'{}' ({} x {} pixels) needs {:.1f} GB of memory to decode; the limit is {:.1f} GB",
                          path, width, height, static_cast<double>(bytes) / 1e9,
                          static_cast<double>(kMostImageBytes) / 1e9),
              "save it without interlacing or progressive coding, or cut it into tiles");
}

ImageTraits decode_rows(std::span<const std::byte> bytes, const std::string& path, std::uint8_t background,
                        RowReceiver& rows) {
  const std::string_view format = image_format(bytes);
  for (const ImageDecoder& decoder : kDecoders)
    if (decoder.format == format) return decoder.decode(bytes, path, background, rows);
  throw foreign(bytes, path);
}

}  // namespace lockstep::data
