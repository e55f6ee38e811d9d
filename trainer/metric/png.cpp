#include "trainer/metric/png.h"

#include <zlib.h>

#include "core/error.h"

namespace lockstep::trainer {

namespace {

std::string big_endian(std::uint32_t value) {
  std::string bytes;
  for (int shift = 24; shift >= 0; shift -= 8) bytes += static_cast<char>(value >> shift & 0xff);
  return bytes;
}

/// Length, name and data, and a checksum of the last two.
std::string chunk(const std::string& name, const std::string& data) {
  const std::string named = name + data;
  const uLong sum = crc32(0, reinterpret_cast<const Bytef*>(named.data()), static_cast<uInt>(named.size()));
  return big_endian(static_cast<std::uint32_t>(data.size())) + named +
         big_endian(static_cast<std::uint32_t>(sum));
}

std::string deflated(const std::string& data) {
  uLongf size = compressBound(data.size());
  std::string packed(size, '\0');
  if (compress(reinterpret_cast<Bytef*>(packed.data()), &size, reinterpret_cast<const Bytef*>(data.data()),
               data.size()) != Z_OK)
    throw Error(Fault::internal, "zlib failed to compress an image");
  packed.resize(size);
  return packed;
}

}  // namespace

std::string png(const ReportImage& picture) {
  constexpr char kDepth = 8, kGrey = 0, kColours = 2;
  const std::string form{kDepth, picture.channels == 1 ? kGrey : kColours, 0, 0, 0};
  const auto row = static_cast<std::size_t>(picture.width * picture.channels);
  std::string rows;
  for (std::size_t at = 0; at < picture.pixels.size(); at += row) {
    rows += '\0';  // no filter
    rows.append(reinterpret_cast<const char*>(picture.pixels.data()) + at, row);
  }
  return "\x89PNG\r\n\x1a\n" +
         chunk("IHDR", big_endian(static_cast<std::uint32_t>(picture.width)) +
                           big_endian(static_cast<std::uint32_t>(picture.height)) + form) +
         chunk("IDAT", deflated(rows)) + chunk("IEND", "");
}

}  // namespace lockstep::trainer
