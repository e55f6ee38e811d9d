// Opens a split as people mean it: chooses input and target, and brings both into the form that models take.
#include <algorithm>
#include <iterator>
#include <optional>
#include <sstream>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/image/image_depth.h"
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
#include "data/schema/unwritten_data.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kNamedBeside = 5;  ///< datasets that nobody uses and the log names

/// The two tensors that count, by name.
struct Pair {
  std::string input, target;
};

StoredTensor* find(SplitPart& part, const std::string& name) {
  const auto found =
      std::ranges::find_if(part.tensors, [&](const StoredTensor& each) { return each.spec.name == name; });
  return found == part.tensors.end() ? nullptr : &*found;
}

/// None for text and for super-resolution of one field, and where names do not tell.
std::optional<Pair> find_pair(SplitPart& part, const Options& settings) {
  const std::string given = settings.text("input");
  const bool text = find(part, "tokens") != nullptr && find(part, "tokens")->spec.shape.rank() == 0;
  if ((text && (given.empty() || given == "tokens")) || settings.integer("downsample") > 1) return {};
  std::vector<std::string> names;
  for (const auto& tensor : part.tensors) names.push_back(tensor.spec.name);
  int input = find_named(names, given, input_names());
  const int target = find_named(names, settings.text("target"), target_names());
  if (input < 0 && given.empty() && names.size() == 2 && target >= 0) input = 1 - target;
  if (input < 0 || target < 0 || input == target) return {};
  return Pair{names[static_cast<std::size_t>(input)], names[static_cast<std::size_t>(target)]};
}

/// Leaves the two tensors; the others lie beside them.
void keep_pair(SplitPart& part, const Pair& pair) {
  const auto is_beside = [&](const StoredTensor& each) {
    return each.spec.name != pair.input && each.spec.name != pair.target;
  };
  for (const auto& tensor : part.tensors) {
    if (is_beside(tensor)) part.beside.push_back(tensor.spec.name);
  }
  std::erase_if(part.tensors, is_beside);
}

/// Some publish images and labels in files of their own: such neighbours are one part.
void join_halves(std::vector<SplitPart>& parts, std::vector<std::string>& notes) {
  std::vector<SplitPart> joined;
  for (SplitPart& next : parts) {
    const auto in_next = [&](const StoredTensor& each) { return find(next, each.spec.name) != nullptr; };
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
  for (StoredTensor& tensor : part.tensors) read_grid(tensor);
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

TargetInfo read_pairs(std::vector<SplitPart>& parts, const Pair& pair, const ReadingOptions& how,
                      SetAlignment& alignment) {
  const Options& settings = how.settings;
  std::vector<StoredTensor*> targets;
  for (SplitPart& part : parts) {
    keep_pair(part, pair);
    StoredTensor* const input = find(part, pair.input);
    StoredTensor* const target = find(part, pair.target);
    if (input == nullptr || target == nullptr) continue;  // joining the parts tells which is unlike
    inspect_tensors(part, settings);
    read_inputs(*input, settings);
    if (how.targets == Targets::numbers) order_axes(*target, settings.text("layout"));
    if (how.targets != Targets::numbers) name_classes(part, *target);
    alignment.add(*input, *target);
    targets.push_back(target);
  }
  TargetRequest question{.kind = how.targets,
                         .classes = std::max(settings.integer("classes"), stated_by(parts)),
                         .ignored = settings.integer("ignore_label"),
                         .first = settings.integer("first_label"),
                         .input = find(parts.front(), pair.input)->spec.shape};
  if (how.trained != nullptr) question.trained_classes = how.trained->classes();
  std::istringstream names(how.trained == nullptr ? "" : how.trained->fact("class_names"));
  for (std::string name; std::getline(names, name);) question.names.push_back(name);
  TargetInfo answer = read_targets(targets, question);
  if (answer.count == 0) answer.count = stated_by(parts);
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
  if (!answer.names.empty()) set.state("class_names", fmt::format("{}", fmt::join(answer.names, "\n")));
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
void settle(Hdf5Samples& set, const std::optional<Pair>& pair, const TargetInfo& answer,
            const ReadingOptions& how) {
  if (how.trained != nullptr) {
    keep_normalisation(set, *how.trained);
    compare_units(set, *how.trained);
    for (const TensorSpec& tensor : set.sample())
      require_same_depth(set.files().front().path, tensor, !set.fact("background").empty(), *how.trained);
  }
  if (set.size() == 0) return;
  if (!pair && how.trained == nullptr && how.settings.integer("downsample") > 1)
    note_input_scale(set, 0, how.settings);
  if (!pair) {
    state_ignored(set, how.settings);  // tokens have labels too
    return;
  }
  const int target = tensor_index(set, pair->target);
  if (how.trained == nullptr) note_input_scale(set, tensor_index(set, pair->input), how.settings);
  if (how.trained == nullptr && !answer.classes) scale_targets(set, target, how.settings);
  if (answer.classes) decide_classes(set, answer, target, how);
}

/// Super-resolution needs the field alone: files may differ in what lies beside it.
void read_fields(std::vector<SplitPart>& parts, const Options& settings, SetAlignment& alignment) {
  const bool refined = settings.integer("downsample") > 1;
  std::vector<std::string> names;
  for (const auto& tensor : parts.front().tensors) names.push_back(tensor.spec.name);
  const std::string given = settings.text("target");
  const int found = find_named(names, given, field_names());
  const std::string name = names[static_cast<std::size_t>(std::max(found, 0))];
  for (SplitPart& part : parts) {
    const bool known = found >= 0 || given.empty();
    if (refined && known && find(part, name) != nullptr) keep_pair(part, {name, name});
    inspect_tensors(part, settings);
    for (StoredTensor& field : part.tensors) {
      if (refined) order_axes(field, settings.text("layout"));
      alignment.add(field);
    }
  }
}

}  // namespace

std::unique_ptr<Dataset> open_samples(const std::vector<std::string>& files, const std::string& split,
                                      const ReadingOptions& how) {
  const Options& settings = how.settings;
  const WantedTensors wanted{settings.text("input"), settings.text("target")};
  auto cache = std::make_unique<BlockCache>(cache_bytes_of(settings));
  auto parts = open_parts(files, split, how.split_key, wanted, *cache);
  std::vector<std::string> notes{how.note};
  join_halves(parts, notes);
  check_meaning(parts, how.trained);
  const auto pair = find_pair(parts.front(), settings);
  TargetInfo answer;
  SetAlignment alignment(how);
  if (pair) {
    answer = read_pairs(parts, *pair, how, alignment);
  } else {
    read_fields(parts, settings, alignment);
  }
  alignment.describe(parts.front());
  std::ranges::move(notes_of(parts), std::back_inserter(notes));
  if (how.trained == nullptr) notes.push_back(order_note(parts, settings));
  notes.push_back(answer.note);
  auto set = std::make_unique<Hdf5Samples>(split, std::move(cache), std::move(parts));
  for (const std::string& note : notes) set->note(note);
  settle(*set, pair, answer, how);
  return set;
}

std::size_t cache_bytes_of(const Options& settings) {
  return static_cast<std::size_t>(settings.integer("cache_mb")) << 20;
}

}  // namespace lockstep::data
