// Encodes small images as PNG for reports.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::trainer {

/// Greyscale (one channel) or RGB (three), row-major with interleaved channels.
struct ReportImage {
  std::int64_t height = 0, width = 0, channels = 1;
  std::vector<std::uint8_t> pixels;
};

/// The bytes of the file.
[[nodiscard]] std::string png(const ReportImage& picture);

}  // namespace lockstep::trainer
