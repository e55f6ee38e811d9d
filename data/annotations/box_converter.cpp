#include "data/annotations/box_converter.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/annotations/original_boxes.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kProbedAnnotatedImages = 32;
/// Tools round, and count from 0 or 1, so a box may exceed its image by this many pixels without a note.
constexpr double kBoxSlackPixels = 1;
/// In stored pixels: less than this is rounding, not a box or a cut.
constexpr double kBoxEpsilon = 1e-3;

PlaneSize swapped_sides(PlaneSize size) { return {size.width, size.height}; }

PlaneSize size_when_upright(const ImageTraits& traits) {
  const PlaneSize stored{traits.height, traits.width};
  return exif_transform(traits.orientation).transposes ? swapped_sides(stored) : stored;
}

bool all_fit_in(const AnnotatedImage& image, PlaneSize size) {
  return std::ranges::all_of(image.boxes,
                             [&](const AnnotatedBox& box) { return fits_in(box, size, kBoxSlackPixels); });
}

bool states_other_size(const AnnotatedImage& image, PlaneSize upright) {
  return image.stated.height > 0 && image.stated != upright && image.stated != swapped_sides(upright);
}

/// Positive if the image seems to have been resized after it was annotated, negative if the stated size is
/// wrong.
double evidence_of_resizing(const AnnotatedImage& image, PlaneSize upright) {
  if (!states_other_size(image, upright) || image.boxes.empty()) return 0;
  const bool stated = all_fit_in(image, image.stated), actual = all_fit_in(image, upright);
  if (stated != actual) return stated ? 1 : -1;
  // The boxes of an enlarged image fit both sizes, so any box beyond the stated size outweighs this.
  const double down = static_cast<double>(upright.height) / static_cast<double>(image.stated.height);
  const double across = static_cast<double>(upright.width) / static_cast<double>(image.stated.width);
  return stated && down > 1 && std::abs(down / across - 1) < 0.01 ? 0.5 / kProbedAnnotatedImages : 0;
}

bool were_resized(const BoxListing& boxes, const ImageListing& listing) {
  std::vector<const ListedImage*> sized;
  for (const ListedSplit& split : listing.splits)
    for (const ListedImage& image : split.images)
      if (boxes.images[image.annotation].stated.height > 0) sized.push_back(&image);
  double evidence = 0;
  for (std::size_t i = 0; i < sized.size(); i += 1 + sized.size() / kProbedAnnotatedImages) {
    try {
      float pixel = 0;
      const ImageTraits traits = load_square(read_image(sized[i]->path), sized[i]->path,
                                             {1, 1, 0, Dtype::f32}, reinterpret_cast<std::byte*>(&pixel));
      evidence += evidence_of_resizing(boxes.images[sized[i]->annotation], size_when_upright(traits));
    } catch (const Error&) {
      // The import reports unreadable images.
    }
  }
  return evidence > 0;
}

void store_padded_text(const std::string& text, const TensorSpec& tensor, std::byte* into) {
  std::fill_n(into, tensor.bytes(), std::byte{0});
  std::ranges::copy(std::as_bytes(std::span(text)), into);
}

bool is_ignored_box(const AnnotatedBox& box) { return box.crowd || box.difficult; }

/// Appends a row of the form of original_boxes.h.
void append_marked_box(const LabelledBox& box, const AnnotatedBox& flags, std::vector<float>& rows) {
  const float mark = flags.crowd ? kCrowdMark : flags.difficult ? kDifficultMark : 0;
  rows.insert(rows.end(), {box.ymin, box.xmin, box.ymax, box.xmax, static_cast<float>(box.label), mark});
}

void store_padded_rows(std::vector<float> rows, const TensorSpec& tensor, std::byte* into) {
  rows.resize(static_cast<std::size_t>(tensor.shape.count()), -1);
  std::memcpy(into, rows.data(), tensor.bytes());
}

}  // namespace

BoxConverter::BoxConverter(const BoxListing& boxes, const ImageListing& listing, const SquareFormat& form)
    : boxes_(boxes), form_(form), resized_(!boxes.relative && were_resized(boxes, listing)) {
  std::int64_t rows = 1, all_rows = 1, ignored_rows = 0, id_bytes = 1, name_bytes = 1;
  for (const AnnotatedImage& image : boxes.images) {
    rows = std::max<std::int64_t>(rows, std::ssize(image.boxes));
    all_rows = std::max<std::int64_t>(all_rows, std::ssize(image.boxes) + std::ssize(image.untrained));
    ignored_rows = std::max<std::int64_t>(
        ignored_rows, std::ranges::count_if(image.boxes, is_ignored_box) + std::ssize(image.untrained));
    id_bytes = std::max<std::int64_t>(id_bytes, std::ssize(image.id));
    name_bytes = std::max<std::int64_t>(name_bytes, std::ssize(image.name));
  }
  const std::string original = std::string(kOriginalGroup) + "/";
  tensors_ = {{"boxes", Dtype::f32, Shape{rows, kBoxColumns}},
              {original + "boxes", Dtype::f32, Shape{all_rows, kOriginalBoxColumns}},
              {original + "size", Dtype::i32, Shape{2}},
              {original + "id", Dtype::u8, Shape{id_bytes}},
              {original + "file", Dtype::u8, Shape{name_bytes}}};
  if (ignored_rows > 0)
    tensors_.push_back({original + kIgnoredBoxes, Dtype::f32, Shape{ignored_rows, kOriginalBoxColumns}});
}

BoxConverter::Frame BoxConverter::frame_of(const AnnotatedImage& image, const ImageTraits& traits) const {
  const PlaneSize upright = size_when_upright(traits), stored{traits.height, traits.width};
  // The boxes decide if they fit only one of the two, because tools may take the size from the file's header.
  const bool fits_stored = all_fit_in(image, stored);
  const bool boxes_decide = fits_stored != all_fit_in(image, upright) && !states_other_size(image, upright);
  if (stored != upright && (boxes_decide ? fits_stored : image.stated == stored)) {
    count(kUnrotated);
    return {stored, traits.orientation};
  }
  if (traits.orientation != 1) count(kAssumedUpright);
  if (boxes_.relative || image.stated.height == 0 || image.stated == upright) return {upright};
  const bool rescales = states_other_size(image, upright) &&
                        (resized_ || (all_fit_in(image, image.stated) && !all_fit_in(image, upright)));
  count(rescales ? kRescaled : kWrongSize);
  return {rescales ? image.stated : upright};
}

std::optional<LabelledBox> BoxConverter::convert(const AnnotatedBox& box, const Frame& frame,
                                                 PlaneSize upright, bool trained) const {
  const auto count = [&](Count what) { counts_.at(what) += trained ? 1 : 0; };
  const auto dropped = [&](Count why) {
    count(why);
    return std::nullopt;
  };
  if (box.xmin == box.xmax || box.ymin == box.ymax) return dropped(kWithoutArea);
  // An extent as fractions of the image.
  using Extent = std::array<double, 2>;
  const auto extent = [](double low, double high, std::int64_t pixels, bool flipped) {
    const auto at = [&](double value) { return std::clamp(value / static_cast<double>(pixels), 0.0, 1.0); };
    return flipped ? Extent{1 - at(high), 1 - at(low)} : Extent{at(low), at(high)};
  };
  const ExifTransform turn = exif_transform(frame.orientation);
  Extent y = extent(box.ymin, box.ymax, frame.size.height, turn.flips_rows);
  Extent x = extent(box.xmin, box.xmax, frame.size.width, turn.flips_columns);
  if (turn.transposes) std::swap(y, x);
  if (y[0] == y[1] || x[0] == x[1]) return dropped(kOutside);
  if (!fits_in(box, frame.size, kBoxSlackPixels)) count(kClipped);

  const auto [window, size, top, left] = place_image(upright, form_.plane(), form_.fit);
  bool cut = false;
  const auto place = [&](Extent& ends, std::int64_t pixels, double start, double length,
                         std::int64_t stored) {
    for (double& end : ends) {
      const double moved = (end * static_cast<double>(pixels) - start) * static_cast<double>(stored) / length;
      end = std::clamp(moved, 0.0, static_cast<double>(stored));
      cut = cut || std::abs(end - moved) > kBoxEpsilon;
    }
  };
  place(y, upright.height, window.top, window.height, size.height);
  place(x, upright.width, window.left, window.width, size.width);
  if (y[1] - y[0] < kBoxEpsilon || x[1] - x[0] < kBoxEpsilon) return dropped(cut ? kCropped : kWithoutArea);
  if (cut) count(kCut);
  count(kStored);
  const auto shifted = [](double value, std::int64_t by) {
    return static_cast<float>(value + static_cast<double>(by));
  };
  return LabelledBox{shifted(y[0], top), shifted(x[0], left), shifted(y[1], top), shifted(x[1], left),
                     box.category};
}

void BoxConverter::load(const ListedImage& image, const ImageTraits& traits,
                        std::span<std::byte* const> into) const {
  const AnnotatedImage& annotated = boxes_.images[image.annotation];
  const Frame frame = frame_of(annotated, traits);
  const double height = boxes_.relative ? static_cast<double>(frame.size.height) : 1;
  const double width = boxes_.relative ? static_cast<double>(frame.size.width) : 1;
  std::vector<LabelledBox> kept;
  std::vector<float> original, ignored;
  const auto add = [&](const AnnotatedBox& each, bool trained) {
    const AnnotatedBox box{each.xmin * width, each.ymin * height, each.xmax * width, each.ymax * height,
                           each.category};
    append_marked_box({static_cast<float>(box.ymin), static_cast<float>(box.xmin),
                       static_cast<float>(box.ymax), static_cast<float>(box.xmax), box.category},
                      each, original);
    if (each.crowd) count(kCrowd);
    const auto converted = convert(box, frame, size_when_upright(traits), trained);
    if (converted && trained) kept.push_back(*converted);
    if (converted && is_ignored_box(each)) append_marked_box(*converted, each, ignored);
  };
  for (const AnnotatedBox& each : annotated.boxes) add(each, !each.crowd);
  for (const AnnotatedBox& each : annotated.untrained) add(each, false);
  std::vector<float> target(static_cast<std::size_t>(tensors_[0].shape.count()));
  write_boxes(kept, target);
  const std::array size{static_cast<std::int32_t>(frame.size.height),
                        static_cast<std::int32_t>(frame.size.width)};
  std::memcpy(into[0], target.data(), tensors_[0].bytes());
  store_padded_rows(std::move(original), tensors_[1], into[1]);
  std::memcpy(into[2], size.data(), tensors_[2].bytes());
  store_padded_text(annotated.id, tensors_[3], into[3]);
  store_padded_text(annotated.name, tensors_[4], into[4]);
  if (tensors_.size() > 5) store_padded_rows(std::move(ignored), tensors_[5], into[5]);
}

void BoxConverter::require_usable_boxes() const {
  const std::int64_t unusable = counts_[kOutside] + counts_[kWithoutArea];
  const std::int64_t usable = counts_[kStored] + counts_[kCropped];
  if (unusable > usable)
    throw Error(
        Fault::data,
        fmt::format("{} of {} boxes have no area or are outside their images", unusable, unusable + usable),
        "check that the annotations belong to these images; --box-coordinates and --box-columns set their "
        "format");
}

void BoxConverter::describe(SetWriter& writer, const ImageListing& listing) const {
  constexpr std::array<const char*, kCounts> kSentences{
      "box(es) are stored",
      "crowd region(s) are not trained on; evaluation ignores detections in them",
      "box(es) have no area and are dropped",
      "box(es) are outside their image and are dropped",
      "box(es) extend beyond their image and are clipped",
      "box(es) are outside the centre crop and are dropped; --fit pad keeps the whole image",
      "box(es) are cut by the centre crop; --fit pad keeps the whole image",
      "image(s) were annotated without their EXIF orientation, so their boxes are rotated with them",
      "image(s) with an EXIF orientation are assumed to have been annotated upright",
      "image(s) have another size than their annotations state, so their boxes are rescaled",
      "image(s) have another size than their annotations state; the boxes are read as pixels of the actual "
      "image"};
  for (std::size_t i = 0; i < kCounts; ++i)
    if (const std::int64_t number = counts_.at(i); number > 0 || i == kStored)
      writer.note(fmt::format("{} {}", number, kSentences.at(i)));
  for (const ListedSplit& split : listing.splits) {
    // A sampled test split has the ids of the training split.
    auto ids = boxes_.category_ids.find(split.name);
    if (ids == boxes_.category_ids.end()) ids = boxes_.category_ids.find("train");
    if (ids == boxes_.category_ids.end()) continue;
    std::string lines;
    for (const auto& [id, label] : ids->second) lines += fmt::format("{} {}\n", label, single_spaced(id));
    writer.fact(kCategoryIdsFact + split.name, lines);
  }
}

}  // namespace lockstep::data
