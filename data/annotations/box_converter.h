// Moves annotated boxes with their image: from the frame in which they were drawn, through the EXIF
// orientation, to the cropped or padded and resized sample.
#pragma once

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "data/annotations/box_listing.h"
#include "data/boxes.h"
#include "data/hdf5/writer.h"
#include "data/image/square_image.h"

namespace lockstep::data {

class BoxConverter {
 public:
  /// Keeps a reference to `boxes`. Decodes a few images, to find out whether they were resized after they
  /// were annotated.
  BoxConverter(const BoxListing& boxes, const ImageListing& listing, const SquareFormat& form);

  /// "boxes", then those of original_boxes.h.
  [[nodiscard]] const std::vector<TensorSpec>& tensors() const noexcept { return tensors_; }
  /// Writes one sample of each of tensors(). Thread-safe.
  void load(const ListedImage& image, const ImageTraits& traits, std::span<std::byte* const> into) const;
  /// Throws Fault::data if most boxes were unusable, because their format is then wrong.
  void require_usable_boxes() const;
  /// Writes the category ids, and notes on what happened to the boxes.
  void describe(SetWriter& writer, const ImageListing& listing) const;

 private:
  enum Count : std::uint8_t {
    kStored,
    kCrowd,
    kWithoutArea,
    kOutside,
    kClipped,
    kCropped,
    kCut,
    kUnrotated,
    kAssumedUpright,
    kRescaled,
    kWrongSize,
    kCounts
  };
  /// The image on which the boxes were drawn.
  struct Frame {
    PlaneSize size;
    int orientation = 1;  ///< what remains to be applied to the boxes
  };
  [[nodiscard]] Frame frame_of(const AnnotatedImage& image, const ImageTraits& traits) const;
  /// The notes count only boxes that are `trained` on.
  [[nodiscard]] std::optional<LabelledBox> convert(const AnnotatedBox& box, const Frame& frame,
                                                   PlaneSize upright, bool trained) const;
  void count(Count what) const { ++counts_.at(what); }

  const BoxListing& boxes_;
  SquareFormat form_;
  std::vector<TensorSpec> tensors_;
  bool resized_ = false;  ///< where the stated size differs from the image, the boxes refer to the stated one
  mutable std::array<std::atomic<std::int64_t>, kCounts> counts_{};
};

}  // namespace lockstep::data
