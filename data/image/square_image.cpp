#include "data/image/square_image.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <filesystem>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/bytes_file.h"

namespace lockstep::data {
namespace {

/// BT.601 weights in 1/65536; they add up to one, so that grey stays as it is.
std::uint8_t brightness(const std::uint8_t* pixel) {
  return static_cast<std::uint8_t>((19595U * pixel[0] + 38470U * pixel[1] + 7471U * pixel[2] + 32768U) >> 16);
}

float brightness(const float* pixel) {
  return static_cast<float>((19595.0 * pixel[0] + 38470.0 * pixel[1] + 7471.0 * pixel[2]) / 65536);
}

/// Returns the position after the element.
std::byte* store_pixel(float value, Dtype dtype, std::byte* into) {
  const auto put = [&](auto element) {
    std::memcpy(into, &element, sizeof element);
    return into + sizeof element;
  };
  if (dtype == Dtype::u8) return put(static_cast<std::uint8_t>(std::lround(std::clamp(value, 0.0F, 255.0F))));
  if (dtype == Dtype::u16)
    return put(static_cast<std::uint16_t>(std::lround(std::clamp(value, 0.0F, 65535.0F))));
  return put(value);
}

}  // namespace

SquareImage::SquareImage(std::int64_t size, std::int64_t channels, Dtype dtype)
    : size_(size), channels_(static_cast<std::size_t>(channels)), dtype_(dtype) {}

void SquareImage::begin(std::int64_t height, std::int64_t width) {
  const auto side = static_cast<double>(std::min(height, width));
  const Box middle{(static_cast<double>(height) - side) / 2, (static_cast<double>(width) - side) / 2, side,
                   side};
  resampler_.emplace(PlaneSize{height, width}, middle, PlaneSize{size_, size_});
  received_ = {height, width};
  next_row_ = 0;
  line_.resize(static_cast<std::size_t>(width));
  planes_.assign(channels_ * static_cast<std::size_t>(size_ * size_), 0.0F);
}

template <class T>
void SquareImage::add_row(const T* pixels, Dtype dtype) {
  const float scale = dtype == Dtype::u8 && dtype_ == Dtype::u16 ? kSixteenToEightBits : 1;
  for (std::size_t channel = 0; channel < channels_; ++channel) {
    for (std::size_t i = 0; i < line_.size(); ++i)
      line_[i] =
          scale * static_cast<float>(channels_ == 1 ? brightness(pixels + 3 * i) : pixels[3 * i + channel]);
    resampler_->add_row(next_row_, line_.data(),
                        planes_.data() + channel * static_cast<std::size_t>(size_ * size_));
  }
  ++next_row_;
}

void SquareImage::row(const std::uint8_t* pixels) { add_row(pixels, Dtype::u8); }

void SquareImage::typed_row(std::span<const float> pixels, Dtype dtype) {
  if (dtype_ == Dtype::u8 || dtype == Dtype::u8) return RowReceiver::typed_row(pixels, dtype);
  add_row(pixels.data(), dtype);
}

std::int64_t unoriented_pixel(int orientation, std::int64_t size, std::int64_t pixel) {
  if (orientation == 1) return pixel;
  const bool rows_become_columns = orientation >= 5;
  const bool from_below = orientation == 3 || orientation == 4 || orientation == 6 || orientation == 7;
  const bool from_right = orientation == 2 || orientation == 3 || orientation == 7 || orientation == 8;
  const std::int64_t row = rows_become_columns ? pixel % size : pixel / size;
  const std::int64_t col = rows_become_columns ? pixel / size : pixel % size;
  return (from_below ? size - 1 - row : row) * size + (from_right ? size - 1 - col : col);
}

void SquareImage::store(int orientation, std::byte* into) const {
  for (std::size_t channel = 0; channel < channels_; ++channel) {
    const float* plane = planes_.data() + channel * static_cast<std::size_t>(size_ * size_);
    for (std::int64_t i = 0; i < size_ * size_; ++i)
      into = store_pixel(plane[unoriented_pixel(orientation, size_, i)], dtype_, into);
  }
}

std::vector<std::byte> read_image(const std::string& path) {
  std::error_code unknown;
  const std::uintmax_t size = std::filesystem::file_size(path, unknown);
  if (!unknown && size > static_cast<std::uintmax_t>(kMostImageBytes)) {
    throw Error(Fault::data,
                fmt::format("'{}' is {:.1f} GB, which exceeds the size limit for an image file", path,
                            static_cast<double>(size) / 1e9),
                "cut the image into tiles");
  }
  return read_bytes(path, kMostImageBytes);
}

ImageTraits load_square(std::span<const std::byte> bytes, const std::string& path, const SquareFormat& form,
                        std::byte* into) {
  SquareImage square(form.size, form.channels, form.dtype);
  ImageTraits traits = decode_rows(bytes, path, form.background, square);
  if (traits.dtype == Dtype::f32 && form.dtype != Dtype::f32) {
    throw Error(Fault::data,
                fmt::format("'{}' has signed, 32-bit or floating-point values, but the dataset stores {}",
                            path, name_of(form.dtype)),
                "convert the image, or import the dataset with --dtype f32");
  }
  traits.height = square.received().height;
  traits.width = square.received().width;
  square.store(traits.orientation, into);
  return traits;
}

}  // namespace lockstep::data
