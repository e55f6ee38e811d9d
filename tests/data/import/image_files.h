// Image files of any kind, made in memory by the libraries' own encoders.
#pragma once

#include <csetjmp>
#include <cstdint>
#include <cstdlib>
#include <string>
#include <vector>

// jpeglib.h needs these before it.
#include <cstdio>

#include <jpeglib.h>
#include <png.h>

namespace lockstep::data {

using Bytes = std::vector<std::uint8_t>;

struct JpegKind {
  J_COLOR_SPACE pixels = JCS_RGB;  ///< of what is given
  J_COLOR_SPACE stored = JCS_YCbCr;
  bool adobe_marker = false;
  bool progressive = false;
  std::string exif;  ///< behind "Exif\0\0"; empty: none
};

inline std::string jpeg_file(int height, int width, const Bytes& pixels, const JpegKind& kind = {}) {
  jpeg_compress_struct codec{};
  jpeg_error_mgr errors{};
  codec.err = jpeg_std_error(&errors);
  jpeg_create_compress(&codec);
  unsigned char* memory = nullptr;
  unsigned long size = 0;
  jpeg_mem_dest(&codec, &memory, &size);
  codec.image_width = static_cast<JDIMENSION>(width);
  codec.image_height = static_cast<JDIMENSION>(height);
  codec.input_components = static_cast<int>(pixels.size()) / (height * width);
  codec.in_color_space = kind.pixels;
  jpeg_set_defaults(&codec);
  jpeg_set_colorspace(&codec, kind.stored);
  jpeg_set_quality(&codec, 100, TRUE);
  codec.write_Adobe_marker = kind.adobe_marker ? TRUE : FALSE;
  if (kind.progressive) jpeg_simple_progression(&codec);
  jpeg_start_compress(&codec, TRUE);
  if (!kind.exif.empty()) {
    const std::string marker = std::string("Exif\0\0", 6) + kind.exif;
    jpeg_write_marker(&codec, JPEG_APP0 + 1, reinterpret_cast<const JOCTET*>(marker.data()),
                      static_cast<unsigned>(marker.size()));
  }
  while (codec.next_scanline < codec.image_height) {
    auto* row = const_cast<std::uint8_t*>(pixels.data()) +
                static_cast<std::size_t>(codec.next_scanline) * codec.image_width *
                    static_cast<std::size_t>(codec.input_components);
    jpeg_write_scanlines(&codec, &row, 1);
  }
  jpeg_finish_compress(&codec);
  jpeg_destroy_compress(&codec);
  std::string file(reinterpret_cast<const char*>(memory), size);
  std::free(memory);
  return file;
}

struct PngKind {
  int color = PNG_COLOR_TYPE_RGB;
  int bits = 8;
  bool interlaced = false;
  double gamma = 0;  ///< 0: the file says none
  std::vector<png_color> palette;
  Bytes palette_alpha;
  std::string exif;
};

/// `samples` are the rows as PNG stores them, big-endian when of 16 bits.
inline std::string png_file(int height, int width, const Bytes& samples, const PngKind& kind = {}) {
  std::string file;
  png_structp codec = png_create_write_struct(PNG_LIBPNG_VER_STRING, nullptr, nullptr, nullptr);
  png_infop info = png_create_info_struct(codec);
  png_set_write_fn(
      codec, &file,
      [](png_structp writer, png_bytep bytes, std::size_t count) {
        static_cast<std::string*>(png_get_io_ptr(writer))->append(reinterpret_cast<char*>(bytes), count);
      },
      nullptr);
  png_set_IHDR(codec, info, static_cast<png_uint_32>(width), static_cast<png_uint_32>(height), kind.bits,
               kind.color, kind.interlaced ? PNG_INTERLACE_ADAM7 : PNG_INTERLACE_NONE,
               PNG_COMPRESSION_TYPE_DEFAULT, PNG_FILTER_TYPE_DEFAULT);
  if (kind.gamma > 0) png_set_gAMA(codec, info, kind.gamma);
  if (!kind.palette.empty())
    png_set_PLTE(codec, info, kind.palette.data(), static_cast<int>(kind.palette.size()));
  if (!kind.palette_alpha.empty())
    png_set_tRNS(codec, info, kind.palette_alpha.data(), static_cast<int>(kind.palette_alpha.size()),
                 nullptr);
  if (!kind.exif.empty())
    png_set_eXIf_1(codec, info, static_cast<png_uint_32>(kind.exif.size()),
                   reinterpret_cast<png_bytep>(const_cast<char*>(kind.exif.data())));
  std::vector<png_bytep> rows;
  for (int row = 0; row < height; ++row)
    rows.push_back(const_cast<png_bytep>(samples.data()) +
                   samples.size() / static_cast<std::size_t>(height) * static_cast<std::size_t>(row));
  png_write_info(codec, info);
  png_write_image(codec, rows.data());
  png_write_end(codec, info);
  png_destroy_write_struct(&codec, &info);
  return file;
}

/// A TIFF structure of one field: the orientation.
inline std::string exif_with(char orientation, bool little = true) {
  if (little)
    return std::string("II*\0\x08\0\0\0\x01\0\x12\x01\x03\0\x01\0\0\0", 18) + orientation +
           std::string(7, '\0');
  return std::string("MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0", 19) + orientation +
         std::string(6, '\0');
}

/// All pixels of one colour.
inline Bytes flat_pixels(int count, const Bytes& color) {
  Bytes pixels;
  for (int i = 0; i < count; ++i) pixels.insert(pixels.end(), color.begin(), color.end());
  return pixels;
}

}  // namespace lockstep::data
