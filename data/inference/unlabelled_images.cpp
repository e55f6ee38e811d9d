// Pictures for a model that learned from pictures: of the same size, as `data import images` stores
// them.
#include <filesystem>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/image_depth.h"
#include "data/image/image_tree.h"
#include "data/image/square_image.h"
#include "data/inference/sample_schema.h"
#include "data/inference/unlabelled_samples.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kComparedImages = 8;  ///< enough to detect files of another bit depth

/// [height, width] is one channel.
Shape planes_of(const Shape& shape) { return shape.rank() == 2 ? Shape{1, shape[0], shape[1]} : shape; }

bool is_square_picture(const SampleSchema& known) {
  const TensorSpec& input = known.input();
  // The scale of floats is known only if the image importer, which sets "background", wrote them.
  const bool pixels = input.dtype == Dtype::u8 || input.dtype == Dtype::u16 ||
                      (input.dtype == Dtype::f32 && !known.fact("background").empty());
  if (!pixels || input.shape.rank() < 2 || input.shape.rank() > 3) return false;
  const Shape planes = planes_of(input.shape);
  return (planes[1] == planes[2] || !known.fact("background").empty()) && (planes[0] == 1 || planes[0] == 3);
}

class Pictures final : public UnlabelledSamples {
 public:
  Pictures(const std::vector<std::string>& paths, const SampleSchema& known)
      : planes_(planes_of(known.input().shape)),
        background_(known.fact("background") == "white" ? 255 : 0),
        dtype_(known.input().dtype),
        fit_(image_fit_named(known.fact("fit"))) {
    SkippedFiles left_out;
    for (const std::string& path : paths) {
      const auto own =
          std::filesystem::is_directory(path) ? read_image_tree(path, left_out).paths() : std::vector{path};
      files_.insert(files_.end(), own.begin(), own.end());
    }
    for (const auto& [kind, count] : left_out)
      notes_.push_back(fmt::format("skipped {} file(s) that are not images: {}", count, kind));
    const ImageDepth depth = survey_depth(files_, kComparedImages);
    if ((dtype_ == Dtype::u8 ? depth.needed : depth.widest) != dtype_)
      notes_.push_back(fmt::format(
          "the images are {}, but the model was trained on {}: check that their brightness ranges match",
          name_of(depth.widest), name_of(dtype_)));
  }

  [[nodiscard]] std::int64_t size() const noexcept override {
    return static_cast<std::int64_t>(files_.size());
  }
  void read(std::int64_t index, std::byte* into) const override {
    (void)load_square(read_image(file(index)), file(index),
                      {planes_[1], planes_[0], background_, dtype_, planes_[2], fit_}, into);
  }
  [[nodiscard]] Origin origin(std::int64_t index) const override { return {.file = file(index)}; }
  [[nodiscard]] std::string_view numbered_by() const noexcept override { return ""; }
  [[nodiscard]] std::vector<std::string> notes() const override { return notes_; }

 private:
  [[nodiscard]] const std::string& file(std::int64_t index) const {
    return files_[static_cast<std::size_t>(index)];
  }

  Shape planes_;
  std::uint8_t background_;
  Dtype dtype_;
  ImageFit fit_;
  std::vector<std::string> files_, notes_;
};

}  // namespace

std::shared_ptr<const UnlabelledSamples> open_unlabelled_images(const std::vector<std::string>& paths,
                                                                const SampleSchema& known,
                                                                const UnlabelledOptions&) {
  const TensorSpec& input = known.input();
  if (is_square_picture(known)) return std::make_shared<Pictures>(paths, known);
  throw Error(
      Fault::data,
      fmt::format("'{}' is not an HDF5 file, and the model was trained on '{}' {} {}, not on square images",
                  paths.front(), input.name, name_of(input.dtype), input.shape.text()),
      "store the inputs as arrays in an HDF5 or NumPy file");
}

}  // namespace lockstep::data
