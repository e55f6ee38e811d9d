// Reads the EXIF orientation tag, the only EXIF field that affects how an image is displayed.
#pragma once

#include <cstddef>
#include <span>

namespace lockstep::data {

/// Returns the orientation (1 to 8), or 1 if it is missing or corrupt. `tiff` is the TIFF structure after
/// "Exif\0\0". JPEG stores it in an APP1 marker, PNG in an eXIf chunk.
[[nodiscard]] int exif_orientation(std::span<const std::byte> tiff);

}  // namespace lockstep::data
