// Imports folders of images, one folder per class: each image is resized so that its shorter side
// fits, cropped to the square in the middle, and stored as planes.
#include <algorithm>
#include <array>
#include <atomic>
#include <cstring>
#include <exception>
#include <mutex>
#include <optional>
#include <thread>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "data/image/image_depth.h"
#include "data/image/image_listing.h"
#include "data/image/image_report.h"
#include "data/image/mask_listing.h"
#include "data/image/masks.h"
#include "data/image/square_image.h"
#include "data/import/labelled_images.h"
#include "data/import/tools.h"
#include "data/split.h"

namespace lockstep::data {
namespace {

constexpr Setting kImagesOwnSettings[] = {
    {"input", SettingType::text, nullptr,
     "directory with one subdirectory per class (ImageFolder layout), or with train, test and validation "
     "directories in that layout",
     kPath},
    {"size", SettingType::integer, "224", "height and width of the stored images, in pixels", "[1,8192]"},
    {"labels", SettingType::text, "",
     "labels for images without class directories: a file of 'file name, class' lines, or 'names' to take "
     "the class from file names such as cat.0.jpg",
     kPath},
    {"masks", SettingType::text, "",
     "directory of segmentation masks with the names of the images; palette indices, grey values or colours "
     "are the classes",
     kPath},
    {"skip_unmasked", SettingType::boolean, "false", "with masks: skip and report images that have no mask"},
    {"label_column", SettingType::texts, "[]",
     "class column of the label list, by header or 1-based position; several: one-hot; empty: detect"},
    {"file_column", SettingType::text, "", "file name column of the label list; empty: detect"},
    {"test_fraction", SettingType::real, "0.1",
     "fraction of the images held out as the test split if the input has no split directories", "[0,1)"},
    {"seed", SettingType::integer, "1", "random seed of the test split", "[0,inf)"},
    {"channels", SettingType::text, "3", "number of channels; 3: RGB; 1: greyscale", "1|3"},
    {"dtype", SettingType::text, "auto",
     "stored type; auto: u8, u16 for 16-bit images with a narrow range, f32 for signed or float TIFF",
     "auto|u8|u16|f32"},
    {"background", SettingType::text, "black", "background colour for images with transparency",
     "black|white"},
    {"skip_broken", SettingType::boolean, "false", "skip and report images that cannot be read"},
    {"threads", SettingType::integer, "2", "number of decoding threads", "[1,256]"},
};
constexpr auto kImagesSettings = with_output(kImagesOwnSettings);
constexpr std::size_t kBatch = 64;               ///< images decoded together
constexpr std::size_t kBatchBytes = 256U << 20;  ///< fewer when large ones are stored
constexpr std::size_t kSurveyedImages = 128;     ///< decide the stored type

/// Runs work(i) for i in [0, count) on several threads; throws the first failure.
template <class Work>
void in_parallel(std::size_t count, std::int64_t threads, const Work& work) {
  std::atomic<std::size_t> next{0};
  std::exception_ptr failure;
  std::mutex lock;
  {
    std::vector<std::jthread> workers;
    for (std::int64_t t = 0; t < threads; ++t) {
      workers.emplace_back([&] {
        try {
          for (std::size_t i = next++; i < count; i = next++) work(i);
        } catch (...) {
          const std::scoped_lock hold(lock);
          if (!failure) failure = std::current_exception();
          next = count;
        }
      });
    }
  }
  if (failure) std::rethrow_exception(failure);
}

/// What became of one file.
struct Outcome {
  ImageTraits traits;
  bool empty = false;
  std::string_view format;  ///< of what is broken
  std::optional<Error> failure;
};

std::vector<TensorSpec> stored_tensors(const Options& settings, std::int64_t channels,
                                       const ImageListing& listing) {
  auto tensors = labelled_image_tensors(Shape{channels, settings.integer("size"), settings.integer("size")});
  std::vector<std::string> paths;
  for (const ListedSplit& split : listing.splits)
    for (const ListedImage& image : split.images) paths.push_back(image.path);
  const std::string dtype = settings.text("dtype");
  tensors[0].dtype = dtype == "auto" ? survey_depth(paths, kSurveyedImages).needed : dtype_named(dtype);
  return tensors;
}

class ImagesImporter {
 public:
  ImagesImporter(const Options& settings, const ImageListing& listing)
      : settings_(settings),
        channels_(settings.text("channels") == "1" ? 1 : 3),
        tensors_(stored_tensors(settings, channels_, listing)),
        statistics_(tensors_[0]) {}
  Written run(ImageListing& listing);

 private:
  void draw_test(ImageListing& listing) const;
  void write_split(SetWriter& writer, const ListedSplit& split);
  void survey_masks(const ImageListing& listing);
  Outcome load(const ListedImage& image, std::byte* into, std::byte* target) const;
  bool report(const std::string& path, const Outcome& outcome);

  const Options& settings_;
  std::int64_t channels_;
  std::vector<TensorSpec> tensors_;
  ChannelStatistics statistics_;
  ImageReport report_;
  std::optional<MaskConverter> masks_;
};

/// Both splits keep the order of names.
void ImagesImporter::draw_test(ImageListing& listing) const {
  std::vector<std::int32_t> labels;
  for (const auto& image : listing.splits[0].images) labels.push_back(image.label);
  const auto held = stratified_holdout(labels, settings_.real("test_fraction"),
                                       static_cast<std::uint64_t>(settings_.integer("seed")));
  std::vector<ListedSplit> drawn{{"train", {}}, {"test", {}}};
  for (std::size_t i = 0; i < held.size(); ++i)
    drawn[held[i] ? 1 : 0].images.push_back(std::move(listing.splits[0].images[i]));
  if (drawn[1].images.empty()) {
    drawn.pop_back();
  } else {
    listing.notes.push_back(
        fmt::format("the test split was sampled at random from every class ({} of {} images); "
                    "--test-fraction sets its size",
                    drawn[1].images.size(), held.size()));
  }
  listing.splits = std::move(drawn);
}

void ImagesImporter::survey_masks(const ImageListing& listing) {
  masks_.emplace(settings_.integer("size"));
  for (const ListedSplit& split : listing.splits)
    in_parallel(split.images.size(), settings_.integer("threads"),
                [&](std::size_t i) { masks_->survey(split.images[i].mask); });
  masks_->decide();
  tensors_[1] = masks_->tensor();
}

/// Writes the image, and its label or mask. Runs on several threads at once.
Outcome ImagesImporter::load(const ListedImage& image, std::byte* into, std::byte* target) const {
  const std::string& path = image.path;
  Outcome outcome;
  std::vector<std::byte> bytes;
  try {
    bytes = read_image(path);
    outcome.empty = bytes.empty();
    if (outcome.empty) return outcome;
    const std::uint8_t background = settings_.text("background") == "white" ? 255 : 0;
    outcome.traits =
        load_square(bytes, path, {settings_.integer("size"), channels_, background, tensors_[0].dtype}, into);
    outcome.format = "mask";  // the image was good
    if (masks_) masks_->load(image.mask, outcome.traits, target);
    if (!masks_) std::memcpy(target, &image.label, sizeof image.label);
  } catch (const Error& error) {
    if (outcome.format.empty()) outcome.format = image_format(bytes);
    outcome.failure = error;
  }
  return outcome;
}

/// False when there is nothing to store.
bool ImagesImporter::report(const std::string& path, const Outcome& outcome) {
  if (outcome.failure) {
    report_.add_broken(outcome.format, *outcome.failure);
  } else if (outcome.empty) {
    report_.add_empty(path);
  } else {
    report_.add(path, outcome.traits);
    return true;
  }
  return false;
}

void ImagesImporter::write_split(SetWriter& writer, const ListedSplit& split) {
  const std::size_t image_bytes = tensors_[0].bytes(), target_bytes = tensors_[1].bytes();
  const std::size_t batch = std::clamp<std::size_t>(kBatchBytes / image_bytes, 1, kBatch);
  writer.begin_split(split.name, tensors_);
  std::vector<std::byte> pixels(batch * image_bytes), targets(batch * target_bytes);
  std::vector<Outcome> outcomes(batch);
  for (std::size_t first = 0; first < split.images.size(); first += batch) {
    const std::size_t count = std::min(batch, split.images.size() - first);
    in_parallel(count, settings_.integer("threads"), [&](std::size_t i) {
      outcomes[i] =
          load(split.images[first + i], pixels.data() + i * image_bytes, targets.data() + i * target_bytes);
    });
    std::size_t kept = 0;
    for (std::size_t i = 0; i < count; ++i) {
      if (!report(split.images[first + i].path, outcomes[i])) continue;
      if (kept != i) {
        std::copy_n(pixels.data() + i * image_bytes, image_bytes, pixels.data() + kept * image_bytes);
        std::copy_n(targets.data() + i * target_bytes, target_bytes, targets.data() + kept * target_bytes);
      }
      ++kept;
    }
    if (split.name == "train") (void)statistics_.add(pixels.data(), static_cast<std::int64_t>(kept));
    const std::array<const std::byte*, 2> blocks{pixels.data(), targets.data()};
    writer.append(static_cast<std::int64_t>(kept), blocks);
  }
}

Written ImagesImporter::run(ImageListing& listing) {
  if (!listing.has_splits && listing.splits.size() == 1) draw_test(listing);
  SetWriter writer(settings_);
  if (!settings_.text("masks").empty()) survey_masks(listing);
  for (const auto& split : listing.splits) write_split(writer, split);
  if (!settings_.boolean("skip_broken")) report_.throw_if_unreadable();
  for (const auto& note : listing.notes) writer.note(note);
  const Dtype dtype = tensors_[0].dtype;
  if (dtype != Dtype::u8 && settings_.text("dtype") == "auto")
    writer.note(
        fmt::format("images are stored as {} with their original values, because 8 bits would lose most grey "
                    "levels; --dtype selects the type",
                    name_of(dtype)));
  for (const auto& note : report_.notes(settings_.text("background"), channels_, dtype)) writer.note(note);
  if (masks_) {
    for (const auto& note : masks_->notes()) writer.note(note);
    write_image_facts(writer, statistics_, masks_->classes(), masks_->class_names());
  } else {
    write_image_facts(writer, statistics_, std::ssize(listing.class_names), listing.class_names);
  }
  writer.fact("background", settings_.text("background"));
  return writer.finish();
}

Written import_images(const Options& settings) {
  const std::string masks = settings.text("masks");
  if (!masks.empty() && !settings.text("labels").empty())
    throw Error(Fault::config, "--masks and --labels cannot be combined",
                "import either masks or one label per image");
  auto listing =
      !masks.empty()
          ? list_masked_images({settings.text("input"), masks, settings.boolean("skip_unmasked")})
          : list_images(settings.text("input"), settings.text("labels"),
                        {.file = settings.text("file_column"), .labels = settings.texts("label_column")});
  return ImagesImporter(settings, listing).run(listing);
}

}  // namespace

const DataTool kImagesImporter{"images", "JPEG, PNG, TIFF, WebP or BMP images, one directory per class",
                               kImagesSettings, import_images};

}  // namespace lockstep::data
