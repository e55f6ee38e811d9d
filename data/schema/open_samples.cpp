// Opens a split as people mean it: chooses input and target, and brings both into the form that models take.
#include <algorithm>
#include <iterator>
#include <optional>
#include <sstream>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/image/image_depth.h"
#include "data/schema/box_targets.h"
#include "data/schema/cf/cf_conventions.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/check_labels.h"
#include "data/schema/class_labels.h"
#include "data/schema/hdf5_samples.h"
#include "data/schema/layout.h"
#include "data/schema/open_samples.h"
#include "data/schema/read_inputs.h"
#include "data/schema/read_targets.h"
#include "data/schema/scales.h"
#include "data/schema/schema_check.h"
#include "data/schema/set_alignment.h"
#include "data/schema/tensor_access.h"
#include "data/schema/tensor_roles.h"
#include "data/schema/time_series.h"
#include "data/schema/unwritten_data.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kNamedBeside = 5;  ///< datasets that nobody uses and the log names

/// With one sample per file: the number of files that determine the tensors, label encoding and grid.
constexpr std::size_t kProbedFiles = 8;

/// Some publish images and labels in files of their own: such neighbours are one part.
void join_halves(std::vector<SplitPart>& parts, std::vector<std::string>& notes) {
  std::vector<SplitPart> joined;
  for (SplitPart& next : parts) {
    const auto in_next = [&](const StoredTensor& each) {
      return find_tensor(next, each.spec.name) != nullptr;
    };
    const bool apart = !joined.empty() && std::ranges::none_of(joined.back().tensors, in_next);
    if (apart) align_rows(next.tensors, joined.back().tensors.front());
    if (!apart || next.tensors.front().rows != joined.back().tensors.front().rows) {
      joined.push_back(std::move(next));
      continue;
    }
    notes.push_back(fmt::format("'{}' and '{}' contain different tensors of the same samples",
                                joined.back().file.path(), next.file.path()));
    std::ranges::move(next.tensors, std::back_inserter(joined.back().tensors));
  }
  parts = std::move(joined);
}

/// Checks that the data of the tensors in use exists, and reads their coordinates.
void inspect_tensors(SplitPart& part, const Options& settings) {
  require_written(part.tensors, settings);
  for (StoredTensor& tensor : part.tensors)
    read_grid(tensor, static_cast<int>(settings.integer("sample_axes")));
}

void name_classes(const SplitPart& part, StoredTensor& target) {
  std::istringstream names(part.fact("class_names"));
  if (!target.names.empty()) return;
  for (std::string name; std::getline(names, name);)
    target.names[static_cast<std::int64_t>(target.names.size())] = name;
}

std::int64_t stated_by(const std::vector<SplitPart>& parts) {
  std::int64_t classes = 0;
  for (const SplitPart& part : parts)
    classes =
        std::max(classes, stated_classes(part.fact("classes"), part.fact("class_names"), part.file.path()));
  return classes;
}

/// Converts the input of a part and returns its target; null if one is absent, which joining the parts
/// reports.
StoredTensor* prepare_pair(SplitPart& part, const TensorPair& pair, const ReadingOptions& how,
                           SetAlignment& alignment) {
  const Options& settings = how.settings;
  keep_pair(part, pair);
  StoredTensor* const input = find_tensor(part, pair.input);
  StoredTensor* const target = find_tensor(part, pair.target);
  if (input == nullptr || target == nullptr) return nullptr;
  inspect_tensors(part, settings);
  read_inputs(*input, settings);
  if (how.targets == Targets::numbers)
    order_target_axes(*target, input->spec.shape, settings.text("layout"),
                      static_cast<int>(settings.integer("spatial_axes")));
  if (how.targets != Targets::numbers) name_classes(part, *target);
  alignment.add(*input, *target);
  return target;
}

/// Also sets `question` to the request that converts the target of a further file in the same way.
TargetInfo read_pairs(std::vector<SplitPart>& parts, const TensorPair& pair, const ReadingOptions& how,
                      SetAlignment& alignment, TargetRequest& question) {
  const Options& settings = how.settings;
  std::vector<StoredTensor*> targets;
  for (SplitPart& part : parts)
    if (StoredTensor* const target = prepare_pair(part, pair, how, alignment)) targets.push_back(target);
  question = {.kind = how.targets,
              .classes = std::max(settings.integer("classes"), stated_by(parts)),
              .ignored = settings.integer("ignore_label"),
              .first = settings.integer("first_label"),
              .input = find_tensor(parts.front(), pair.input)->spec.shape,
              .spatial_axes = static_cast<int>(settings.integer("spatial_axes")),
              .always_i32 = settings.integer("sample_axes") == 0};
  if (how.trained != nullptr) question.trained_classes = how.trained->classes();
  std::istringstream names(how.trained == nullptr ? "" : how.trained->fact("class_names"));
  for (std::string name; std::getline(names, name);) question.names.push_back(name);
  TargetInfo answer = read_targets(targets, question);
  if (answer.count == 0) answer.count = stated_by(parts);
  question.kind = answer.classes ? Targets::classes : how.targets;
  question.names = answer.names;
  question.white = answer.white;
  return answer;
}

/// Sentences on each part, before the parts are joined.
std::vector<std::string> notes_of(const std::vector<SplitPart>& parts) {
  std::vector<std::string> notes;
  for (const SplitPart& part : parts) {
    for (const auto& tensor : part.tensors)
      notes.insert(notes.end(), tensor.notes.begin(), tensor.notes.end());
    for (const char* key : {"mean", "deviation"}) {
      if (part.fact(key) != parts.front().fact(key))
        notes.push_back(
            fmt::format("the files specify different values of '{}': using those of '{}' for all files", key,
                        parts.front().file.path()));
    }
  }
  const auto states_other = [&](const SplitPart& part) {
    return part.fact("classes") != parts.front().fact("classes") && part.fact("class_names").empty();
  };
  if (std::ranges::any_of(parts, states_other))
    notes.push_back(fmt::format("the files specify different numbers of classes: using {} for all files",
                                stated_by(parts)));
  const auto& beside = parts.front().beside;
  if (beside.empty()) return notes;
  const std::vector<std::string> named(
      beside.begin(), beside.begin() + static_cast<std::ptrdiff_t>(std::min(kNamedBeside, beside.size())));
  notes.push_back(fmt::format("ignoring {} other HDF5 dataset(s): {}{}", beside.size(),
                              fmt::join(named, ", "), named.size() < beside.size() ? ", ..." : ""));
  return notes;
}

/// States the label that does not count, also where the loss alone names it, and returns it.
std::int64_t state_ignored(Hdf5Samples& set, const Options& settings) {
  const std::int64_t ignored =
      ignored_class(settings.integer("first_label"), settings.integer("ignore_label"));
  set.state("ignore_label", std::to_string(ignored));
  return ignored;
}

/// States how many classes there are, and checks that no label lies outside.
void decide_classes(Hdf5Samples& set, const TargetInfo& answer, int target, const ReadingOptions& how) {
  const Options& settings = how.settings;
  const std::int64_t ignored = state_ignored(set, settings);
  std::int64_t classes = answer.count;
  if (how.trained != nullptr && (classes == 0 || !answer.names.empty())) classes = how.trained->classes();
  if (settings.integer("classes") > 0) classes = settings.integer("classes");
  if (classes == 0) {
    classes = count_classes(set, target, ignored);
    set.note(fmt::format("the number of classes is not specified: inferred {} from the largest label of '{}'",
                         classes, set.sample()[static_cast<std::size_t>(target)].name));
  }
  set.state("classes", std::to_string(classes));
  const auto names = answer.names.empty() ? settings.texts("class_names") : answer.names;
  if (!names.empty()) set.state("class_names", fmt::format("{}", fmt::join(names, "\n")));
  set.state("first_label", std::to_string(answer.first));
  if (how.check_labels && check_labels(set, target, classes, ignored)) set.state(kAllLabelsCount, "true");
}

/// Archives store fields in chunks of many times. In order each is unpacked once, in a shuffled order for
/// every sample.
std::string order_note(const std::vector<SplitPart>& parts, const Options& settings) {
  constexpr std::size_t kLarge = 8 << 20, kMany = 8;  // less takes no longer than training on the sample
  if (!settings.boolean("shuffle")) return {};
  for (const StoredTensor& tensor : parts.front().tensors) {
    const std::size_t sample = tensor.spec.bytes(), block = tensor.block_bytes;
    std::size_t all = 0;
    for (const SplitPart& part : parts)
      all += part.tensors.empty() ? 0 : static_cast<std::size_t>(part.tensors.front().rows) * sample;
    if (block < kLarge || block < kMany * sample || all <= cache_bytes_of(settings)) continue;
    return fmt::format(
        "shuffled reading decompresses {} MB of '{}' per sample because the file has large chunks: convert "
        "it with `lockstep data import hdf5` for faster loading",
        block / 1'000'000, tensor.spec.name);
  }
  return {};
}

/// What the model was trained with holds for other splits too, also when that was nothing.
void keep_normalisation(Hdf5Samples& set, const Dataset& trained) {
  for (const char* key : {"mean", "deviation", kNormaliseTarget}) set.state(key, trained.fact(key));
  set.state("mean_of", "");  // it describes the statistics that were just replaced
  if (trained.fact(kNormaliseTarget).empty()) return;
  for (const char* key : {"target_mean", "target_deviation"}) set.state(key, trained.fact(key));
}

/// A fact of what a model learned from, or else of the first file, with the path that states it.
FileMetadata learned_fact(const char* key, const std::vector<SplitPart>& parts, const Dataset* trained) {
  if (trained != nullptr && !trained->files().empty() && !trained->fact(key).empty())
    return {trained->files().front().path, trained->fact(key)};
  return {parts.front().file.path(), parts.front().fact(key)};
}

/// Files of one set, and what a model learned from, are in the same tokens and columns.
void check_meaning(const std::vector<SplitPart>& parts, const Dataset* trained) {
  const FileMetadata tokens = learned_fact("tokenizer", parts, trained);
  const FileMetadata columns = learned_fact("table", parts, trained);
  for (const SplitPart& part : parts) {
    require_same_tokens({part.file.path(), part.fact("tokenizer")}, tokens);
    require_same_columns({part.file.path(), part.fact("table")}, columns);
  }
}

void compare_units(Hdf5Samples& set, const Dataset& trained) {
  for (const TensorSpec& tensor : set.sample()) {
    for (const TensorSpec& learned : trained.sample())
      if (tensor.name == learned.name)
        set.note(units_mismatch(fmt::format("'{}' of '{}'", tensor.name, set.files().front().path),
                                tensor.units, learned.units));
  }
}

/// What needs all parts at once: normalisation and classes.
void settle(Hdf5Samples& set, const std::optional<TensorPair>& pair, const TargetInfo& answer,
            const ReadingOptions& how) {
  if (how.trained != nullptr) {
    keep_normalisation(set, *how.trained);
    compare_units(set, *how.trained);
    for (const TensorSpec& tensor : set.sample())
      require_same_depth(set.files().front().path, tensor, !set.fact("background").empty(), *how.trained);
  }
  if (set.size() == 0) return;
  if (!pair && how.trained == nullptr &&
      (how.settings.integer("downsample") > 1 || how.settings.integer("lead") > 0))
    scale_inputs(set, 0, how.settings);
  if (!pair) {
    state_ignored(set, how.settings);  // tokens have labels too
    return;
  }
  const int target = tensor_index(set, pair->target);
  const int input = tensor_index(set, pair->input);
  if (how.trained == nullptr) scale_inputs(set, input, how.settings);
  if (set.sample()[static_cast<std::size_t>(target)].boxes) return;
  if (how.trained == nullptr && !answer.classes) scale_targets(set, input, target, how.settings);
  if (answer.classes) decide_classes(set, answer, target, how);
}

/// Super-resolution and forecasts need one `field` alone: files may differ in what lies beside it.
void read_fields(SplitPart& part, const std::string& field, const Options& settings,
                 SetAlignment& alignment) {
  const bool refined = settings.integer("downsample") > 1;
  if (find_tensor(part, field) != nullptr) keep_pair(part, {field, field});
  inspect_tensors(part, settings);
  for (StoredTensor& tensor : part.tensors) {
    if (refined) order_axes(tensor, settings.text("layout"));
    if (!refined && !field.empty()) read_inputs(tensor, settings);
    alignment.add(tensor);
  }
}

WantedTensors wanted_by(const Options& settings) {
  const std::string input = settings.text("input"), target = settings.text("target");
  // A forecast needs no other input, so a second dataset, such as latitudes, is not taken for one.
  return {input.empty() && settings.integer("lead") > 0 ? target : input, target,
          static_cast<int>(settings.integer("sample_axes"))};
}

/// Everything that the first files decide, and that converts any other file in the same way.
struct Conversion {
  std::string split;
  ReadingOptions how;
  SetAlignment alignment;
  std::optional<TensorPair> pair = {};
  std::string field = {};  ///< without a pair
  TargetRequest request = {};
  std::optional<BoxTargets> boxes = {};

  /// A file that is one sample. Unlike with larger files, it must have the split.
  [[nodiscard]] SplitPart open(const std::string& path) const {
    BlockCache unused(0);
    return std::move(open_parts({path}, split, how.split_key, wanted_by(how.settings), unused).front());
  }

  /// Thread-safe.
  SplitPart operator()(const std::string& path) const {
    SplitPart part = open(path);
    SetAlignment own = alignment;
    if (boxes) boxes->convert(part, own);
    if (!pair) read_fields(part, field, how.settings, own);
    StoredTensor* const target = pair && !boxes ? prepare_pair(part, *pair, how, own) : nullptr;
    if (target != nullptr && request.kind != Targets::any)
      static_cast<void>(read_targets({&target, 1}, request));
    return part;
  }

  TargetInfo decide(std::vector<SplitPart>& parts) {
    TargetInfo answer;
    boxes = BoxTargets::find(parts, how);
    pair = boxes                    ? boxes->pair()
           : how.trained != nullptr ? find_pair_like(*how.trained, parts.front(), how.settings)
                                    : find_pair(parts.front(), how.settings);
    if (boxes) {
      boxes->convert_all(parts, alignment);
    } else if (pair) {
      answer = read_pairs(parts, *pair, how, alignment, request);
    } else {
      field = find_field(parts.front(), how.settings);
      for (SplitPart& part : parts) read_fields(part, field, how.settings, alignment);
    }
    alignment.describe(parts.front());
    alignment.forget_training_data();
    how.trained = nullptr;
    return answer;
  }
};

/// Evenly spaced files, from the first to the last.
std::vector<SplitPart> open_probes(const std::vector<std::string>& paths, const Conversion& conversion) {
  const std::size_t count = std::min(kProbedFiles, paths.size());
  std::vector<SplitPart> parts;
  for (std::size_t i = 0; i < count; ++i)
    parts.push_back(conversion.open(paths[i == 0 ? 0 : i * (paths.size() - 1) / (count - 1)]));
  return parts;
}

}  // namespace

std::unique_ptr<Dataset> open_samples(const std::vector<std::string>& files, const std::string& split,
                                      const ReadingOptions& how) {
  const Options& settings = how.settings;
  const std::int64_t lead = settings.integer("lead");
  const bool on_demand = settings.integer("sample_axes") == 0 && !files.empty();
  auto cache = how.import_output.empty() ? std::make_unique<BlockCache>(cache_bytes_of(settings))
                                         : std::make_unique<BlockCache>(SequentialReading{how.import_output});
  Conversion conversion{split, how, SetAlignment(how)};
  std::vector<std::string> paths =
      on_demand || lead > 0 ? expand_globs(files, glob_order_of(settings)) : files;
  auto parts = on_demand ? open_probes(paths, conversion)
                         : open_parts(paths, split, how.split_key, wanted_by(settings), *cache);
  std::vector<std::string> notes{how.note};
  if (!on_demand) join_halves(parts, notes);
  check_meaning(parts, how.trained);
  if (lead > 0) infer_measured_tensor(parts.front());
  TimeSeries series{.starts = std::vector<bool>(paths.size())};
  if (lead > 0 && !on_demand) series = find_series(parts, settings.text("series") == "continuous");
  if (lead > 0 && on_demand)
    notes.emplace_back("the files are read as consecutive time steps, in the order listed");
  const TargetInfo answer = conversion.decide(parts);
  std::ranges::move(notes_of(parts), std::back_inserter(notes));
  if (how.trained == nullptr) notes.push_back(order_note(parts, settings));
  notes.push_back(answer.note);
  auto set = std::make_unique<Hdf5Samples>(split, std::move(cache), std::move(parts));
  if (on_demand) set->read_on_demand(std::move(paths), conversion);
  for (const std::string& note : notes) set->note(note);
  const std::optional<TensorPair>& pair = conversion.pair;
  if (conversion.boxes) conversion.boxes->describe(*set, split);
  settle(*set, pair, answer, how);
  if (lead == 0) return set;
  const LeadOptions options{.input = pair ? tensor_index(*set, pair->input) : 0,
                            .target = pair ? tensor_index(*set, pair->target) : 0,
                            .lead = lead,
                            .trained = how.trained};
  return pair_time_steps(std::move(set), series, options);
}

GlobOrder glob_order_of(const Options& settings) {
  return settings.integer("lead") > 0 ? GlobOrder::natural : GlobOrder::alphabetical;
}

std::size_t cache_bytes_of(const Options& settings) {
  return static_cast<std::size_t>(settings.integer("cache_mb")) << 20;
}

}  // namespace lockstep::data
