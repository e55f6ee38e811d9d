// Centre-crops and resizes an image to a square, stored as planes of u8, u16 or f32. Conversions between u8
// and u16 preserve white; f32 keeps the values of the file.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "data/codec/codec.h"
#include "data/resample.h"

namespace lockstep::data {

/// Receives an image row by row and keeps only the resized crop.
class SquareImage final : public RowReceiver {
 public:
  /// `channels` is 3, or 1 for greyscale (ITU-R BT.601 luma, like Pillow's "L").
  SquareImage(std::int64_t size, std::int64_t channels, Dtype dtype = Dtype::u8);
  void begin(std::int64_t height, std::int64_t width) override;
  void row(const std::uint8_t* pixels) override;
  void typed_row(std::span<const float> pixels, Dtype dtype) override;
  /// Writes channels x size x size elements, applying the EXIF orientation.
  void store(int orientation, std::byte* into) const;
  [[nodiscard]] PlaneSize received() const noexcept { return received_; }

 private:
  template <class T>
  void add_row(const T* pixels, Dtype dtype);

  std::int64_t size_;
  std::size_t channels_;
  Dtype dtype_;
  std::optional<Resampler> resampler_;
  PlaneSize received_;
  std::int64_t next_row_ = 0;
  std::vector<float> line_;    ///< one channel of a row
  std::vector<float> planes_;  ///< resampling accumulators
};

/// The stored format of all images in a dataset.
struct SquareFormat {
  std::int64_t size = 224;
  std::int64_t channels = 3;
  std::uint8_t background = 0;  ///< grey level behind transparent pixels
  Dtype dtype = Dtype::u8;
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
