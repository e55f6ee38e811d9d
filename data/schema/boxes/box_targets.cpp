#include "data/schema/boxes/box_targets.h"

#include <algorithm>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/boxes/separate_classes.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/read_inputs.h"
#include "data/schema/unwritten_data.h"
#include "data/split_names.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

/// The largest public detection dataset, V3Det, has 13,204 classes.
constexpr std::int64_t kMostLikelyBoxClasses = 20'000;

/// Floats of a netCDF file get a channel axis when they are opened.
bool has_box_shape(const TensorSpec& tensor) {
  const Shape& shape = tensor.shape;
  return (shape.rank() == 2 || (shape.rank() == 3 && shape[0] == 1)) &&
         shape[shape.rank() - 1] == kBoxColumns;
}

void require_box_shape(const StoredTensor& target) {
  if (has_box_shape(target.spec)) return;
  throw Error(Fault::data,
              fmt::format("{} has samples of shape {}, but boxes need [rows, 5]", target.where,
                          target.spec.shape.text()),
              "store one row of ymin, xmin, ymax, xmax and class per box, and fill unused rows with -1");
}

/// The name in an entry of SplitPart::beside.
std::string without_remark(const std::string& entry) { return entry.substr(0, entry.find(" (")); }

std::string quoted_entry(const std::string& entry) {
  const std::string name = without_remark(entry);
  return "'" + name + "'" + entry.substr(name.size());
}

/// Otherwise such a file would be reported as having no target.
void reject_unusable_boxes(const SplitPart& part) {
  for (const std::string& entry : part.beside) {
    if (!is_box_name(without_remark(entry))) continue;
    throw Error(Fault::data,
                fmt::format("cannot use the boxes of '{}': {}", part.file.path(), quoted_entry(entry)),
                "store boxes as [samples, rows, 5], and fill the rows of a sample without boxes with -1");
  }
}

/// The input and the tensor that has the name and shape of boxes. Unless boxes are `expected`, any other
/// common target comes first, and so does a forecast of the input.
std::optional<TensorPair> pair_by_box_name(const SplitPart& part, const Options& settings, bool expected) {
  std::vector<std::string> names = names_of_tensors(part.tensors);
  if (!settings.text("target").empty() || settings.integer("downsample") > 1) return {};
  if (!expected && (settings.integer("lead") > 0 || find_named(names, "", target_names()) >= 0)) return {};
  const auto boxes = std::ranges::find_if(part.tensors, looks_like_boxes, &StoredTensor::spec);
  if (boxes == part.tensors.end()) return {};
  std::erase_if(names, [&](const std::string& name) {
    return name == boxes->spec.name || is_labelled_flag_name(name);
  });
  int input = find_named(names, settings.text("input"), input_names());
  if (input < 0 && settings.text("input").empty() && names.size() == 1 && !is_target_name(names.front()))
    input = 0;
  if (input < 0) return {};
  return TensorPair{names[static_cast<std::size_t>(input)], boxes->spec.name};
}

/// A file without labels may come first, and one with the flag has a third tensor.
std::optional<TensorPair> find_box_pair(std::vector<SplitPart>& parts, const ReadingOptions& how) {
  const Options& settings = how.settings;
  const bool forced = settings.text("boxes") == "on";
  const bool learned = how.trained != nullptr && box_tensor(*how.trained) >= 0;
  if (!forced && how.trained != nullptr && !learned) return {};
  // Class labels of a whole sample and regression targets can have the shape of the classes of boxes.
  const bool may_be_boxes = how.targets != Targets::numbers && settings.text("target").empty() &&
                            settings.integer("lead") == 0 && settings.integer("downsample") <= 1;
  for (SplitPart& part : parts) {
    const bool expected =
        forced || learned || how.detects || (may_be_boxes && has_separate_classes(part, settings));
    if (expected) join_separate_classes(part, settings);
    if (auto named = pair_by_box_name(part, settings, expected)) return named;
    auto pair = find_pair(part, settings);
    if (!pair) continue;
    const StoredTensor& target = *find_tensor(part, pair->target);
    const bool stated = has_box_shape(target.spec) && part.fact(kBoxesFact) == pair->target;
    return forced || stated || looks_like_boxes(target.spec) ? pair : std::nullopt;
  }
  return {};
}

/// Gives the boxes of a file the name that they have in `pair` and the shape [rows, 5]. A file without them
/// counts as unlabelled, so it must have nothing else that may be boxes.
void unify_boxes(SplitPart& part, const TensorPair& pair, const Options& settings) {
  join_separate_classes(part, settings);
  const std::vector<std::string> names = names_of_tensors(part.tensors);
  const int named = find_named(names, pair.target, {});
  auto boxes = named < 0 ? part.tensors.end() : part.tensors.begin() + named;
  if (named < 0 && settings.text("target").empty())
    boxes = std::ranges::find_if(part.tensors, looks_like_boxes, &StoredTensor::spec);
  if (boxes != part.tensors.end()) {
    require_box_shape(*boxes);
    boxes->spec.name = pair.target;
    boxes->spec.shape = Shape{boxes->spec.shape.count() / kBoxColumns, kBoxColumns};
    return;
  }
  const auto unusable = [&](const std::string& name) {
    return Error(Fault::data,
                 fmt::format("'{}' has no boxes '{}' for its samples, but has {}, which may hold them",
                             part.file.path(), pair.target, quoted_entry(name)),
                 "store boxes as [samples, rows, 5] under the same name in all files; if the file is "
                 "unlabelled, remove that HDF5 dataset");
  };
  for (const StoredTensor& tensor : part.tensors)
    if (tensor.spec.name != pair.input && (has_box_shape(tensor.spec) || is_box_name(tensor.spec.name)))
      throw unusable(tensor.spec.name);
  for (const std::string& entry : part.beside)
    if (is_box_name(without_remark(entry)) || without_remark(entry) == pair.target) throw unusable(entry);
}

/// Whether the file has an HDF5 dataset named like the flag that is not among the tensors of the split.
bool has_unusable_flag(const SplitPart& part, const std::string& flag) {
  if (find_named(part.beside, flag, {}) >= 0) return true;
  return std::ranges::any_of(part.file.datasets(part.group), [&](const std::string& name) {
    const SplitTensorName parts = parse_tensor_name(name);
    const bool of_other_split = parts.kind != SplitKind::none && is_labelled_flag_name(name);
    return !of_other_split && parts.tensor == parse_tensor_name(flag).tensor;
  });
}

}  // namespace

bool looks_like_boxes(const TensorSpec& tensor) { return is_box_name(tensor.name) && has_box_shape(tensor); }

std::optional<BoxTargets> BoxTargets::find(std::vector<SplitPart>& parts, const ReadingOptions& how) {
  const Options& settings = how.settings;
  if (settings.text("boxes") == "off") return {};
  if (auto pair = find_box_pair(parts, how)) {
    for (SplitPart& part : parts) unify_boxes(part, *pair, settings);
    return BoxTargets(*std::move(pair), parts, how);
  }
  if (how.detects || settings.text("boxes") == "on") reject_unusable_boxes(parts.front());
  if (settings.text("boxes") == "auto") return {};
  throw Error(Fault::config,
              fmt::format("{} is on, but '{}' has no input with a target", settings.where("boxes"),
                          parts.front().file.path()),
              "set data.input and data.target to the HDF5 datasets of the images and the boxes");
}

BoxTargets::BoxTargets(TensorPair pair, const std::vector<SplitPart>& parts, const ReadingOptions& how)
    : settings_(how.settings),
      pair_(std::move(pair)),
      rows_(std::max<std::int64_t>(1, settings_.integer("box_rows"))) {
  if (settings_.boolean("normalise_target"))
    throw Error(Fault::config, settings_.where("normalise_target") + " does not apply to boxes",
                "remove it; if the target is a field, set data.boxes to off");
  for (const SplitPart& part : parts) {
    for (const StoredTensor& tensor : part.tensors) {
      if (tensor.spec.name == pair_.target) rows_ = std::max(rows_, tensor.spec.shape[0]);
    }
  }
  if (how.trained != nullptr)
    for (const TensorSpec& tensor : how.trained->sample())
      if (tensor.boxes) rows_ = std::max(rows_, tensor.shape[0]);
  follows_training_ = how.trained != nullptr;
  choose_classes(parts, how.trained);
}

void BoxTargets::choose_classes(const std::vector<SplitPart>& parts, const Dataset* trained) {
  const std::vector<std::string> given = settings_.texts("class_names");
  class_names_ = fmt::format("{}", fmt::join(given, "\n"));
  std::string origin = "the training data";
  if (given.empty() && trained != nullptr) class_names_ = trained->fact("class_names");
  for (const SplitPart& part : parts) {
    const std::string names = part.fact("class_names");
    classes_ = std::max(classes_, stated_classes(part.fact("classes"), names, part.file.path()));
    if (!given.empty() || names.empty() || names == class_names_) continue;
    if (!class_names_.empty())
      throw Error(Fault::data,
                  fmt::format("the class names of '{}' differ from those of {}", part.file.path(), origin),
                  "number the classes alike in all files; if only their names differ, set data.class_names");
    class_names_ = names;
    origin = "'" + part.file.path() + "'";
  }
  if (!given.empty()) classes_ = std::ssize(given);
  if (trained != nullptr && trained->classes() > 0) classes_ = trained->classes();
  if (settings_.integer("classes") > 0) classes_ = settings_.integer("classes");
  if (!given.empty() && std::ssize(given) != classes_)
    throw Error(
        Fault::config,
        fmt::format("{} has {} names for {} classes", settings_.where("class_names"), given.size(), classes_),
        "give one name per class");
}

std::vector<bool> BoxTargets::labelled_samples(SplitPart& part, const StoredTensor& input) const {
  const std::string given = settings_.text("labelled_flag");
  const auto samples = static_cast<std::size_t>(input.rows);
  std::vector<bool> labelled(samples, true);
  const std::vector<std::string> names =
      given.empty() ? std::vector<std::string>{kLabelledFlag, "labeled"} : std::vector{given};
  for (const std::string& name : names) {
    const int found = find_named(names_of_tensors(part.tensors), name, {});
    const StoredTensor* flag = found < 0 ? nullptr : &part.tensors[static_cast<std::size_t>(found)];
    if (flag == nullptr && (given.empty() || follows_training_) && !has_unusable_flag(part, name)) continue;
    if (flag == nullptr || flag->spec.shape.count() != 1)
      throw Error(Fault::data,
                  fmt::format("'{}' has no HDF5 dataset '{}' with one number for each of its {} samples",
                              part.file.path(), name, samples),
                  "store 1 for each labelled sample and 0 for the others, or change data.labelled_flag");
    const std::vector<double> flags = read_numbers(*flag, 0, input.rows);
    for (std::size_t i = 0; i < samples; ++i) labelled[i] = flags[i] > 0;
    part.tensors.erase(part.tensors.begin() + found);
    break;
  }
  return labelled;
}

PlaneSize BoxTargets::prepare_input(StoredTensor& input, SetAlignment& alignment) const {
  read_grid(input, static_cast<int>(settings_.integer("sample_axes")));
  read_inputs(input, settings_);
  const RowReader* const stored_order = input.reader.get();
  alignment.add(input);
  if (input.reader.get() != stored_order)
    throw Error(
        Fault::data,
        fmt::format("the coordinates of {} are in another order than those of the other files, and its "
                    "boxes cannot be reordered",
                    input.where),
        "store all files with the same order of coordinates");
  const Shape& shape = input.spec.shape;
  const std::int64_t axes = settings_.integer("spatial_axes");
  if (shape.rank() < 2 || shape.rank() > 3 || (axes != 0 && axes != 2) || shape.count() == 0)
    throw Error(
        Fault::config,
        fmt::format("boxes need inputs with two spatial axes, but {} has samples of shape {}", input.where,
                    shape.text()),
        "store images as [channels, height, width]; if the target is not boxes, set data.boxes to off");
  return {shape[shape.rank() - 2], shape[shape.rank() - 1]};
}

void BoxTargets::Totals::add(const FileBoxes& file, const std::string& where) {
  samples += std::ssize(file.labelled);
  unlabelled += std::count(file.labelled.begin(), file.labelled.end(), false);
  boxes += std::ssize(file.boxes);
  for (std::size_t i = 0; i < file.boxes.size(); ++i) {
    const std::int32_t label = file.boxes[i].label;
    labels.insert(label);
    if (label < classes) continue;
    classes = std::int64_t{label} + 1;
    largest_in = fmt::format("{}, sample {}", where,
                             std::ranges::upper_bound(file.starts, i) - file.starts.begin() - 1);
  }
  clipped += file.clipped;
  dropped += file.dropped;
  without_area += file.without_area;
}

void BoxTargets::convert(SplitPart& part, SetAlignment& alignment, Totals& totals) const {
  if (find_tensor(part, pair_.input) == nullptr)
    throw Error(Fault::data, fmt::format("'{}' has no input '{}'", part.file.path(), pair_.input),
                "use the same names in all files of a dataset");
  const bool has_boxes = find_tensor(part, pair_.target) != nullptr;
  const auto samples = static_cast<std::size_t>(find_tensor(part, pair_.input)->rows);
  const std::vector<bool> labelled =
      has_boxes ? labelled_samples(part, *find_tensor(part, pair_.input)) : std::vector<bool>(samples, false);
  keep_pair(part, pair_);
  require_written(part.tensors, settings_);
  if (part.tensors.front().spec.name != pair_.input) std::swap(part.tensors.front(), part.tensors.back());
  const BoxLimits limits{prepare_input(part.tensors.front(), alignment), classes_};
  if (!has_boxes) part.tensors.emplace_back().rows = static_cast<std::int64_t>(samples);
  StoredTensor& target = part.tensors.back();
  FileBoxes file =
      has_boxes
          ? read_boxes(target, labelled, limits, settings_)
          : FileBoxes{.boxes = {}, .starts = std::vector<std::size_t>(samples + 1), .labelled = labelled};
  if (has_boxes && target.spec.shape[0] > rows_ && std::ssize(file.boxes) > rows_)
    throw Error(Fault::data,
                fmt::format("{} has {} boxes, but the files that were opened first have at most {} rows",
                            target.where, file.boxes.size(), rows_),
                "set data.box_rows to the largest number of boxes in a sample");
  totals.add(file, target.where);
  target.spec = {
      .name = pair_.target, .dtype = Dtype::f32, .shape = Shape{rows_, kBoxColumns}, .boxes = true};
  target.reader = make_box_reader(std::move(file), rows_);
  target.block_bytes = 0;
}

void BoxTargets::convert(SplitPart& part, SetAlignment& alignment) const {
  Totals unused;
  unify_boxes(part, pair_, settings_);
  convert(part, alignment, unused);
}

void BoxTargets::convert_all(std::vector<SplitPart>& parts, SetAlignment& alignment) {
  for (SplitPart& part : parts) convert(part, alignment, totals_);
  if (totals_.dropped > totals_.boxes)
    throw Error(Fault::data,
                fmt::format("{} of the {} boxes of '{}'{} are malformed", totals_.dropped,
                            totals_.dropped + totals_.boxes, parts.front().file.path(),
                            parts.size() > 1 ? " and the other files" : ""),
                "set data.bad_boxes to refuse to see the first of them, and the format that would fit");
  inferred_ = classes_ == 0;
  if (inferred_) classes_ = totals_.classes;
  if (inferred_ && classes_ > kMostLikelyBoxClasses && classes_ > 2 * std::ssize(totals_.labels))
    throw Error(
        Fault::data,
        fmt::format("{}: a box has the class {}, but only {} different classes occur", totals_.largest_in,
                    classes_ - 1 + settings_.integer("first_label"), totals_.labels.size()),
        "correct the class, or number the classes consecutively; if there are that many, set data.classes");
  if (classes_ == 0)
    throw Error(
        Fault::config,
        fmt::format("'{}' has no box and does not specify the number of classes", parts.front().file.path()),
        "check the labels, or set data.classes");
}

void BoxTargets::describe(Hdf5Samples& set, const std::string& split) const {
  set.state("classes", std::to_string(classes_));
  set.state("class_names", class_names_);
  set.state("first_label", std::to_string(settings_.integer("first_label")));
  const std::string files =
      fmt::format("split '{}' of '{}'{}", split, set.files().front().path,
                  set.files().size() > 1 ? fmt::format(" and {} more file(s)", set.files().size() - 1) : "");
  const std::string probed = totals_.samples < set.size() ? " that were checked" : "";
  if (!follows_training_ || totals_.unlabelled > 0 || totals_.boxes == 0)
    set.note(fmt::format(
        "{}: {} boxes in {} labelled samples{}{}", files, totals_.boxes, totals_.samples - totals_.unlabelled,
        probed,
        totals_.unlabelled > 0 ? fmt::format("; {} samples are unlabelled", totals_.unlabelled) : ""));
  if (inferred_)
    set.note(
        fmt::format("the number of classes is not specified: inferred {} from the largest class in '{}'{}",
                    classes_, pair_.target,
                    classes_ > 2 * std::ssize(totals_.labels)
                        ? fmt::format(", although only {} of them occur", totals_.labels.size())
                        : ""));
  if (totals_.clipped + totals_.dropped > 0)
    set.note(fmt::format("{}: clipped {} and dropped {} malformed box(es)", files, totals_.clipped,
                         totals_.dropped));
  if (totals_.without_area > 0)
    set.note(fmt::format("{}: dropped {} box(es) without area{}", files, totals_.without_area,
                         settings_.given("box_coordinates")
                             ? ""
                             : "; if the maxima are inclusive, set data.box_coordinates to inclusive"));
}

}  // namespace lockstep::data
