// Counts what importing changed in images and which could not be read, and says so.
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
  /// `format` is image_format()'s answer.
  void add_broken(std::string_view format, const Error& why);
  /// A file of no bytes holds nothing that could be meant; published sets have some.
  void add_empty(const std::string& path);

  /// Throws Fault::data naming the first broken images and counting all.
  void refuse_broken() const;
  /// A sentence for each thing that happened. The arguments are the settings.
  [[nodiscard]] std::vector<std::string> notes(const std::string& background, std::int64_t channels,
                                               Dtype dtype) const;

 private:
  enum Trait : std::size_t {
    kGrey,
    kCmyk,
    kPalette,
    kEightBits,
    kSixteenBits,
    kMoreFrames,
    kExtraBand,
    kTransparent,
    kTurned,
    kWarned,
    kTraits
  };
  struct Seen {
    std::int64_t images = 0;
    std::string first;
  };
  [[nodiscard]] std::string broken_text(std::string_view separator) const;
  std::int64_t images_ = 0;
  std::array<Seen, kTraits> seen_{};
  std::map<std::string, std::int64_t, std::less<>> kinds_;  ///< of broken images
  std::vector<std::string> reasons_;                        ///< of the first of them
  std::vector<std::string> cures_;                          ///< each once
  std::vector<std::string> empty_;
};

}  // namespace lockstep::data
