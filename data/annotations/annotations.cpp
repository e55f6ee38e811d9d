#include "data/annotations/annotations.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <filesystem>
#include <limits>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/text_file.h"
#include "data/io/utf8.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

/// Every sample is padded to the largest number of boxes. Crowd-counting sets have up to 20,000.
constexpr std::size_t kMostBoxesPerImage = 50'000;
constexpr double kLongestStatedSide = 1e9;

}  // namespace

std::int32_t Annotations::category(const std::string& id) {
  const auto [known, is_new] = category_of_id_.try_emplace(id, static_cast<std::int32_t>(categories.size()));
  if (is_new) categories.push_back({id, ""});
  if (std::ssize(categories) > kMostAnnotatedClasses)
    throw Error(Fault::data, fmt::format("the annotations have more than {} classes", kMostAnnotatedClasses),
                "check the class of each box; --label-column selects it in a table");
  return known->second;
}

void Annotations::add_box(AnnotatedImage& image, const AnnotatedBox& box, const std::string& origin) {
  if (image.boxes.size() == kMostBoxesPerImage || ++boxes_ > kMostAnnotations)
    throw Error(Fault::data,
                fmt::format("'{}' exceeds the limit of {} boxes per image or {} in total", origin,
                            kMostBoxesPerImage, kMostAnnotations),
                "cut the images into tiles, or import the dataset in parts");
  image.boxes.push_back(box);
}

bool fits_in(const AnnotatedBox& box, PlaneSize size, double slack) {
  return std::min(box.xmin, box.ymin) >= -slack && box.xmax <= static_cast<double>(size.width) + slack &&
         box.ymax <= static_cast<double>(size.height) + slack;
}

std::optional<double> annotation_number(std::string_view text) {
  std::string plain(text.substr(text.starts_with('+') ? 1 : 0));
  std::ranges::replace(plain, ',', '.');
  double number = 0;
  const auto [end, failure] = std::from_chars(plain.data(), plain.data() + plain.size(), number);
  const bool valid = failure == std::errc{} && end == plain.data() + plain.size() &&
                     std::abs(number) <= std::numeric_limits<float>::max();
  return valid ? std::optional(number) : std::nullopt;
}

PlaneSize stated_size(std::optional<double> height, std::optional<double> width) {
  const auto plausible = [](double side) { return side >= 1 && side <= kLongestStatedSide; };
  if (!plausible(height.value_or(0)) || !plausible(width.value_or(0))) return {};
  return {std::llround(*height), std::llround(*width)};
}

std::string single_spaced(std::string_view text) {
  std::string result;
  bool gap = false;
  for (std::size_t at = 0; at < text.size();) {
    const auto [value, bytes] = code_point_at(text, at);
    const bool space = bytes > 0 && (value <= ' ' || value == 0xa0 || (value >= 0x2000 && value <= 0x200a) ||
                                     value == 0x202f || value == 0x3000 || value == 0xfeff);
    const std::size_t length = std::max<std::size_t>(1, bytes);
    if (!space) result.append(gap && !result.empty() ? " " : "").append(text.substr(at, length));
    gap = space;
    at += length;
  }
  return result;
}

std::string read_annotation_text(const std::string& path, std::size_t most_bytes) {
  TextFile file(path, "auto");
  std::string text;
  while (file.read(text)) {
    if (text.size() > most_bytes)
      throw Error(Fault::data, fmt::format("'{}' exceeds the size limit of {} bytes", path, most_bytes),
                  "check that it is the right file");
  }
  unify_line_ends(text, 0);
  return text;
}

std::vector<std::string_view> split_at(std::string_view text, std::string_view separators) {
  std::vector<std::string_view> parts;
  for (std::size_t start = 0; start <= text.size();) {
    const std::size_t end = std::min(text.find_first_of(separators, start), text.size());
    parts.push_back(text.substr(start, end - start));
    start = end + 1;
  }
  return parts;
}

std::string annotation_extension(const std::string& path) {
  return std::filesystem::path(without_compression_suffix(to_lower_ascii(path))).extension().string();
}

}  // namespace lockstep::data
