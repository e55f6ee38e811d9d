// Imports chosen datasets of foreign HDF5 files: their leading axes become samples, part of them is held
// back for validation, and statistics for normalisation are added.
#include <algorithm>
#include <iterator>
#include <memory>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "data/elements.h"
#include "data/hdf5/hdf5_file.h"
#include "data/import/import_samples.h"
#include "data/import/tools.h"
#include "data/schema/box_targets.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/class_labels.h"
#include "data/schema/layout.h"
#include "data/schema/read_targets.h"
#include "data/schema/scales.h"
#include "data/schema/split_tensors.h"
#include "data/schema/stacked_tensor.h"
#include "data/schema/statistics.h"
#include "data/schema/time_series.h"
#include "data/schema/unwritten_data.h"
#include "data/split.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr Setting kHdf5OwnSettings[] = {
    {"input", SettingType::text, nullptr, "HDF5 file to read", kPath},
    {"tensors", SettingType::texts, "[]",
     "mapping of tensor names to HDF5 datasets: [field=/trefht] or [image=/x, label=/y]; [field=/t2m+/u10] "
     "stacks channels; if omitted: the input and target of every split"},
    {"sample_axes", SettingType::integer, "1",
     "number of leading axes that index samples: 2 for [member, time, latitude, longitude]", "[1,8]"},
    {"held_back", SettingType::integers, "[]", "indices along the first axis to hold out for validation"},
    {"validation_fraction", SettingType::real, "0",
     "fraction of the samples held out for validation: stratified by class, or the end of the first axis if "
     "there are no labels",
     "[0,1)"},
    {"seed", SettingType::integer, "1", "random seed of the validation split", "[0,inf)"},
    {"task", SettingType::text, "auto",
     "task type if tensors is omitted; classes: classification; numbers: regression; boxes: detection",
     "auto|classes|numbers|boxes"},
    {"box_columns", SettingType::texts, "[ymin, xmin, ymax, xmax, class]",
     "columns of the stored boxes, as data.box_columns"},
    {"box_coordinates", SettingType::text, "exclusive",
     "coordinates of the stored boxes, as data.box_coordinates", "exclusive|inclusive|relative"},
    {"bad_boxes", SettingType::text, "refuse", "handling of malformed boxes, as data.bad_boxes",
     "refuse|clip|drop"},
    {"labelled_flag", SettingType::text, "", "HDF5 dataset that is 0 for samples without box labels"},
    {"classes", SettingType::integer, "0", "number of classes; 0: infer it from the file", "[0,inf)"},
    {"first_label", SettingType::integer, "0", "label of the first class; 1 for 1-based labels"},
    {"ignore_label", SettingType::integer, "-100", "label to ignore, such as 255 in segmentation masks"},
    {"layout", SettingType::text, "auto", "axis order of images; auto: infer it from the axis names or sizes",
     "auto|channels_first|channels_last"},
    {"unwritten", SettingType::text, "refuse",
     "handling of HDF5 dataset regions that were never written; refuse: report an error; fill: read the fill "
     "value",
     "refuse|fill"},
};
constexpr auto kHdf5Settings = with_output(kHdf5OwnSettings);

/// One dataset on its way to becoming a tensor.
struct Source {
  std::string where;                                ///< file and dataset, for errors
  std::vector<std::unique_ptr<BlockCache>> caches;  ///< one a dataset
  StoredTensor tensor;
  std::int64_t gaps = 0;            ///< missing elements that were copied
  TargetInfo classes;               ///< of labels
  std::vector<bool> series_starts;  ///< see TimeSeries

  [[nodiscard]] std::int64_t samples() const { return tensor.rows * tensor.samples_per_row; }
};

/// Tensor and dataset of "field=/trefht".
std::pair<std::string, std::string> names_in(const std::string& mapping) {
  const auto equals = mapping.find('=');
  if (equals == std::string::npos || equals == 0 || equals + 1 == mapping.size()) {
    throw Error(Fault::config, fmt::format("'{}' does not map a tensor to a dataset", mapping),
                "write name=/path/of/dataset, for example field=/trefht");
  }
  const std::string name = mapping.substr(0, equals);
  if (name == "." || name.find('/') != std::string::npos) {
    throw Error(Fault::config, fmt::format("'{}' is not a valid tensor name", name),
                "use a name without '/', for example field=/trefht");
  }
  return {name, mapping.substr(equals + 1)};
}

/// Whether the tensor holds classes: by its name, or as the only target where the settings number them.
bool are_labels(const std::string& name, const Options& settings) {
  const auto classes = [](const std::string& mapping) { return is_class_name(names_in(mapping).first); };
  const bool numbered = settings.integer("first_label") != 0;
  if (is_class_name(name)) return numbered || settings.integer("sample_axes") == 1;
  return numbered && is_target_name(name) && std::ranges::none_of(settings.texts("tensors"), classes);
}

/// One label a sample becomes its class number, whatever its form. Masks stay as they are, unless their
/// classes do not count from 0; they have the height and width of `input`.
void read_labels(Source& source, const Options& settings, const Shape& input) {
  StoredTensor& tensor = source.tensor;
  const std::int64_t first = settings.integer("first_label");
  if (first == 0 && tensor.names.empty() && tensor.spec.shape.count() != 1 && !looks_one_hot(tensor)) return;
  StoredTensor* const only[] = {&tensor};
  source.classes = read_targets(only, {.kind = Targets::classes,
                                       .ignored = settings.integer("ignore_label"),
                                       .first = first,
                                       .input = input});
}

/// A plane is a field of one channel.
void add_channel(Shape& shape) {
  if (shape.rank() == 2) shape = Shape{1, shape[0], shape[1]};
}

/// The datasets of "/t2m+/u10", unless one is called that.
std::vector<std::string> datasets_in(const Hdf5File& file, const std::string& paths) {
  std::vector<std::string> all;
  for (std::size_t at = 0; at <= paths.size();) {
    const std::size_t end =
        file.has_dataset(paths) ? paths.size() : std::min(paths.find('+', at), paths.size());
    all.push_back(paths.substr(at, end - at));
    at = end + 1;
  }
  return all;
}

StoredTensor open_source(const Hdf5File& file, const std::string& path, const std::string& name,
                         BlockCache& cache, int sample_axes) {
  const Hdf5Array array = file.dataset(path);
  const Hdf5Storage& storage = array.storage();
  if (storage.shape.rank() < sample_axes) {
    throw Error(Fault::data,
                fmt::format("{} of type {} and shape {} has fewer than {} axes", array.where(), storage.type,
                            storage.shape.text(), sample_axes),
                "choose another HDF5 dataset or reduce sample_axes");
  }
  return is_class_name(name) && sample_axes == 1 ? open_target(file, path, name, cache)
                                                 : open_tensor(file, path, name, cache, sample_axes);
}

/// Opens the datasets of a mapping and appends them to `datasets`.
Source open_mapping(const Hdf5File& file, const std::string& mapping, const Options& settings,
                    std::vector<StoredTensor>& datasets) {
  const int sample_axes = static_cast<int>(settings.integer("sample_axes"));
  const auto [name, paths] = names_in(mapping);
  Source source{.where = fmt::format("'{}:{}'", file.path(), paths)};
  for (const auto& path : datasets_in(file, paths)) {
    // Places are read in order: one block is enough.
    source.caches.push_back(std::make_unique<BlockCache>(SequentialReading{settings.text("output")}));
    StoredTensor& dataset =
        datasets.emplace_back(open_source(file, path, name, *source.caches.back(), sample_axes));
    read_grid(dataset, sample_axes);
    source.series_starts = series_starts_of(dataset, sample_axes);
    if (datasets.size() == 1) continue;
    const std::string mismatch =
        align_grid(dataset, datasets.front().spec, datasets.front().where, GridRelation::same_samples).text;
    if (!mismatch.empty()) dataset.notes.push_back(mismatch);
  }
  return source;
}

/// Mapped boxes are copied as they are stored, and validated when training reads them.
void check_box_mapping(const Hdf5File& file, const Options& settings) {
  for (const char* key : {"box_columns", "box_coordinates", "bad_boxes", "labelled_flag", "first_label"})
    if (settings.given(key))
      throw Error(Fault::config, settings.where(key) + " does not apply to boxes that --tensors selects",
                  fmt::format("omit --tensors, or set data.{} for training instead", key));
  const auto is_flag = [](const std::string& mapping) { return names_in(mapping).first == kLabelledFlag; };
  for (const char* flag : {"/labelled", "/labeled"})
    if (file.has_dataset(flag) && std::ranges::none_of(settings.texts("tensors"), is_flag))
      throw Error(
          Fault::config,
          fmt::format("'{}' marks unlabelled samples in '{}', which is not selected", file.path(), flag),
          fmt::format("add labelled={} to --tensors", flag));
}

std::vector<Source> open_mappings(const Hdf5File& file, const Options& settings) {
  std::vector<Source> sources;
  std::vector<StoredTensor> datasets;
  for (const auto& mapping : settings.texts("tensors"))
    sources.push_back(open_mapping(file, mapping, settings, datasets));
  require_written(datasets, settings);
  auto next = std::make_move_iterator(datasets.begin());
  for (Source& source : sources) {
    source.tensor = stack_tensors({next, next + std::ssize(source.caches)});
    next += std::ssize(source.caches);
    if (looks_like_boxes(source.tensor.spec)) check_box_mapping(file, settings);
    if (looks_like_boxes(source.tensor.spec) || are_labels(source.tensor.spec.name, settings)) continue;
    order_axes(source.tensor, settings.text("layout"));
    add_channel(source.tensor.spec.shape);
  }
  return sources;
}

void read_all_labels(std::vector<Source>& sources, const Options& settings) {
  std::vector<std::string> names;
  for (const Source& source : sources) names.push_back(source.tensor.spec.name);
  const int found = find_input(names);
  const Shape input = found < 0 ? Shape{} : sources[static_cast<std::size_t>(found)].tensor.spec.shape;
  for (Source& source : sources) {
    if (!are_labels(source.tensor.spec.name, settings)) continue;
    read_labels(source, settings, input);
    add_channel(source.tensor.spec.shape);
  }
}

std::vector<Source> make_sources(const Hdf5File& file, const Options& settings) {
  std::vector<Source> sources;
  for (Source& source : open_mappings(file, settings)) {
    sources.push_back(std::move(source));
    const Source &first = sources.front(), &last = sources.back();
    const auto is_it = [&](const Source& each) { return each.tensor.spec.name == last.tensor.spec.name; };
    if (std::ranges::count_if(sources, is_it) > 1) {
      throw Error(Fault::config, fmt::format("two datasets are mapped to tensor '{}'", last.tensor.spec.name),
                  "give each tensor a unique name");
    }
    if (last.tensor.rows != first.tensor.rows || last.samples() != first.samples()) {
      throw Error(Fault::data,
                  fmt::format("{} has {} samples but {} has {}", last.where, last.samples(), first.where,
                              first.samples()),
                  "select HDF5 datasets whose sample axes have the same sizes");
    }
  }
  if (sources.empty())
    throw Error(Fault::config, "no tensors were specified", "set tensors: [field=/dataset]");
  read_all_labels(sources, settings);
  return sources;
}

/// The part that validation_fraction holds back: of every class where there is one label a place.
std::vector<bool> drawn(const Options& settings, const std::vector<Source>& sources) {
  const double fraction = settings.real("validation_fraction");
  const auto labels = std::ranges::find_if(sources, [](const Source& each) {
    return each.classes.classes && each.tensor.spec.shape.rank() == 0 && each.tensor.samples_per_row == 1;
  });
  if (fraction > 0 && labels != sources.end())
    return stratified_holdout(labels_of(labels->tensor), fraction,
                              static_cast<std::uint64_t>(settings.integer("seed")));
  const std::int64_t places = sources.front().tensor.rows;
  return tail_holdout(places, static_cast<std::int64_t>(fraction * static_cast<double>(places)));
}

/// For each place along the first axis: does validation get it?
std::vector<bool> held_back(const Options& settings, const std::vector<Source>& sources) {
  const std::int64_t places = sources.front().tensor.rows;
  std::vector<bool> held = drawn(settings, sources);
  for (const auto place : settings.integers("held_back")) {
    if (place < 0 || place >= places) {
      throw Error(Fault::config,
                  fmt::format("held_back index {} is out of range for an axis of size {}", place, places),
                  "use 0-based indices along the first axis");
    }
    held[static_cast<std::size_t>(place)] = true;
  }
  if (std::ranges::find(held, false) == held.end()) {
    throw Error(
        Fault::config,
        fmt::format("all {} indices of the first axis are held out, so the training split is empty", places),
        "remove indices from held_back, or reduce validation_fraction");
  }
  return held;
}

class Copier {
 public:
  Copier(SetWriter& writer, std::vector<Source> sources)
      : writer_(writer), sources_(std::move(sources)), blocks_(sources_.size()) {
    const auto is_numeric = [](const Source& source) { return source.tensor.spec.shape.rank() > 0; };
    std::vector<std::string> names;
    for (const Source& source : sources_) names.push_back(source.tensor.spec.name);
    const int input = find_input(names);
    auto measured = input < 0 ? sources_.begin() : sources_.begin() + input;
    if (!is_numeric(*measured)) measured = std::ranges::find_if(sources_, is_numeric);
    if (measured == sources_.end()) return;
    measured_ = static_cast<std::size_t>(measured - sources_.begin());
    statistics_ = std::make_unique<ChannelStatistics>(measured->tensor.spec);
  }

  void copy(const std::string& split, const std::vector<bool>& held, bool which) {
    std::vector<TensorSpec> tensors;
    for (const auto& source : sources_) tensors.push_back(source.tensor.spec);
    writer_.begin_split(split, tensors);
    writer_.series_starts(kept_series_starts(sources_.front().series_starts, held, which));
    for (std::size_t place = 0; place < held.size(); ++place) {
      if (held[place] == which) copy_place(static_cast<std::int64_t>(place), !which);
    }
  }

  void write_facts() const {
    for (const auto& source : sources_) {
      for (const auto& note : source.tensor.notes) writer_.note(note);
      if (!source.classes.names.empty())
        writer_.fact("class_names", fmt::format("{}", fmt::join(source.classes.names, "\n")));
      if (is_regression_target(source.tensor.spec) && !looks_like_boxes(source.tensor.spec))
        writer_.fact(kNormaliseTarget, 1);
      if (source.gaps == 0) continue;
      writer_.note(
          fmt::format("'{}': {} elements are missing ({:.2g} % of the total); data.missing controls how "
                      "training handles them",
                      source.tensor.spec.name, source.gaps,
                      100.0 * static_cast<double>(source.gaps) /
                          static_cast<double>(source.samples() * source.tensor.spec.shape.count())));
    }
    if (!statistics_) return;
    writer_.fact("mean", statistics_->mean());
    writer_.fact("deviation", statistics_->deviation());
    writer_.fact("mean_of", sources_[measured_].tensor.spec.name);
  }

 private:
  void copy_place(std::int64_t place, bool measure) {
    std::vector<const std::byte*> pointers;
    const std::int64_t samples = sources_.front().tensor.samples_per_row;
    for (std::size_t i = 0; i < sources_.size(); ++i) {
      const auto& tensor = sources_[i].tensor;
      blocks_[i].resize(tensor.spec.bytes() * static_cast<std::size_t>(samples));
      tensor.reader->read(place, 1, blocks_[i].data());
      if (tensor.spec.missing) sources_[i].gaps += count_missing(tensor.spec, blocks_[i].data(), samples);
      pointers.push_back(blocks_[i].data());
    }
    if (measure && statistics_ && !statistics_->add(blocks_[measured_].data(), samples)) {
      throw Error(
          Fault::data, fmt::format("{} contains NaN or Inf at index {}", sources_[measured_].where, place),
          "declare the missing value in the _FillValue attribute, or replace these values before importing");
    }
    writer_.append(samples, pointers);
  }

  SetWriter& writer_;
  std::vector<Source> sources_;
  std::vector<std::vector<std::byte>> blocks_;
  std::size_t measured_ = 0;
  std::unique_ptr<ChannelStatistics> statistics_;  ///< null: all tensors hold text
};

Written import_hdf5(const Options& settings) {
  if (!settings.given("tensors")) {
    if (!settings.given("sample_axes") && !settings.given("held_back")) return import_samples(settings);
    throw Error(Fault::config, "sample_axes and held_back require tensors to be set",
                "select the HDF5 datasets, for example --tensors '[field=/trefht]'");
  }
  const auto file = Hdf5File::open(settings.text("input"));
  auto sources = make_sources(file, settings);
  const auto held = held_back(settings, sources);
  SetWriter writer(settings);
  Copier copier(writer, std::move(sources));
  copier.copy("train", held, false);
  if (std::ranges::find(held, true) != held.end()) copier.copy("validation", held, true);
  copier.write_facts();
  if (settings.integer("classes") > 0) writer.fact("classes", settings.integer("classes"));
  return writer.finish();
}

}  // namespace

const DataTool kHdf5Importer{"hdf5", "datasets from any HDF5 file", kHdf5Settings, import_hdf5};

}  // namespace lockstep::data
