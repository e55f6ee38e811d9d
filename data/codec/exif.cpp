#include "data/codec/exif.h"

#include <cstdint>

namespace lockstep::data {
namespace {

constexpr std::size_t kEntryBytes = 12;
constexpr std::uint32_t kOrientationTag = 0x0112;
constexpr std::uint32_t kShort = 3;  ///< type of its value

/// A number of a TIFF structure; 0 beyond its end.
std::uint32_t exif_number(std::span<const std::byte> tiff, std::size_t at, std::size_t size) {
  if (at > tiff.size() || tiff.size() - at < size) return 0;
  const bool little = tiff[0] == std::byte{'I'};
  std::uint32_t value = 0;
  for (std::size_t i = 0; i < size; ++i)
    value = value << 8 | std::to_integer<std::uint32_t>(tiff[at + (little ? size - 1 - i : i)]);
  return value;
}

}  // namespace

int exif_orientation(std::span<const std::byte> tiff) {
  if (exif_number(tiff, 2, 2) != 42) return 1;
  const std::size_t directory = exif_number(tiff, 4, 4);
  const std::size_t entries = exif_number(tiff, directory, 2);
  for (std::size_t i = 0; i < entries; ++i) {
    const std::size_t entry = directory + 2 + i * kEntryBytes;
    if (exif_number(tiff, entry, 2) != kOrientationTag || exif_number(tiff, entry + 2, 2) != kShort) continue;
    const auto value = static_cast<int>(exif_number(tiff, entry + 8, 2));
    return value >= 1 && value <= 8 ? value : 1;
  }
  return 1;
}

}  // namespace lockstep::data
