#include "data/image/image_depth.h"

#include <algorithm>
#include <array>
#include <cstdint>
#include <numeric>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/square_image.h"

namespace lockstep::data {
namespace {

constexpr int kFewestGreyLevels = 64;  ///< a quarter of the 8-bit range

/// Counts the 8-bit levels that the values of a 16-bit image would become.
class LevelHistogram final : public RowReceiver {
 public:
  void begin(std::int64_t, std::int64_t) override {}
  void row(const std::uint8_t*) override {}
  void typed_row(std::span<const float> pixels, Dtype dtype) override {
    if (dtype != Dtype::u16) return;
    for (const float pixel : pixels) {
      const auto value = static_cast<std::size_t>(std::min(pixel, 65535.0F));
      ++counts_[value / kSixteenToEightBits];
      exact_ = exact_ && value % kSixteenToEightBits == 0;
    }
  }

  /// Percentiles ignore hot pixels, saturated markers and borders.
  [[nodiscard]] bool loses_contrast() const {
    return !exact_ && percentile(95) - percentile(5) < kFewestGreyLevels;
  }

 private:
  [[nodiscard]] std::ptrdiff_t percentile(int percent) const {
    auto cumulative = counts_;
    std::partial_sum(counts_.begin(), counts_.end(), cumulative.begin());
    return std::ranges::upper_bound(cumulative, cumulative.back() * percent / 100) - cumulative.begin();
  }

  std::array<std::int64_t, 256> counts_{};
  bool exact_ = true;  ///< all values are 8-bit values scaled up
};

}  // namespace

ImageDepth survey_depth(std::span<const std::string> paths, std::size_t most) {
  const std::size_t count = std::min(most, paths.size());
  ImageDepth depth;
  std::size_t low_contrast = 0;
  for (std::size_t i = 0; i < count; ++i) {
    const std::string& path = paths[i * paths.size() / count];
    try {
      const auto bytes = read_image(path);
      if (image_format(bytes) != "PNG" && image_format(bytes) != "TIFF") continue;
      LevelHistogram histogram;
      const Dtype dtype = decode_rows(bytes, path, 0, histogram).dtype;
      if (dtype == Dtype::f32) return {dtype, dtype};
      if (dtype == Dtype::u16) depth.widest = dtype;
      if (histogram.loses_contrast()) ++low_contrast;
    } catch (const Error&) {
      // Reported when the image is loaded.
    }
  }
  // A few stray 16-bit files do not double the size of a set of photographs.
  if (4 * low_contrast > count) depth.needed = Dtype::u16;
  return depth;
}

void require_same_depth(const std::string& path, const TensorSpec& tensor, bool imported,
                        const Dataset& trained) {
  for (const TensorSpec& learned : trained.sample()) {
    if (tensor.name != "image" || learned.name != "image" ||
        (tensor.dtype == Dtype::u8) == (learned.dtype == Dtype::u8))
      continue;
    if (learned.dtype == Dtype::u8 ? !imported : trained.fact("background").empty()) continue;
    throw Error(Fault::data,
                fmt::format("'{}' stores images as {}, but the training data stores them as {}", path,
                            name_of(tensor.dtype), name_of(learned.dtype)),
                fmt::format("import the images again with --dtype {}", name_of(learned.dtype)));
  }
}

}  // namespace lockstep::data
