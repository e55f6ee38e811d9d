// Resizes an image to a square, or to another fixed size, stored as planes of u8, u16 or f32. Conversions
// between u8 and u16 preserve white; f32 keeps the values of the file.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "data/codec/codec.h"
#include "data/resample.h"

namespace lockstep::data {

/// What happens to an image with other proportions than the stored ones.
enum class ImageFit : std::uint8_t { crop, pad, stretch };
/// Any other name than "pad" and "stretch" means `crop`.
[[nodiscard]] ImageFit image_fit_named(std::string_view name);

/// The stored format of all images in a dataset.
struct SquareFormat {
  std::int64_t size = 224;
  std::int64_t channels = 3;    ///< or 1 for greyscale (ITU-R BT.601 luma, like Pillow's "L")
  std::uint8_t background = 0;  ///< grey level behind transparent pixels, and of the padding
  Dtype dtype = Dtype::u8;
  std::int64_t width = 0;  ///< 0: `size`, which is the height
  ImageFit fit = ImageFit::crop;

  [[nodiscard]] PlaneSize plane() const { return {size, width > 0 ? width : size}; }
};

/// The part `window` of an image is resized to `size`, and stored at (`top`, `left`).
struct ImagePlacement {
  Box window;
  PlaneSize size;
  std::int64_t top = 0, left = 0;
};
[[nodiscard]] ImagePlacement place_image(PlaneSize image, PlaneSize stored, ImageFit fit);

/// What makes an image of an EXIF orientation upright: the flips, then the transposition.
struct ExifTransform {
  bool flips_rows, flips_columns, transposes;
};
[[nodiscard]] ExifTransform exif_transform(int orientation);

/// Receives an image row by row and keeps only the resized crop.
class SquareImage final : public RowReceiver {
 public:
  /// Unless `form` is square, `transposed` must say whether the orientation swaps the sides of the image.
  SquareImage(const SquareFormat& form, bool transposed);
  void begin(std::int64_t height, std::int64_t width) override;
  void row(const std::uint8_t* pixels) override;
  void typed_row(std::span<const float> pixels, Dtype dtype) override;
  /// Writes channels x height x width elements, applying the EXIF orientation.
  void store(int orientation, std::byte* into) const;
  [[nodiscard]] PlaneSize received() const noexcept { return received_; }

 private:
  template <class T>
  void add_row(const T* pixels, Dtype dtype);

  SquareFormat form_;
  bool transposed_;
  std::size_t channels_;
  Dtype dtype_;
  std::optional<Resampler> resampler_;
  PlaneSize received_, resized_;  ///< both before the orientation
  std::int64_t next_row_ = 0;
  std::vector<float> line_;    ///< one channel of a row
  std::vector<float> planes_;  ///< resampling accumulators
};

/// The stored pixel of a square that its EXIF orientation moves to `pixel`. Both count row by row.
[[nodiscard]] std::int64_t unoriented_pixel(int orientation, std::int64_t size, std::int64_t pixel);

/// Reads an image file. Throws Fault::data if it is missing or exceeds the size limit.
[[nodiscard]] std::vector<std::byte> read_image(const std::string& path);
/// Decodes, crops, resizes and orients an image. Thread-safe. Throws Fault::data like decode_rows(), and if
/// the image needs f32 but `form` has an integer type. Errors include `path`.
ImageTraits load_square(std::span<const std::byte> bytes, const std::string& path, const SquareFormat& form,
                        std::byte* into);

}  // namespace lockstep::data
