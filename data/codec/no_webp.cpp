// Stands in for webp.cpp in builds without libwebp.
#include "data/codec/codec.h"

namespace lockstep::data {

ImageTraits decode_webp(std::span<const std::byte>, const std::string& path, std::uint8_t, RowReceiver&) {
  throw missing_codec(path, "WebP", "libwebp-dev");
}

}  // namespace lockstep::data
