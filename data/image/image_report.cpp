#include "data/image/image_report.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "data/image/image_tree.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kMostReasons = 20;  ///< broken images named in an error

}  // namespace

void ImageReport::add(const std::string& path, const ImageTraits& traits) {
  ++images_;
  const std::array<bool, kTraits> has{traits.grey,
                                      traits.cmyk,
                                      traits.palette,
                                      traits.dtype == Dtype::u8,
                                      traits.dtype == Dtype::u16,
                                      traits.more_frames,
                                      traits.extra_band,
                                      traits.transparent,
                                      traits.orientation != 1,
                                      !traits.warning.empty()};
  for (std::size_t i = 0; i < kTraits; ++i) {
    if (has.at(i) && seen_.at(i).images++ == 0)
      seen_.at(i).first = i + 1 == kTraits ? path + ": " + traits.warning : path;
  }
}

void ImageReport::add_broken(std::string_view format, const Error& why) {
  const bool known =
      has_decoder(format) && std::string_view(why.what()).find("is a corrupt") != std::string_view::npos;
  ++kinds_[std::string(format.empty() ? "non-image" : known ? "corrupt" : format)];
  if (std::ranges::find(hints_, why.hint()) == hints_.end()) hints_.push_back(why.hint());
  if (reasons_.size() < kMostReasons) reasons_.emplace_back(why.what());
}

void ImageReport::add_empty(const std::string& path) { empty_.push_back(path); }

std::string ImageReport::broken_text(std::string_view separator) const {
  std::int64_t count = 0;
  std::vector<std::string> kinds;
  for (const auto& [kind, images] : kinds_) {
    kinds.push_back(fmt::format("{} {}", images, kind));
    count += images;
  }
  if (count == 1) return reasons_.front();
  std::string text = fmt::format("{} of {} images cannot be read ({})", count, count + images_,
                                 abbreviated_list(kinds, kMostReasons));
  for (const auto& reason : reasons_) text.append(separator) += reason;
  if (const auto more = count - static_cast<std::int64_t>(reasons_.size()); more > 0)
    text += fmt::format("{}and {} more", separator, more);
  return text;
}

void ImageReport::throw_if_unreadable() const {
  if (kinds_.empty()) return;
  throw Error(Fault::data, broken_text("\n  "),
              fmt::format("{}; or use --skip-broken to skip unreadable images", fmt::join(hints_, "; ")));
}

std::vector<std::string> ImageReport::notes(const std::string& background, std::int64_t channels,
                                            Dtype dtype) const {
  const std::array<std::string, kTraits> sentences{
      channels == 1 ? "" : "are greyscale and were expanded to three channels; --channels 1 stores one",
      "are CMYK and were converted to RGB",
      "use a palette and were converted to RGB",
      dtype == Dtype::u8    ? ""
      : dtype == Dtype::u16 ? "are 8-bit and were scaled to 0..65535"
                            : "are 8-bit and keep their range of 0..255",
      dtype == Dtype::u8 ? "are 16-bit and were scaled to 8 bits; --dtype u16 keeps all bits" : "",
      "have several pages or frames, of which only the first was imported",
      "have a fourth band that is not alpha and was dropped",
      fmt::format("have transparency and were composited onto {}; --background sets the colour", background),
      "were rotated or flipped according to their EXIF orientation",
      "were imported despite a decoder warning"};
  std::vector<std::string> notes;
  for (std::size_t i = 0; i < kTraits; ++i) {
    if (seen_.at(i).images == 0 || sentences.at(i).empty()) continue;
    notes.push_back(fmt::format("{} of {} images {} (first: {})", seen_.at(i).images, images_,
                                sentences.at(i), seen_.at(i).first));
  }
  if (!empty_.empty())
    notes.push_back(
        fmt::format("skipped empty files ({}): {}", empty_.size(), abbreviated_list(empty_, kMostReasons)));
  if (!kinds_.empty()) notes.push_back("skipped: " + broken_text("; "));
  return notes;
}

}  // namespace lockstep::data
