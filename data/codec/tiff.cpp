// TIFF through libtiff. Greyscale and RGB samples of 8 bits or more are read directly, which keeps their
// depth; libtiff's RGBA interface converts everything else (palette, YCbCr, CMYK, bilevel). A band is one
// strip or one row of tiles; only one band is in memory at a time.
#include <algorithm>
#include <array>
#include <cmath>
#include <cstdarg>
#include <cstdio>
#include <cstring>
#include <memory>
#include <mutex>

#include <tiffio.h>

#include <spdlog/fmt/fmt.h>

#include "data/codec/codec.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kLongestSide = 1'000'000;  ///< as in libpng

/// libtiff before 4.5 has only process-wide error handlers.
thread_local std::array<char, 1024> last_error;

[[gnu::format(printf, 2, 0)]] void record_error(const char*, const char* format, va_list arguments) {
  std::vsnprintf(last_error.data(), last_error.size(), format, arguments);
}

struct MemoryFile {
  std::span<const std::byte> bytes;
  toff_t position = 0;
};

TIFF* open_tiff(MemoryFile& memory) {
  static std::once_flag handlers;
  std::call_once(handlers, [] {
    TIFFSetErrorHandler(record_error);
    TIFFSetWarningHandler(nullptr);
  });
  last_error[0] = '\0';
  const auto read = [](thandle_t handle, void* into, tmsize_t count) {
    auto& file = *static_cast<MemoryFile*>(handle);
    const auto rest = file.bytes.subspan(std::min<toff_t>(file.position, file.bytes.size()));
    count = std::min<tmsize_t>(count, std::ssize(rest));
    std::copy_n(rest.begin(), count, static_cast<std::byte*>(into));
    file.position += static_cast<toff_t>(count);
    return count;
  };
  const auto seek = [](thandle_t handle, toff_t offset, int whence) {
    auto& file = *static_cast<MemoryFile*>(handle);
    return file.position = offset + (whence == SEEK_CUR   ? file.position
                                     : whence == SEEK_END ? file.bytes.size()
                                                          : 0);
  };
  const auto size = [](thandle_t handle) -> toff_t { return static_cast<MemoryFile*>(handle)->bytes.size(); };
  // libtiff does not write to the mapping of a file that is open for reading.
  const auto map = [](thandle_t handle, void** base, toff_t* length) {
    const auto bytes = static_cast<MemoryFile*>(handle)->bytes;
    *base = const_cast<std::byte*>(bytes.data());
    *length = bytes.size();
    return 1;
  };
  const auto write = [](thandle_t, void*, tmsize_t) -> tmsize_t { return 0; };
  return TIFFClientOpen(
      "TIFF", "r", &memory, read, write, seek, [](thandle_t) { return 0; }, size, map, nullptr);
}

template <class T>
float sample_at(const std::uint8_t* row, std::int64_t index) {
  T value;
  std::memcpy(static_cast<void*>(&value), row + static_cast<std::size_t>(index) * sizeof(T), sizeof(T));
  return static_cast<float>(value);
}

template <int kBits>
float packed_sample_at(const std::uint8_t* row, std::int64_t index) {
  unsigned value = 0;
  for (std::int64_t bit = index * kBits; bit < (index + 1) * kBits; ++bit)
    value = value << 1 | (row[bit / 8] >> (7 - bit % 8) & 1U);
  return static_cast<float>(value);
}

struct SampleType {
  int format, bits;
  Dtype dtype;
  float (*read)(const std::uint8_t*, std::int64_t);
};

constexpr SampleType kSampleTypes[] = {
    {SAMPLEFORMAT_UINT, 8, Dtype::u8, sample_at<std::uint8_t>},
    {SAMPLEFORMAT_UINT, 10, Dtype::u16, packed_sample_at<10>},
    {SAMPLEFORMAT_UINT, 12, Dtype::u16, packed_sample_at<12>},
    {SAMPLEFORMAT_UINT, 14, Dtype::u16, packed_sample_at<14>},
    {SAMPLEFORMAT_UINT, 16, Dtype::u16, sample_at<std::uint16_t>},
    {SAMPLEFORMAT_UINT, 32, Dtype::f32, sample_at<std::uint32_t>},
    {SAMPLEFORMAT_INT, 8, Dtype::f32, sample_at<std::int8_t>},
    {SAMPLEFORMAT_INT, 16, Dtype::f32, sample_at<std::int16_t>},
    {SAMPLEFORMAT_INT, 32, Dtype::f32, sample_at<std::int32_t>},
    {SAMPLEFORMAT_IEEEFP, 16, Dtype::f32, sample_at<F16>},
    {SAMPLEFORMAT_IEEEFP, 32, Dtype::f32, sample_at<float>},
    {SAMPLEFORMAT_IEEEFP, 64, Dtype::f32, sample_at<double>},
};

class TiffDecoder {
 public:
  TiffDecoder(TIFF* tiff, const std::string& path, std::uint8_t background, RowReceiver& rows)
      : tiff_(tiff), path_(path), background_(background), rows_(rows) {}

  ImageTraits decode() {
    if (std::min({width_, block_width_, band_height_}) < 1 ||
        std::max({width_, height_, block_width_}) > kLongestSide)
      throw damaged_image(path_, "TIFF",
                          fmt::format("its size of {} x {} pixels is invalid", width_, height_));
    const int format = field(TIFFTAG_SAMPLEFORMAT), bits = field(TIFFTAG_BITSPERSAMPLE);
    const auto* const type = std::ranges::find_if(
        kSampleTypes, [&](const SampleType& each) { return each.format == format && each.bits == bits; });
    traits_.orientation = field(TIFFTAG_ORIENTATION);
    traits_.palette = photometric_ == PHOTOMETRIC_PALETTE;
    traits_.cmyk = photometric_ == PHOTOMETRIC_SEPARATED;
    traits_.grey = photometric_ <= PHOTOMETRIC_RGB && samples_ < 3;
    const std::uint64_t block = tiled_ ? TIFFTileSize64(tiff_) : TIFFStripSize64(tiff_);
    // The upper bound keeps the products below from overflowing.
    block_bytes_ = static_cast<std::int64_t>(std::min<std::uint64_t>(block, 1024 * kMostImageBytes));
    expect_room(path_, height_, width_, block_bytes_);
    if (photometric_ <= PHOTOMETRIC_RGB && type != std::end(kSampleTypes)) {
      read_samples(*type);
    } else {
      read_converted();
    }
    traits_.more_frames = TIFFReadDirectory(tiff_) != 0 &&
                          (field<std::uint32_t>(TIFFTAG_SUBFILETYPE) & FILETYPE_REDUCEDIMAGE) == 0;
    return traits_;
  }

 private:
  template <class T = std::uint16_t>
  [[nodiscard]] T field(std::uint32_t tag, T value = 0) const {
    TIFFGetFieldDefaulted(tiff_, tag, &value);
    return value;
  }

  [[nodiscard]] Error damaged() const { return damaged_image(path_, "TIFF", last_error.data()); }

  /// The kind of the sample after the colours. Throws for multispectral images.
  [[nodiscard]] int alpha_kind() const {
    std::uint16_t count = 0;
    std::uint16_t* kinds = nullptr;
    TIFFGetFieldDefaulted(tiff_, TIFFTAG_EXTRASAMPLES, &count, &kinds);
    const int kind = count > 0 && samples_ % 2 == 0 ? kinds[count - 1] : EXTRASAMPLE_UNSPECIFIED;
    if (samples_ <= 4 && (samples_ % 2 == 1 || kind != EXTRASAMPLE_UNSPECIFIED ||
                          (samples_ == 4 && photometric_ == PHOTOMETRIC_RGB)))
      return kind;
    throw Error(Fault::data,
                fmt::format("'{}' has {} bands; images must be greyscale or RGB", path_, samples_),
                "save multispectral images as an array [N, bands, height, width] and use `lockstep data "
                "import numpy`");
  }

  /// Reads the strips or tiles of the band at row `top`, plane by plane and from left to right.
  void read_band(std::int64_t top, std::uint8_t* into) const {
    const auto y = static_cast<std::uint32_t>(top);
    for (int each = 0; each < planes_; ++each) {
      const auto plane = static_cast<std::uint16_t>(each);
      for (std::int64_t x = 0; x < width_; x += block_width_, into += block_bytes_) {
        const tmsize_t got =
            tiled_ ? TIFFReadTile(tiff_, into, static_cast<std::uint32_t>(x), y, 0, plane)
                   : TIFFReadEncodedStrip(tiff_, TIFFComputeStrip(tiff_, y, plane), into, block_bytes_);
        if (got < 0) throw damaged();
      }
    }
  }

  void read_samples(const SampleType& type) {
    const int alpha = alpha_kind();
    traits_.dtype = type.dtype;
    traits_.extra_band = samples_ == 4 && alpha == EXTRASAMPLE_UNSPECIFIED;
    const std::int64_t plane_bytes = (width_ + block_width_ - 1) / block_width_ * block_bytes_;
    const std::int64_t row_bytes = tiled_ ? TIFFTileRowSize(tiff_) : TIFFScanlineSize(tiff_);
    if (plane_bytes == 0) throw damaged();
    expect_room(path_, height_, width_, planes_ * plane_bytes);
    const auto band =
        std::make_unique_for_overwrite<std::uint8_t[]>(static_cast<std::size_t>(planes_ * plane_bytes));
    const auto white =
        static_cast<float>(type.format == SAMPLEFORMAT_IEEEFP
                               ? 1
                               : std::exp2(type.bits - (type.format == SAMPLEFORMAT_INT ? 1 : 0)) - 1);
    std::vector<float> line(static_cast<std::size_t>(3 * width_));
    rows_.begin(height_, width_);
    for (std::int64_t y = 0; y < height_; ++y) {
      if (y % band_height_ == 0) read_band(y, band.get());
      for (std::int64_t x = 0; x < width_; ++x) {
        const std::uint8_t* const row =
            band.get() + x / block_width_ * block_bytes_ + y % band_height_ * row_bytes;
        const auto sample = [&](int index) {
          return planes_ > 1 ? type.read(row + index * plane_bytes, x % block_width_)
                             : type.read(row, x % block_width_ * samples_ + index);
        };
        const float opacity = alpha == EXTRASAMPLE_UNSPECIFIED ? 1 : sample(samples_ - 1) / white;
        traits_.transparent |= opacity != 1;
        for (int channel = 0; channel < 3; ++channel) {
          float value = sample(traits_.grey ? 0 : channel);
          if (photometric_ == PHOTOMETRIC_MINISWHITE) value = white - value;
          if (alpha == EXTRASAMPLE_UNASSALPHA) value *= opacity;
          line[static_cast<std::size_t>(3 * x + channel)] =
              value + (1 - opacity) * white * static_cast<float>(background_) / 255;
        }
      }
      if (!std::ranges::all_of(line, [](float value) { return std::isfinite(value); }))
        throw Error(Fault::data, fmt::format("'{}' contains NaN or Inf in row {}", path_, y),
                    "replace the missing values");
      rows_.typed_row(line, type.dtype);
    }
  }

  void read_converted() {
    expect_room(path_, height_, width_, 4 * width_ * band_height_);
    TIFFRGBAImage image{};
    if (TIFFRGBAImageBegin(&image, tiff_, 1, last_error.data()) == 0)
      throw Error(Fault::data,
                  fmt::format("'{}' is an unsupported kind of TIFF: {}", path_, last_error.data()),
                  kConvertImageHint);
    const std::unique_ptr<TIFFRGBAImage, decltype(&TIFFRGBAImageEnd)> release(&image, TIFFRGBAImageEnd);
    image.req_orientation = image.orientation;  // the caller rotates the image
    const auto band =
        std::make_unique_for_overwrite<std::uint32_t[]>(static_cast<std::size_t>(width_ * band_height_));
    std::vector<std::uint8_t> line;
    rows_.begin(height_, width_);
    for (std::int64_t y = 0; y < height_; ++y) {
      image.row_offset = static_cast<int>(y);
      const auto count = static_cast<std::uint32_t>(std::min(band_height_, height_ - y));
      if (y % band_height_ == 0 && TIFFRGBAImageGet(&image, band.get(), image.width, count) == 0)
        throw damaged();
      line.clear();
      for (const std::uint32_t pixel : std::span(band.get() + y % band_height_ * width_, image.width))
        for (const std::uint32_t value : {TIFFGetR(pixel), TIFFGetG(pixel), TIFFGetB(pixel)})
          line.push_back(static_cast<std::uint8_t>(value));
      rows_.row(line.data());
    }
  }

  TIFF* tiff_;
  const std::string& path_;
  std::uint8_t background_;
  RowReceiver& rows_;
  bool tiled_ = TIFFIsTiled(tiff_) != 0;
  int photometric_ = field<std::uint16_t>(TIFFTAG_PHOTOMETRIC, PHOTOMETRIC_MINISBLACK);
  int samples_ = field(TIFFTAG_SAMPLESPERPIXEL);
  int planes_ = field(TIFFTAG_PLANARCONFIG) == PLANARCONFIG_SEPARATE ? samples_ : 1;
  std::int64_t width_ = field<std::uint32_t>(TIFFTAG_IMAGEWIDTH);
  std::int64_t height_ = field<std::uint32_t>(TIFFTAG_IMAGELENGTH);
  std::int64_t block_width_ = tiled_ ? field<std::uint32_t>(TIFFTAG_TILEWIDTH) : width_;
  std::int64_t band_height_ = std::min<std::int64_t>(
      height_, field<std::uint32_t>(tiled_ ? TIFFTAG_TILELENGTH : TIFFTAG_ROWSPERSTRIP));
  std::int64_t block_bytes_ = 0;  ///< of one decoded strip or tile
  ImageTraits traits_;
};

}  // namespace

ImageTraits decode_tiff(std::span<const std::byte> bytes, const std::string& path, std::uint8_t background,
                        RowReceiver& rows) {
  MemoryFile memory{bytes};
  const std::unique_ptr<TIFF, decltype(&TIFFClose)> tiff(open_tiff(memory), TIFFClose);
  if (!tiff) throw damaged_image(path, "TIFF", last_error.data());
  return TiffDecoder(tiff.get(), path, background, rows).decode();
}

}  // namespace lockstep::data
