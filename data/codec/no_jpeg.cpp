// Stands in for jpeg.cpp in builds without libjpeg.
#include "data/codec/codec.h"

namespace lockstep::data {

ImageTraits decode_jpeg(std::span<const std::byte>, const std::string& path, RowReceiver&) {
  throw missing_codec(path, "JPEG", "libjpeg-dev");
}

}  // namespace lockstep::data
