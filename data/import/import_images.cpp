// Imports folders of images with their classes, masks or boxes. By default each image is resized so that its
// shorter side fits, cropped to the square in the middle, and stored as planes.
#include <algorithm>
#include <array>
#include <atomic>
#include <cstring>
#include <exception>
#include <filesystem>
#include <mutex>
#include <optional>
#include <set>
#include <thread>
#include <unordered_set>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "data/annotations/box_converter.h"
#include "data/annotations/image_targets.h"
#include "data/image/image_depth.h"
#include "data/image/image_listing.h"
#include "data/image/image_report.h"
#include "data/image/mask_listing.h"
#include "data/image/masks.h"
#include "data/image/square_image.h"
#include "data/import/accounting.h"
#include "data/import/labelled_images.h"
#include "data/import/tools.h"
#include "data/split.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

constexpr Setting kImagesOwnSettings[] = {
    {"input", SettingType::text, nullptr,
     "directory with one subdirectory per class (ImageFolder layout), or with train, test and validation "
     "directories in that layout, or with COCO, YOLO, Pascal VOC or CSV annotations; or a ZIP or tar archive "
     "with class directories, or WebDataset shards",
     kPath},
    {"size", SettingType::integer, "224", "height and width of the stored images, in pixels", "[1,8192]"},
    {"width", SettingType::integer, "0", "width of the stored images if they are not square; 0: size",
     "[0,8192]"},
    {"fit", SettingType::text, "crop",
     "for images with other proportions: centre crop, pad with the background colour, or stretch",
     "crop|pad|stretch"},
    {"task", SettingType::text, "auto", "what to store with each image; auto: boxes if there are annotations",
     "auto|classes|boxes"},
    {"labels", SettingType::text, "",
     "labels for images without class directories: a file of 'file name, class' lines, or 'names' to take "
     "the class from file names such as cat.0.jpg; or a file or directory of box annotations",
     kPath},
    {"masks", SettingType::text, "",
     "directory of segmentation masks with the names of the images; palette indices, grey values or colours "
     "are the classes",
     kPath},
    {"skip_unmasked", SettingType::boolean, "false", "with masks: skip and report images that have no mask"},
    {"label_column", SettingType::texts, "[]",
     "class column of the label list, by header or 1-based position; several: one-hot; empty: detect"},
    {"file_column", SettingType::text, "", "file name column of the label list; empty: detect"},
    {"box_columns", SettingType::texts, "[]",
     "meaning of the four coordinates of a table, such as [xmin, ymin, width, height]; empty: detect"},
    {"box_coordinates", SettingType::text, "auto",
     "pixels from 0 with exclusive or inclusive maxima, pixels from 1 as in Pascal VOC, or fractions of the "
     "image",
     "auto|exclusive|inclusive|one_based|relative"},
    {"class_names", SettingType::texts, "[]",
     "with boxes: the classes in order; empty: from the annotations"},
    {"unannotated", SettingType::text, "auto",
     "with boxes: images without annotations have no objects, or are skipped; auto: background only for YOLO",
     "auto|background|skip"},
    {"skip_difficult", SettingType::boolean, "false",
     "do not train on the boxes that are marked as difficult"},
    {"test_fraction", SettingType::real, "0.1",
     "fraction of the images held out as the test split if the input has no split directories", "[0,1)"},
    kSplitsSetting,
    kKeepCaseSetting,
    {"seed", SettingType::integer, "1", "random seed of the test split", "[0,inf)"},
    {"channels", SettingType::text, "3", "number of channels; 3: RGB; 1: greyscale", "1|3"},
    {"dtype", SettingType::text, "auto",
     "stored type; auto: u8, u16 for 16-bit images with a narrow range, f32 for signed or float TIFF",
     "auto|u8|u16|f32"},
    {"background", SettingType::text, "black",
     "background colour for images with transparency, and for padding", "black|white"},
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

SquareFormat stored_format(const Options& settings, const ImageListing& listing) {
  std::vector<std::string> paths;
  for (const ListedSplit& split : listing.splits)
    for (const ListedImage& image : split.images) paths.push_back(image.path);
  const std::string dtype = settings.text("dtype");
  return {.size = settings.integer("size"),
          .channels = settings.text("channels") == "1" ? 1 : 3,
          .background = static_cast<std::uint8_t>(settings.text("background") == "white" ? 255 : 0),
          .dtype = dtype == "auto" ? survey_depth(paths, kSurveyedImages).needed : dtype_named(dtype),
          .width = settings.integer("width"),
          .fit = image_fit_named(settings.text("fit"))};
}

std::vector<TensorSpec> stored_tensors(const SquareFormat& form) {
  auto tensors = labelled_image_tensors(Shape{form.channels, form.plane().height, form.plane().width});
  tensors[0].dtype = form.dtype;
  return tensors;
}

/// Applies --splits, or checks that no directory of a training image is a held-out split. Drops repeated
/// images.
void settle_splits(ImageListing& listing, const Options& settings, SkippedInputs& skipped) {
  std::vector<ListedImage> images;
  std::vector<std::string> paths, identities;
  std::vector<SplitKind> splits;
  for (ListedSplit& split : listing.splits) {
    for (ListedImage& image : std::exchange(split.images, {})) {
      paths.push_back(image.path);
      identities.push_back(
          fmt::format("{} {} {} {}", file_identity(image.path), image.label, image.mask, image.annotation));
      splits.push_back(split_kind(split.name));
      images.push_back(std::move(image));
    }
  }
  if (settings.given("splits")) splits = stated_splits(paths, settings, skipped);
  const std::size_t root = std::filesystem::path(settings.text("input") + "/").parent_path().string().size();
  for (std::size_t i = 0; i < paths.size() && !settings.given("splits"); ++i)
    for (const auto& name :
         std::filesystem::path(paths[i].substr(std::min(root, paths[i].size()))).parent_path())
      if (splits[i] == SplitKind::train && split_kind(name.string()) > SplitKind::train &&
          find_class(listing.class_names, name.string()) == listing.class_names.size())
        throw unclear_split(paths[i], "suggests a held-out split, but would be training data");
  skip_repeats(paths, identities, splits, skipped);
  listing.splits.clear();
  for (const SplitKind kind : {SplitKind::train, SplitKind::test, SplitKind::validation}) {
    ListedSplit split{std::string(split_name(kind)), {}};
    for (std::size_t i = 0; i < images.size(); ++i)
      if (splits[i] == kind) split.images.push_back(std::move(images[i]));
    if (kind == SplitKind::train || !split.images.empty()) listing.splits.push_back(std::move(split));
  }
}

class ImagesImporter {
 public:
  ImagesImporter(const Options& settings, const ImageTargets& targets)
      : settings_(settings),
        form_(stored_format(settings, targets.listing)),
        tensors_(stored_tensors(form_)),
        statistics_(tensors_[0]),
        labels_(targets.labels) {
    if (!targets.boxes) return;
    boxes_.emplace(*targets.boxes, targets.listing, form_);
    if (!labels_) tensors_.pop_back();
    tensors_.insert(tensors_.end(), boxes_->tensors().begin(), boxes_->tensors().end());
  }
  Written run(ImageListing& listing);

 private:
  void draw_test(ImageListing& listing, const std::vector<std::int32_t>& labels) const;
  void write_split(SetWriter& writer, const ListedSplit& split, bool measured);
  void survey_masks(const ImageListing& listing);
  Outcome load(const ListedImage& image, std::span<std::byte* const> into) const;
  bool report(const std::string& path, const Outcome& outcome);

  const Options& settings_;
  SquareFormat form_;
  std::vector<TensorSpec> tensors_;
  ChannelStatistics statistics_;
  bool labels_;
  ImageReport report_;
  SkippedInputs skipped_;
  std::unordered_set<std::size_t> trained_;  ///< hashes of the stored training images
  std::optional<MaskConverter> masks_;
  std::optional<BoxConverter> boxes_;
};

/// Both splits keep the order of names.
void ImagesImporter::draw_test(ImageListing& listing, const std::vector<std::int32_t>& labels) const {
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

/// Writes one sample of each tensor. Runs on several threads at once.
Outcome ImagesImporter::load(const ListedImage& image, std::span<std::byte* const> into) const {
  const std::string& path = image.path;
  Outcome outcome;
  std::vector<std::byte> bytes;
  try {
    bytes = read_image(path);
    outcome.empty = bytes.empty();
    if (outcome.empty) return outcome;
    outcome.traits = load_square(bytes, path, form_, into[0]);
    outcome.format = "mask";  // the image was good
    if (masks_) masks_->load(image.mask, outcome.traits, into[1]);
    if (labels_) std::memcpy(into[1], &image.label, sizeof image.label);
    if (boxes_) boxes_->load(image, outcome.traits, into.last(boxes_->tensors().size()));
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

void ImagesImporter::write_split(SetWriter& writer, const ListedSplit& split, bool measured) {
  const std::size_t largest = std::ranges::max(tensors_, {}, &TensorSpec::bytes).bytes();
  const std::size_t batch = std::clamp<std::size_t>(kBatchBytes / largest, 1, kBatch);
  writer.begin_split(split.name, tensors_);
  std::vector<std::vector<std::byte>> blocks;
  for (const TensorSpec& tensor : tensors_) blocks.emplace_back(batch * tensor.bytes());
  const auto sample = [&](std::size_t row) {
    std::vector<std::byte*> places;
    for (std::size_t i = 0; i < blocks.size(); ++i)
      places.push_back(blocks[i].data() + row * tensors_[i].bytes());
    return places;
  };
  std::vector<Outcome> outcomes(batch);
  for (std::size_t first = 0; first < split.images.size(); first += batch) {
    const std::size_t count = std::min(batch, split.images.size() - first);
    in_parallel(count, settings_.integer("threads"),
                [&](std::size_t i) { outcomes[i] = load(split.images[first + i], sample(i)); });
    for (std::size_t i = 0; i < count; ++i) {
      const std::string& path = split.images[first + i].path;
      if (!report(path, outcomes[i])) continue;
      const std::vector<std::byte*> starts = sample(i);
      if (measured) (void)statistics_.add(starts[0], 1);
      const std::size_t pixels =
          std::hash<std::string_view>()({reinterpret_cast<const char*>(starts[0]), tensors_[0].bytes()});
      if (measured) trained_.insert(pixels);
      if (!measured && trained_.contains(pixels))
        skipped_.add("held-out image(s) with the pixels of a training image", path, "kept");
      writer.append(1, std::vector<const std::byte*>(starts.begin(), starts.end()), path);
    }
  }
}

Written ImagesImporter::run(ImageListing& listing) {
  if (!boxes_ || settings_.given("splits")) settle_splits(listing, settings_, skipped_);
  std::vector<std::int32_t> labels;
  for (const ListedImage& image : listing.splits[0].images) labels.push_back(image.label);
  const std::set<std::int32_t> taught(labels.begin(), labels.end());
  for (const ListedSplit& split : listing.splits)
    for (const ListedImage& image : split.images)
      if (labels_ && settings_.given("splits") && !taught.contains(image.label))
        throw Error(Fault::config,
                    fmt::format("--splits leaves the class '{}' without training images",
                                listing.class_names[static_cast<std::size_t>(image.label)]),
                    "the first directories are the classes; if the classes are further down, rename those "
                    "to part1, part2 and so on, or pass a label file with --labels");
  if (labels_) require_plausible_classes(labels, listing.class_names, settings_);
  if (!listing.has_splits && listing.splits.size() == 1) draw_test(listing, labels);
  SetWriter writer(settings_);
  if (!settings_.text("masks").empty()) survey_masks(listing);
  for (const auto& split : listing.splits) write_split(writer, split, &split == &listing.splits.front());
  if (!settings_.boolean("skip_broken")) report_.throw_if_unreadable();
  if (boxes_ && !labels_) boxes_->require_usable_boxes();
  for (const auto& note : listing.notes) writer.note(note);
  if (boxes_) boxes_->describe(writer, listing);
  const Dtype dtype = tensors_[0].dtype;
  if (dtype != Dtype::u8 && settings_.text("dtype") == "auto")
    writer.note(
        fmt::format("images are stored as {} with their original values, because 8 bits would lose most grey "
                    "levels; --dtype selects the type",
                    name_of(dtype)));
  for (const auto& note : report_.notes(settings_.text("background"), form_.channels, dtype))
    writer.note(note);
  if (masks_) {
    for (const auto& note : masks_->notes()) writer.note(note);
    write_image_facts(writer, statistics_, masks_->classes(), masks_->class_names());
  } else {
    write_image_facts(writer, statistics_, std::ssize(listing.class_names), listing.class_names);
  }
  writer.fact("background", settings_.text("background"));
  if (form_.fit != ImageFit::crop) writer.fact("fit", settings_.text("fit"));
  return skipped_.report(writer.finish());
}

Written import_images(const Options& settings) {
  const std::string masks = settings.text("masks");
  if (!masks.empty() && !settings.text("labels").empty())
    throw Error(Fault::config, "--masks and --labels cannot be combined",
                "import either masks or one label per image");
  if (!masks.empty() &&
      (settings.integer("width") > 0 || settings.text("fit") != "crop" || settings.text("task") != "auto"))
    throw Error(Fault::config, "--masks cannot be combined with --width, --fit or --task",
                "remove them; masks are stored as square centre crops");
  ImageTargets targets =
      masks.empty() ? list_image_targets(settings)
                    : ImageTargets{.listing = list_masked_images(
                                       {settings.text("input"), masks, settings.boolean("skip_unmasked")}),
                                   .labels = false};
  return ImagesImporter(settings, targets).run(targets.listing);
}

}  // namespace

const DataTool kImagesImporter{"images", "JPEG, PNG, TIFF, WebP or BMP images with classes, masks or boxes",
                               kImagesSettings, import_images};

}  // namespace lockstep::data
