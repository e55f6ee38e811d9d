// Stands in for bmp.cpp in builds without libstb.
#include "data/codec/codec.h"

namespace lockstep::data {

ImageTraits decode_bmp(std::span<const std::byte>, const std::string& path, std::uint8_t, RowReceiver&) {
  throw missing_codec(path, "BMP", "libstb-dev");
}

}  // namespace lockstep::data
