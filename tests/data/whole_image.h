// Decodes an image into memory, which the importers never do.
#pragma once

#include <utility>

#include "data/codec/codec.h"

namespace lockstep::data {

/// A whole image in memory, row by row, three bytes a pixel.
struct Image {
  std::int64_t height = 0;
  std::int64_t width = 0;
  std::vector<std::uint8_t> pixels;
};

/// Decodes on black. Throws as decode_rows() does.
inline Image decode_image(std::span<const std::byte> bytes, const std::string& path) {
  struct Collector final : RowReceiver {
    Image image;
    void begin(std::int64_t height, std::int64_t width) override {
      image.height = height;
      image.width = width;
    }
    void row(const std::uint8_t* pixels) override {
      image.pixels.insert(image.pixels.end(), pixels, pixels + 3 * image.width);
    }
  };
  Collector collector;
  (void)decode_rows(bytes, path, 0, collector);
  return std::move(collector.image);
}

}  // namespace lockstep::data
