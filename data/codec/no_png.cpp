// Stands in for png.cpp in builds without libpng.
#include "data/codec/codec.h"

namespace lockstep::data {

ImageTraits decode_png(std::span<const std::byte>, const std::string& path, std::uint8_t, RowReceiver&) {
  throw missing_codec(path, "PNG", "libpng-dev");
}

}  // namespace lockstep::data
