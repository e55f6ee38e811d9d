// Stands in for tiff.cpp in builds without libtiff.
#include "data/codec/codec.h"

namespace lockstep::data {

ImageTraits decode_tiff(std::span<const std::byte>, const std::string& path, std::uint8_t, RowReceiver&) {
  throw missing_codec(path, "TIFF", "libtiff-dev");
}

}  // namespace lockstep::data
