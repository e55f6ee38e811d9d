#include "data/image/masks.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/image_tree.h"
#include "data/image/square_image.h"

namespace lockstep::data {
namespace {

/// Marks the value 0xRRGGBB of a pixel that is not grey.
constexpr std::uint32_t kColourBit = 1U << 24;
/// More colours than this come from antialiasing or lossy compression.
constexpr std::size_t kMostMaskColours = 255;
constexpr std::uint32_t kLargestMaskValue = 65535;

class MaskPixels final : public RowReceiver {
 public:
  explicit MaskPixels(const std::string& path) : path_(path) {
    const std::vector<std::byte> bytes = read_image(path);
    const std::string_view format = image_format(bytes);
    if (format == "JPEG")
      throw Error(Fault::data,
                  fmt::format("the mask '{}' is a JPEG, whose lossy compression changes labels", path),
                  "use PNG masks; for black-and-white ones: mogrify -format png -threshold 50% FILES");
    traits = decode_rows(bytes, path, 0, *this);
    indexed = traits.palette && format == "PNG";
  }

  [[nodiscard]] bool wants_indices() const noexcept override { return true; }
  void begin(std::int64_t rows, std::int64_t columns) override {
    expect_room(path_, rows, columns, rows * columns * static_cast<std::int64_t>(sizeof(std::uint32_t)));
    height = rows;
    width = columns;
  }
  void row(const std::uint8_t* pixels) override {
    for (std::int64_t i = 0; i < width; ++i, pixels += 3) add(pixels[0], pixels[1], pixels[2]);
  }
  void typed_row(std::span<const float> pixels, Dtype dtype) override {
    if (dtype == Dtype::u8) return RowReceiver::typed_row(pixels, dtype);
    for (std::size_t i = 0; i < pixels.size(); i += 3) {
      const float value = pixels[i];
      if (value != pixels[i + 1] || value != pixels[i + 2] || value != std::floor(value) || value < 0 ||
          value > static_cast<float>(kLargestMaskValue))
        throw Error(Fault::data,
                    fmt::format("the mask '{}' contains {}, which is not a class index", path_, value),
                    "store masks as greyscale or palette images, with integers from 0 to 65535");
      values.push_back(static_cast<std::uint32_t>(value));
    }
  }

  std::int64_t height = 0, width = 0;
  std::vector<std::uint32_t> values;
  ImageTraits traits;
  bool indexed = false;

 private:
  void add(std::uint32_t red, std::uint32_t green, std::uint32_t blue) {
    values.push_back(red == green && red == blue ? red : kColourBit | red << 16 | green << 8 | blue);
  }
  const std::string& path_;
};

/// Up to the rounding of the smaller one's sides.
bool same_proportions(PlaneSize one, PlaneSize other) {
  const std::int64_t slack = std::max({one.height, one.width, other.height, other.width});
  const bool rescaled = one.height != other.height && one.width != other.width;
  return one == other || (rescaled && std::abs(one.height * other.width - one.width * other.height) < slack);
}

PlaneSize upright_size(PlaneSize size, int orientation) {
  return orientation >= 5 ? PlaneSize{size.width, size.height} : size;
}

/// A mask belongs to the upright image, unless only the stored pixels of the image have its proportions.
int mask_orientation(const std::string& path, const MaskPixels& mask, const ImageTraits& image) {
  const PlaneSize own{mask.height, mask.width}, stored{image.height, image.width};
  const int orientation = mask.traits.orientation;
  if (same_proportions(upright_size(own, orientation), upright_size(stored, image.orientation)))
    return orientation;
  if (orientation == 1 && same_proportions(own, stored)) return image.orientation;
  throw Error(Fault::data,
              fmt::format("the mask '{}' has {} x {} pixels, but its image has {} x {}", path, own.width,
                          own.height, stored.width, stored.height),
              "give each mask the size of its image");
}

void keep_first_name(std::string& first, const std::string& path) {
  if (first.empty() || path < first) first = path;
}

}  // namespace

void MaskConverter::survey(const std::string& path) {
  try {
    MaskPixels mask(path);
    mask.values.erase(std::unique(mask.values.begin(), mask.values.end()), mask.values.end());
    const std::set<std::uint32_t> own(mask.values.begin(), mask.values.end());
    const std::scoped_lock hold(lock_);
    if (values_.size() <= kLargestMaskValue + 1) values_.insert(own.begin(), own.end());
    if (*own.rbegin() >= kColourBit) keep_first_name(colour_mask_, path);
    if (mask.indexed || mask.traits.dtype != Dtype::u8) keep_first_name(indexed_mask_, path);
  } catch (const Error&) {
    // Reported when the mask is loaded.
  }
}

void MaskConverter::decide() {
  if (values_.empty()) return;
  colour_mask_.empty() ? keep_values() : number_colours();
}

void MaskConverter::number_colours() {
  if (!indexed_mask_.empty())
    throw Error(
        Fault::data,
        fmt::format("the mask '{}' holds colours, but '{}' holds class indices", colour_mask_, indexed_mask_),
        "store all masks in the same way");
  if (values_.size() > kMostMaskColours)
    throw Error(
        Fault::data,
        fmt::format("the masks, such as '{}', have more than {} colours", colour_mask_, kMostMaskColours),
        "check that --masks names the masks, and save them without antialiasing or lossy compression");
  std::map<std::uint32_t, std::uint32_t> by_colour;
  for (const std::uint32_t value : values_)
    by_colour[value >= kColourBit ? value - kColourBit : value * 0x010101] = value;
  for (const auto& [colour, value] : by_colour) {
    labels_[value] = static_cast<std::uint16_t>(classes_++);
    names_.push_back(fmt::format("#{:06x}", colour));
  }
  notes_.push_back(fmt::format("the {} colours of the masks are the classes, in this order: {}", classes_,
                               abbreviated_list(names_, 32)));
}

void MaskConverter::keep_values() {
  const std::uint32_t largest = *values_.rbegin();
  const std::uint32_t below = values_.size() > 1 ? *std::next(values_.rbegin()) : 0;
  const bool white = (largest == 255 || largest == kLargestMaskValue) && below + 1 < largest;
  for (const std::uint32_t value : values_) labels_[value] = static_cast<std::uint16_t>(value);
  if (white && below == 0) {
    labels_[largest] = 1;
    classes_ = 2;
    return notes_.push_back(
        fmt::format("the masks contain only 0 and {}: they are stored as classes 0 and 1", largest));
  }
  if (largest > 255) dtype_ = Dtype::u16;
  classes_ = 1 + static_cast<std::int64_t>(white ? below : largest);
  if (white)
    notes_.push_back(fmt::format(
        "the masks contain {0}, which is not counted as a class: train with data.ignore_label: {0}",
        largest));
  std::vector<std::string> used;
  for (const std::uint32_t value : values_) used.push_back(std::to_string(value));
  if (std::ssize(used) - (white ? 1 : 0) < classes_)
    notes_.push_back(
        fmt::format("mask values are class indices, so there are {} classes, but only these values occur: {}",
                    classes_, abbreviated_list(used, 32)));
}

TensorSpec MaskConverter::tensor() const { return {"mask", dtype_, Shape{size_, size_}}; }

void MaskConverter::load(const std::string& path, const ImageTraits& image, std::byte* into) const {
  const MaskPixels mask(path);
  const int orientation = mask_orientation(path, mask, image);
  const std::int64_t side = std::min(mask.height, mask.width);
  const auto nearest = [&](std::int64_t pixel, std::int64_t extent) {
    return ((extent - side) * size_ + (2 * pixel + 1) * side) / (2 * size_);
  };
  for (std::int64_t i = 0; i < size_ * size_; ++i) {
    const std::int64_t place = unoriented_pixel(orientation, size_, i);
    const std::int64_t row = nearest(place / size_, mask.height), column = nearest(place % size_, mask.width);
    const auto found = labels_.find(mask.values[static_cast<std::size_t>(row * mask.width + column)]);
    if (found == labels_.end())
      throw Error(Fault::data, fmt::format("'{}' was modified while it was being read", path),
                  "import the images again");
    if (dtype_ == Dtype::u8) into[i] = static_cast<std::byte>(found->second);
    if (dtype_ == Dtype::u16) std::memcpy(into + 2 * i, &found->second, 2);
  }
}

}  // namespace lockstep::data
