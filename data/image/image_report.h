// Counts and reports the images that an import converted or could not read.
#pragma once

#include <array>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "core/error.h"
#include "data/codec/codec.h"

namespace lockstep::data {

class ImageReport {
 public:
  void add(const std::string& path, const ImageTraits& traits);
  /// `format` is the result of image_format().
  void add_broken(std::string_view format, const Error& why);
  /// Empty files are skipped without an error, because published datasets contain some.
  void add_empty(const std::string& path);

  /// If any image was unreadable, throws Fault::data with the total count and the first few errors.
  void throw_if_unreadable() const;
  /// One note per kind of conversion or skipped file. The arguments are the import settings.
  [[nodiscard]] std::vector<std::string> notes(const std::string& background, std::int64_t channels,
                                               Dtype dtype) const;

 private:
  static constexpr std::size_t kTraits = 10;  ///< in the order of notes(); the last is a decoder's warning
  struct Seen {
    std::int64_t images = 0;
    std::string first;
  };
  [[nodiscard]] std::string broken_text(std::string_view separator) const;
  std::int64_t images_ = 0;
  std::array<Seen, kTraits> seen_{};
  std::map<std::string, std::int64_t, std::less<>> kinds_;  ///< unreadable images by kind
  std::vector<std::string> reasons_;                        ///< the first few error messages
  std::vector<std::string> hints_;                          ///< without duplicates
  std::vector<std::string> empty_;
};

}  // namespace lockstep::data
