// WebP through libwebp's animation decoder, which reads a still image as a single frame.
#include <memory>

#include <webp/demux.h>

#include "data/codec/codec.h"
#include "data/codec/exif.h"

namespace lockstep::data {
namespace {

int webp_orientation(const WebPDemuxer* demuxer) {
  WebPChunkIterator chunk;
  if (WebPDemuxGetChunk(demuxer, "EXIF", 1, &chunk) == 0) return 1;
  const std::string_view exif(reinterpret_cast<const char*>(chunk.chunk.bytes), chunk.chunk.size);
  WebPDemuxReleaseChunkIterator(&chunk);
  constexpr std::string_view kPrefix{"Exif\0\0", 6};  // some encoders copy it from JPEG
  return exif_orientation(
      std::as_bytes(std::span(exif)).subspan(exif.starts_with(kPrefix) ? kPrefix.size() : 0));
}

}  // namespace

ImageTraits decode_webp(std::span<const std::byte> bytes, const std::string& path, std::uint8_t background,
                        RowReceiver& rows) {
  const WebPData data{reinterpret_cast<const std::uint8_t*>(bytes.data()), bytes.size()};
  int width = 0, height = 0;
  if (WebPGetInfo(data.bytes, data.size, &width, &height) == 0)
    throw damaged_image(path, "WebP", "its header is invalid");
  expect_room(path, height, width, std::int64_t{8} * width * height);  // two RGBA canvases
  const std::unique_ptr<WebPAnimDecoder, decltype(&WebPAnimDecoderDelete)> decoder(
      WebPAnimDecoderNew(&data, nullptr), WebPAnimDecoderDelete);
  WebPAnimInfo info{};
  std::uint8_t* canvas = nullptr;
  int timestamp = 0;
  if (!decoder || WebPAnimDecoderGetInfo(decoder.get(), &info) == 0 ||
      WebPAnimDecoderGetNext(decoder.get(), &canvas, &timestamp) == 0)
    throw damaged_image(path, "WebP", "its data is truncated or invalid");
  ImageTraits traits;
  traits.more_frames = info.frame_count > 1;
  traits.orientation = webp_orientation(WebPAnimDecoderGetDemuxer(decoder.get()));
  rows.begin(info.canvas_height, info.canvas_width);
  for (std::int64_t y = 0; y < info.canvas_height; ++y) {
    std::uint8_t* const row = canvas + 4 * y * info.canvas_width;
    traits.transparent |= flatten_rgba(row, info.canvas_width, background);
    rows.row(row);
  }
  return traits;
}

}  // namespace lockstep::data
