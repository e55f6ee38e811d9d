// Imports chosen datasets of foreign HDF5 files: their leading axes become samples, part of them is held
// back for validation, and statistics for normalisation are added.
#include <algorithm>
#include <iterator>
#include <memory>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/config/yaml_text.h"
#include "core/error.h"
#include "core/system/path_text.h"
#include "core/text.h"
#include "data/hdf5/hdf5_file.h"
#include "data/import/copy_sources.h"
#include "data/import/gathering.h"
#include "data/import/import_samples.h"
#include "data/import/tools.h"
#include "data/schema/boxes/box_targets.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/class_labels.h"
#include "data/schema/files/contents_hint.h"
#include "data/schema/layout.h"
#include "data/schema/read_targets.h"
#include "data/schema/split_tensors.h"
#include "data/schema/stacked_tensor.h"
#include "data/schema/time_series.h"
#include "data/schema/unwritten_data.h"
#include "data/tensor_names.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

constexpr Setting kHdf5OwnSettings[] = {
    {"input", SettingType::texts, nullptr, "HDF5 files or glob patterns to read", kPath},
    {"tensors", SettingType::texts, "[]",
     "mapping of tensor names to HDF5 datasets: [field=/trefht] or [image=/x, label=/y]; [field=/t2m+/u10] "
     "stacks channels or columns; /*/image gathers a group per sample, /table/energy is a member of a "
     "compound type, /*@label an attribute, * the matched name, and */ the file's directory; if omitted: the "
     "input and target of "
     "every split"},
    {"sample_axes", SettingType::integer, "1",
     "number of leading axes that index samples: 2 for [member, time, latitude, longitude]; 0: each file or "
     "match is one sample",
     "[0,8]"},
    {"samples_last", SettingType::boolean, "false",
     "the last axis indexes samples, as in a MATLAB array with one row per sample"},
    {"held_back", SettingType::integers, "[]", "indices along the first axis to hold out for validation"},
    kValidationFractionSetting,
    kSplitsSetting,
    kKeepCaseSetting,
    {"seed", SettingType::integer, "1", "random seed of the validation split", "[0,inf)"},
    {"task", SettingType::text, "auto",
     "task type; classes: classification; numbers: regression; boxes: detection, if tensors is omitted",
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
  const bool numbered = settings.integer("first_label") != 0 || settings.text("task") == "classes";
  if (is_class_name(name)) return numbered || settings.integer("sample_axes") <= 1;
  return numbered && is_target_name(name) && std::ranges::none_of(settings.texts("tensors"), classes);
}

/// One label a sample becomes its class number, whatever its form. Masks stay as they are, unless their
/// classes do not count from 0; they have the height and width of `input`.
void read_labels(ImportSource& source, const Options& settings, const Shape& input) {
  StoredTensor& tensor = source.tensor;
  const std::int64_t first = settings.integer("first_label");
  if (first == 0 && tensor.names.empty() && tensor.spec.shape.count() != 1 && !looks_one_hot(tensor)) return;
  StoredTensor* const only[] = {&tensor};
  std::vector<std::string> names;
  for (const auto& [number, name] : tensor.names) names.push_back(name);
  source.classes =
      read_targets(only, {.kind = Targets::classes,
                          .ignored = settings.integer("ignore_label"),
                          .first = first,
                          .input = input,
                          .names = merged_classes(names, settings.boolean("keep_case"), tensor.notes)});
}

/// A plane is a field of one channel.
void add_channel(Shape& shape) {
  if (shape.rank() == 2) shape = Shape{1, shape[0], shape[1]};
}

/// The datasets of "/t2m+/u10", unless one is called that.
std::vector<std::string> datasets_in(const Hdf5File& file, const std::string& paths) {
  if (file.has_dataset(paths)) return {paths};
  return list_items(paths + '+', '+');  // keeps an empty last name, which is then reported
}

StoredTensor open_source(const Hdf5File& file, const std::string& path, const std::string& name,
                         BlockCache& cache, const Options& settings) {
  const int sample_axes = static_cast<int>(settings.integer("sample_axes"));
  const Hdf5Array array = file.dataset(path);
  const Hdf5Storage& storage = array.storage();
  if (storage.shape.rank() < sample_axes) {
    throw Error(Fault::data,
                fmt::format("{} of type {} and shape {} has fewer than {} axes", array.where(), storage.type,
                            storage.shape.text(), sample_axes),
                "choose another HDF5 dataset or reduce sample_axes");
  }
  if (settings.boolean("samples_last") && storage.shape.rank() > 1)
    return open_samples_last(file, path, name);
  StoredTensor tensor = is_class_name(name) && sample_axes == 1
                            ? open_target(file, path, name, cache)
                            : open_tensor(file, path, name, cache, sample_axes);
  read_grid(tensor, sample_axes);
  return tensor;
}

/// Opens the datasets of a mapping and appends them to `datasets`. Without a `gathering`, they are in `file`.
ImportSource open_mapping(const Hdf5File& file, const Gathering* gathering, const std::string& mapping,
                          const Options& settings, std::vector<StoredTensor>& datasets) {
  const int sample_axes = static_cast<int>(settings.integer("sample_axes"));
  auto [name, paths] = names_in(mapping);
  if (settings.text("task") == "numbers" && is_class_name(name))
    name = "target";  // training goes by the name
  ImportSource source{
      .where =
          fmt::format("'{}:{}'{}", file.path(), paths,
                      gathering != nullptr && gathering->has_several_files() ? " and further files" : "")};
  for (const auto& path : datasets_in(file, paths)) {
    // Places are read in order: one block is enough.
    source.caches.push_back(std::make_unique<BlockCache>(SequentialReading{settings.text("output")}));
    BlockCache& cache = *source.caches.back();
    StoredTensor& dataset =
        datasets.emplace_back(gathering != nullptr ? gathering->open(path, name, cache)
                                                   : open_source(file, path, name, cache, settings));
    if (!settings.boolean("samples_last"))
      source.series_starts =
          gathering != nullptr ? gathering->series_starts() : series_starts_of(dataset, sample_axes);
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

std::vector<ImportSource> open_mappings(const Hdf5File& file, const Gathering* gathering,
                                        const Options& settings) {
  std::vector<ImportSource> sources;
  std::vector<StoredTensor> datasets;
  for (const auto& mapping : settings.texts("tensors"))
    sources.push_back(open_mapping(file, gathering, mapping, settings, datasets));
  if (gathering == nullptr) require_written(datasets, settings);
  auto next = std::make_move_iterator(datasets.begin());
  for (ImportSource& source : sources) {
    source.tensor = stack_tensors({next, next + std::ssize(source.caches)});
    next += std::ssize(source.caches);
    if (looks_like_boxes(source.tensor.spec)) check_box_mapping(file, settings);
    if (looks_like_boxes(source.tensor.spec) || are_labels(source.tensor.spec.name, settings)) continue;
    order_axes(source.tensor, settings.text("layout"));
    add_channel(source.tensor.spec.shape);
  }
  return sources;
}

void read_all_labels(std::vector<ImportSource>& sources, const Options& settings) {
  std::vector<std::string> names;
  for (const ImportSource& source : sources) names.push_back(source.tensor.spec.name);
  const int found = find_input(names);
  const Shape input = found < 0 ? Shape{} : sources[static_cast<std::size_t>(found)].tensor.spec.shape;
  for (ImportSource& source : sources) {
    StoredTensor* const only[] = {&source.tensor};
    if (settings.text("task") == "numbers" && is_target_name(source.tensor.spec.name))
      static_cast<void>(read_targets(only, {.kind = Targets::numbers}));
    if (!are_labels(source.tensor.spec.name, settings) && source.tensor.names.empty()) continue;
    read_labels(source, settings, input);
    add_channel(source.tensor.spec.shape);
  }
}

std::vector<ImportSource> make_sources(const Hdf5File& file, const Gathering* gathering,
                                       const Options& settings) {
  std::vector<ImportSource> sources;
  for (ImportSource& source : open_mappings(file, gathering, settings)) {
    sources.push_back(std::move(source));
    const ImportSource &first = sources.front(), &last = sources.back();
    const auto is_it = [&](const ImportSource& each) {
      return each.tensor.spec.name == last.tensor.spec.name;
    };
    if (std::ranges::count_if(sources, is_it) > 1) {
      throw Error(Fault::config, fmt::format("two datasets are mapped to tensor '{}'", last.tensor.spec.name),
                  "give each tensor a unique name");
    }
    if (last.tensor.rows != first.tensor.rows || last.samples() != first.samples()) {
      throw Error(Fault::data,
                  fmt::format("{} has {} samples but {} has {}{}", last.where, last.samples(), first.where,
                              first.samples(), last.samples() == first.samples() ? " along other axes" : ""),
                  "select HDF5 datasets whose sample axes have the same sizes");
    }
  }
  read_all_labels(sources, settings);
  return sources;
}

Written import_tensors(const Options& settings, bool measures) {
  SkippedInputs skipped;
  const std::vector<std::string> files = input_files(settings.texts("input"), skipped);
  const auto file = Hdf5File::open(files.front());
  std::vector<std::string> paths;
  for (const auto& mapping : settings.texts("tensors"))
    std::ranges::move(datasets_in(file, names_in(mapping).second), std::back_inserter(paths));
  if (paths.empty()) throw Error(Fault::config, "no tensors were specified", "set tensors: [field=/dataset]");
  const bool gathers = Gathering::is_needed(files, paths, settings);
  if (settings.boolean("samples_last") && (gathers || settings.integer("sample_axes") != 1))
    throw Error(Fault::config, "samples_last reads one axis of samples from the datasets of a single file",
                "import each file separately, without sample_axes, and list the results in data.files");
  if (!gathers) {
    std::vector<ImportSource> sources = make_sources(file, nullptr, settings);
    const ImportPart all{files.front(), sources.front().tensor.rows,
                         stated_splits(files, settings, skipped).front()};
    return skipped.report(copy_sources(std::move(sources), {all}, settings, measures));
  }
  const Gathering gathering(files, paths, settings, skipped);
  Written written =
      copy_sources(make_sources(file, &gathering, settings), gathering.parts(), settings, measures);
  written.notes.insert(written.notes.begin(), gathering.notes().begin(), gathering.notes().end());
  return skipped.report(written);
}

Written import_hdf5(const Options& settings) {
  if (settings.texts("input").empty())
    throw Error(Fault::config, "no input file was given", "pass HDF5 files with --input");
  if (settings.given("tensors")) return import_tensors(settings, true);
  if (settings.given("sample_axes") || settings.given("held_back") || settings.boolean("samples_last"))
    throw Error(Fault::config, "sample_axes, samples_last and held_back require tensors to be set",
                "select the HDF5 datasets, for example --tensors '[field=/trefht]'");
  try {
    return import_samples(settings);
  } catch (const Error& error) {
    throw with_contents(error, settings.texts("input"));
  }
}

}  // namespace

Written repeat_import(const std::vector<std::string>& files, const std::string& mapping,
                      const std::string& options, const std::string& output) {
  YamlValue inputs{YamlForm::list, {}};
  for (const std::string& file : files) inputs.items.push_back({file, true});
  std::vector<std::pair<std::string, std::string>> given{
      {"input", to_text(inputs)},
      {"tensors", "[" + to_text(YamlScalar{mapping, true}) + "]"},
      {"splits", "[train=*]"},
      {"compression", "0"},
      {"output", to_text(YamlScalar{output, true})}};
  for (const std::string& line : list_items(options, '\n')) given.push_back(names_in(line));
  return import_tensors(Options::of(kHdf5Settings, given), false);
}

const DataTool kHdf5Importer{"hdf5", "datasets from any HDF5 file", kHdf5Settings, import_hdf5};

}  // namespace lockstep::data
