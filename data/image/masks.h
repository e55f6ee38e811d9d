// Segmentation masks stored as images. A pixel's label is its palette index (PNG), its grey value, or its
// colour. Masks get the centre crop of their images and are resized by nearest neighbour.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <mutex>
#include <set>
#include <string>
#include <vector>

#include "data/codec/codec.h"
#include "data/dataset.h"

namespace lockstep::data {

/// Converts the masks of one dataset: survey() all of them, decide(), then load() each.
class MaskConverter {
 public:
  explicit MaskConverter(std::int64_t size) : size_(size) {}

  /// Collects the values of a mask. Thread-safe. An unreadable file is left for load() to report.
  void survey(const std::string& path);
  /// Assigns classes to the values. Throws Fault::data if they cannot be labels.
  void decide();

  [[nodiscard]] TensorSpec tensor() const;
  [[nodiscard]] std::int64_t classes() const noexcept { return classes_; }
  /// "#rrggbb" for colours; otherwise empty.
  [[nodiscard]] const std::vector<std::string>& class_names() const noexcept { return names_; }
  [[nodiscard]] const std::vector<std::string>& notes() const noexcept { return notes_; }

  /// Writes one sample of tensor(). Thread-safe. Throws Fault::data if the mask is unreadable or does not
  /// have the proportions of its image.
  void load(const std::string& path, const ImageTraits& image, std::byte* into) const;

 private:
  void number_colours();
  void keep_values();

  std::int64_t size_, classes_ = 0;
  std::mutex lock_;  ///< guards the following three during the survey
  std::set<std::uint32_t> values_;
  std::string colour_mask_, indexed_mask_;         ///< the first of each kind by name, for errors
  std::map<std::uint32_t, std::uint16_t> labels_;  ///< by value
  Dtype dtype_ = Dtype::u8;
  std::vector<std::string> names_, notes_;
};

}  // namespace lockstep::data
