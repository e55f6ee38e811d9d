// Pictures for tests of the program: PNG files of one colour, made with zlib alone.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <vector>

#include <zlib.h>

namespace lockstep::cli {

inline std::string four_bytes(std::uint64_t value) {
  std::string bytes;
  for (int shift = 24; shift >= 0; shift -= 8) bytes += static_cast<char>(value >> shift & 0xff);
  return bytes;
}

inline std::string png_chunk(const std::string& kind, const std::string& data) {
  const std::string body = kind + data;
  const auto sum = crc32(0, reinterpret_cast<const Bytef*>(body.data()), static_cast<uInt>(body.size()));
  return four_bytes(data.size()) + body + four_bytes(sum);
}

/// `side` x `side` pixels of one colour.
inline std::string png_text(int side, const std::array<std::uint8_t, 3>& colour) {
  std::string rows;
  for (int row = 0; row < side; ++row) {
    rows += '\0';  // no filter
    for (int column = 0; column < side; ++column) rows.append(colour.begin(), colour.end());
  }
  uLongf size = compressBound(rows.size());
  std::string packed(size, '\0');
  compress(reinterpret_cast<Bytef*>(packed.data()), &size, reinterpret_cast<const Bytef*>(rows.data()),
           rows.size());
  packed.resize(size);
  const auto extent = four_bytes(static_cast<std::uint64_t>(side));
  return "\x89PNG\r\n\x1a\n" + png_chunk("IHDR", extent + extent + std::string("\x08\x02\0\0\0", 5)) +
         png_chunk("IDAT", packed) + png_chunk("IEND", "");
}

}  // namespace lockstep::cli
