#include "data/image/square_image.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <filesystem>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/image_archives.h"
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

/// The pixel of a plane of size `stored` that `turn` moves to (`row`, `col`).
std::int64_t untransformed_pixel(ExifTransform turn, PlaneSize stored, std::int64_t row, std::int64_t col) {
  if (turn.transposes) std::swap(row, col);
  return (turn.flips_rows ? stored.height - 1 - row : row) * stored.width +
         (turn.flips_columns ? stored.width - 1 - col : col);
}

}  // namespace

ImageFit image_fit_named(std::string_view name) {
  return name == "pad" ? ImageFit::pad : name == "stretch" ? ImageFit::stretch : ImageFit::crop;
}

ImagePlacement place_image(PlaneSize image, PlaneSize stored, ImageFit fit) {
  const auto height = static_cast<double>(image.height), width = static_cast<double>(image.width);
  const auto rows = static_cast<double>(stored.height), columns = static_cast<double>(stored.width);
  if (fit == ImageFit::stretch) return {{0, 0, height, width}, stored};
  if (fit == ImageFit::crop) {
    const double tall = std::min(height, width * rows / columns),
                 wide = std::min(width, height * columns / rows);
    return {{(height - tall) / 2, (width - wide) / 2, tall, wide}, stored};
  }
  const double scale = std::min(rows / height, columns / width);
  const PlaneSize size{std::max<std::int64_t>(1, std::llround(height * scale)),
                       std::max<std::int64_t>(1, std::llround(width * scale))};
  return {{0, 0, height, width}, size, (stored.height - size.height) / 2, (stored.width - size.width) / 2};
}

ExifTransform exif_transform(int orientation) {
  return {.flips_rows = orientation == 3 || orientation == 4 || orientation == 6 || orientation == 7,
          .flips_columns = orientation == 2 || orientation == 3 || orientation == 7 || orientation == 8,
          .transposes = orientation >= 5};
}

SquareImage::SquareImage(const SquareFormat& form, bool transposed)
    : form_(form),
      transposed_(transposed),
      channels_(static_cast<std::size_t>(form.channels)),
      dtype_(form.dtype) {}

void SquareImage::begin(std::int64_t height, std::int64_t width) {
  received_ = {height, width};
  PlaneSize stored = form_.plane();
  if (transposed_) std::swap(stored.height, stored.width);
  const ImagePlacement placement = place_image(received_, stored, form_.fit);
  resized_ = placement.size;
  resampler_.emplace(received_, placement.window, resized_);
  next_row_ = 0;
  line_.resize(static_cast<std::size_t>(width));
  planes_.assign(channels_ * static_cast<std::size_t>(resized_.height * resized_.width), 0.0F);
}

template <class T>
void SquareImage::add_row(const T* pixels, Dtype dtype) {
  const float scale = dtype == Dtype::u8 && dtype_ == Dtype::u16 ? kSixteenToEightBits : 1;
  for (std::size_t channel = 0; channel < channels_; ++channel) {
    for (std::size_t i = 0; i < line_.size(); ++i)
      line_[i] =
          scale * static_cast<float>(channels_ == 1 ? brightness(pixels + 3 * i) : pixels[3 * i + channel]);
    resampler_->add_row(
        next_row_, line_.data(),
        planes_.data() + channel * static_cast<std::size_t>(resized_.height * resized_.width));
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
  return untransformed_pixel(exif_transform(orientation), {size, size}, pixel / size, pixel % size);
}

void SquareImage::store(int orientation, std::byte* into) const {
  const ExifTransform turn = exif_transform(orientation);
  const PlaneSize stored = form_.plane();
  const PlaneSize size = turn.transposes ? PlaneSize{resized_.width, resized_.height} : resized_;
  const std::int64_t top = (stored.height - size.height) / 2, left = (stored.width - size.width) / 2;
  const auto padding =
      static_cast<float>(form_.background * (dtype_ == Dtype::u16 ? kSixteenToEightBits : 1));
  for (std::size_t channel = 0; channel < channels_; ++channel) {
    const float* plane = planes_.data() + channel * static_cast<std::size_t>(size.height * size.width);
    for (std::int64_t row = -top; row < stored.height - top; ++row) {
      for (std::int64_t col = -left; col < stored.width - left; ++col) {
        const bool inside = row >= 0 && row < size.height && col >= 0 && col < size.width;
        into = store_pixel(inside ? plane[untransformed_pixel(turn, resized_, row, col)] : padding, dtype_,
                           into);
      }
    }
  }
}

std::vector<std::byte> read_image(const std::string& path) {
  if (auto archived = read_archived_image(path)) return *std::move(archived);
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
  SquareImage square(form, false);
  ImageTraits traits = decode_rows(bytes, path, form.background, square);
  // The orientation is known only after decoding, but decides which side is cropped or padded.
  if (exif_transform(traits.orientation).transposes && form.plane().width != form.size) {
    square = SquareImage(form, true);
    traits = decode_rows(bytes, path, form.background, square);
  }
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
