// Opens a split as people mean it: chooses input and target, and brings both into the form that models take.
#include <algorithm>
#include <iterator>
#include <optional>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/text.h"
#include "data/image/image_depth.h"
#include "data/schema/boxes/box_targets.h"
#include "data/schema/cf/cf_conventions.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/check_labels.h"
#include "data/schema/class_labels.h"
#include "data/schema/files/joined_tables.h"
#include "data/schema/files/several_parts.h"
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

/// With one sample per file: the number of files that determine the tensors, label encoding and grid.
constexpr std::size_t kProbedFiles = 8;

/// Checks that the data of the tensors in use exists, and reads their coordinates.
void inspect_tensors(SplitPart& part, const Options& settings) {
  require_written(part.tensors, settings);
  for (StoredTensor& tensor : part.tensors)
    read_grid(tensor, static_cast<int>(settings.integer("sample_axes")));
}

void name_classes(const SplitPart& part, StoredTensor& target) {
  if (!target.names.empty()) return;
  for (const std::string& name : list_items(part.fact("class_names"), '\n'))
    target.names[static_cast<std::int64_t>(target.names.size())] = name;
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
              .always_i32 = settings.integer("sample_axes") == 0 || how.hosts != nullptr};
  if (how.trained != nullptr) question.trained_classes = how.trained->classes();
  if (how.trained != nullptr) question.names = list_items(how.trained->fact("class_names"), '\n');
  if (question.names.empty()) question.names = how.class_names;
  if (how.hosts != nullptr) question.names = classes_of_hosts(targets, *how.hosts);
  TargetInfo answer = read_targets(targets, question);
  if (answer.count == 0) answer.count = stated_by(parts);
  if (how.hosts != nullptr)
    for (const std::string& count : how.hosts->gather(std::to_string(answer.count)))
      answer.count = std::max<std::int64_t>(answer.count, std::stoll(count));
  question.kind = answer.classes ? Targets::classes : how.targets;
  question.names = answer.names;
  question.white = answer.white;
  return answer;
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
  set.leave_hosts();
  if (how.check_labels && check_labels(set, target, classes, ignored)) set.state(kAllLabelsCount, "true");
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
  const FileMetadata sources = learned_fact("sources", parts, trained);
  for (const SplitPart& part : parts) {
    require_same_sources({part.file.path(), part.fact("sources")}, sources);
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
  if (how.trained != nullptr && tensor_index(set, "tokens") < 0)
    match_input_unit(set, pair ? tensor_index(set, pair->input) : 0, *how.trained, how.settings);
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

WantedTensors wanted_by(const ReadingOptions& how) {
  const Options& settings = how.settings;
  const std::string input = settings.text("input"), target = settings.text("target");
  // A forecast needs no other input, so a second dataset, such as latitudes, is not taken for one.
  return {input.empty() && settings.integer("lead") > 0 ? target : input, target,
          static_cast<int>(settings.integer("sample_axes")),
          can_survey(settings) && !how.detects && settings.text("boxes") != "on"};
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
    return std::move(open_parts({path}, split, how.split_key, wanted_by(how), unused).front());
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
    if (how.hosts != nullptr)  // each kind takes other collective steps
      how.hosts->require_same(parts.front().file.path(),
                              boxes  ? "boxes"
                              : pair ? "targets"
                                     : "no targets",
                              "give all shards the same datasets");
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
                         : open_parts(paths, split, how.split_key, wanted_by(how), *cache);
  std::vector<std::string> notes{how.note};
  if (!on_demand) join_halves(parts, {settings.text("input"), settings.text("target")}, notes);
  if (!on_demand && how.import_output.empty()) notes.push_back(join_tables(parts, how.trained, how.hosts));
  check_meaning(parts, how.trained);
  for (SplitPart& part : parts)  // data.classes also replaces an attribute that is no number
    if (settings.integer("classes") > 0 &&
        part.fact("classes").find_first_not_of("0123456789") != std::string::npos)
      part.known["classes"] = "";
  if (lead > 0) infer_measured_tensor(parts.front());
  TimeSeries series{.starts = std::vector<bool>(paths.size())};
  if (lead > 0 && !on_demand) series = find_series(parts, settings.text("series") == "continuous");
  if (lead > 0 && on_demand)
    notes.emplace_back("the files are read as consecutive time steps, in the order listed");
  const TargetInfo answer = conversion.decide(parts);
  if (!on_demand) unify_types(parts, notes);
  std::ranges::move(notes_of(parts), std::back_inserter(notes));
  if (how.trained == nullptr) notes.push_back(order_note(parts, settings));
  notes.push_back(answer.note);
  auto set = std::make_unique<Hdf5Samples>(split, std::move(cache), std::move(parts));
  if (on_demand) set->read_on_demand(std::move(paths), conversion);
  for (const std::string& note : notes) set->note(note);
  const std::optional<TensorPair>& pair = conversion.pair;
  if (conversion.boxes) conversion.boxes->describe(*set, split);
  if (how.hosts != nullptr) set->join_hosts(*how.hosts);
  settle(*set, pair, answer, how);
  set->leave_hosts();
  if (lead == 0) return set;
  const LeadOptions options{.input = pair ? tensor_index(*set, pair->input) : 0,
                            .target = pair ? tensor_index(*set, pair->target) : 0,
                            .lead = lead,
                            .trained = how.trained};
  return pair_time_steps(std::move(set), series, options);
}

bool can_survey(const Options& settings) {
  return settings.integer("sample_axes") > 0 && settings.integer("lead") == 0;
}

GlobOrder glob_order_of(const Options& settings) {
  return settings.integer("lead") > 0 ? GlobOrder::natural : GlobOrder::alphabetical;
}

std::size_t cache_bytes_of(const Options& settings) {
  return static_cast<std::size_t>(settings.integer("cache_mb")) << 20;
}

}  // namespace lockstep::data
