#include "data/import/import_samples.h"

#include <algorithm>
#include <numeric>
#include <optional>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/import/accounting.h"
#include "data/loader/assemble.h"
#include "data/loader/loader.h"
#include "data/schema/boxes/box_targets.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/scales.h"
#include "data/schema/split_location.h"
#include "data/schema/split_tensors.h"
#include "data/schema/statistics.h"
#include "data/schema/tensor_access.h"
#include "data/schema/time_series.h"
#include "data/split.h"
#include "data/split_names.h"
#include "data/tensor_names.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kCopiedBytes = 8 << 20;  ///< copied at a time
/// What the stored numbers mean, which copying does not change.
constexpr const char* kFactsOfSamples[] = {
    "class_names",      "channel_names",    "tokenizer", "table",   "background",    "target_mean",
    "target_deviation", "normalise_target", "fit",       "sources", "source_options"};

/// Importer settings in the words of section "data".
Options reading_settings(const Options& settings, bool is_copy) {
  std::vector<std::pair<std::string, std::string>> given{
      {"layout", settings.text("layout")}, {"shuffle", "false"}, {"normalise", "false"}};

  given.emplace_back("grid_mismatch",
                     "allow");  // each split keeps its coordinates, and training compares them
  for (const char* key : {"classes", "first_label", "ignore_label"})
    given.emplace_back(key, std::to_string(settings.integer(key)));
  const std::string task = settings.text("task");
  given.emplace_back("boxes", task == "auto" ? "auto" : task == "boxes" ? "on" : "off");
  if (is_copy) return Options::of(loader_settings(), given);
  if (settings.given("box_columns"))
    given.emplace_back("box_columns", fmt::format("[{}]", fmt::join(settings.texts("box_columns"), ", ")));
  for (const char* key : {"box_coordinates", "bad_boxes", "labelled_flag", "unwritten"})
    if (settings.given(key)) given.emplace_back(key, settings.text(key));
  return Options::of(loader_settings(), given);
}

/// Turns the unlabelled samples among `count` targets into unused rows, and returns the flags that mark them.
std::vector<std::byte> extract_labelled_flags(std::vector<std::byte>& targets, const TensorSpec& spec,
                                              std::size_t count) {
  const auto each = static_cast<std::size_t>(spec.shape.count());
  std::vector<std::byte> flags;
  for (std::size_t i = 0; i < count; ++i) {
    const std::span target(reinterpret_cast<float*>(targets.data()) + i * each, each);
    flags.push_back(static_cast<std::byte>(has_box_labels(target)));
    if (!has_box_labels(target)) write_boxes({}, target);
  }
  return flags;
}

class SplitCopier {
 public:
  SplitCopier(SetWriter& writer, const Dataset& trained, bool keeps_origins)
      : writer_(writer), keeps_origins_(keeps_origins) {
    std::vector<std::string> names;
    for (const auto& tensor : trained.sample()) names.push_back(tensor.name);
    const int input = find_input(names);
    guessed_ = input < 0 && box_tensor(trained) < 0;  // trainings on fields take the first
    input_ = static_cast<std::size_t>(std::max(input, 0));
    if (trained.fact("table").empty())
      statistics_.emplace(trained.sample()[input_]);
    else  // its columns are standardised or one-hot already
      statistics_.emplace(trained.sample()[input_], 1);
  }

  /// Copies the samples whose `held` is `which`. `starts` is TimeSeries::starts of the set.
  void copy(const std::string& name, const Dataset& set, const std::vector<bool>& starts,
            const std::vector<bool>& held, bool which, bool measure) {
    std::vector<TensorSpec> tensors(set.sample().begin(), set.sample().end());
    if (box_tensor(set) >= 0) tensors.push_back({kLabelledFlag, Dtype::u8, Shape{}});
    writer_.begin_split(name, tensors);
    writer_.series_starts(kept_series_starts(starts, held, which));
    std::size_t bytes = 1;
    for (const auto& tensor : set.sample()) bytes += tensor.bytes();
    const std::size_t most = std::max<std::size_t>(1, kCopiedBytes / bytes);
    std::vector<std::int64_t> samples;
    for (std::int64_t i = 0; i < set.size(); ++i) {
      if (held[static_cast<std::size_t>(i)] == which) samples.push_back(i);
      if (samples.size() < most && i + 1 < set.size()) continue;
      copy_block(set, samples, measure);
      samples.clear();
    }
  }

  void write_facts(const Dataset& trained) const {
    writer_.fact("mean", statistics_->mean());
    writer_.fact("deviation", statistics_->deviation());
    writer_.note(statistics_->noise_note());
    const auto tensors = trained.sample();
    writer_.fact("mean_of", tensors[input_].name);
    if (guessed_) {
      writer_.note(
          fmt::format("mean and standard deviation were computed for '{}'; --tensors '[field=/{}]' imports "
                      "another tensor with its own statistics",
                      tensors[input_].name, tensors.back().name));
    }
    if (const int boxes = box_tensor(trained); boxes >= 0)
      writer_.fact(kBoxesFact, tensors[static_cast<std::size_t>(boxes)].name);
    if (trained.classes() > 0) writer_.fact("classes", trained.classes());
    for (const char* key : kFactsOfSamples)
      if (const auto text = trained.fact(key); !text.empty()) writer_.fact(key, text);
    if (trained.fact("target_mean").empty() && std::ranges::any_of(trained.sample(), is_regression_target))
      writer_.fact(kNormaliseTarget, 1);
  }

 private:
  void copy_block(const Dataset& set, const std::vector<std::int64_t>& samples, bool measure) {
    std::vector<std::vector<std::byte>> blocks(set.sample().size());
    std::vector<const std::byte*> pointers;
    for (std::size_t i = 0; i < blocks.size(); ++i) {
      read_tensor(set, static_cast<int>(i), samples, blocks[i]);
      pointers.push_back(blocks[i].data());
    }
    std::vector<std::byte> flags;
    if (box_tensor(set) >= 0) {
      const auto boxes = static_cast<std::size_t>(box_tensor(set));
      flags = extract_labelled_flags(blocks[boxes], set.sample()[boxes], samples.size());
      pointers.push_back(flags.data());
    }
    const auto count = static_cast<std::int64_t>(samples.size());
    if (measure && !statistics_->add(pointers[input_], count)) {
      throw Error(Fault::data,
                  fmt::format("{} or one of the next {} samples contains NaN or Inf",
                              set.where(samples.front()), count),
                  "replace missing values before importing");
    }
    const std::string split = set.fact(kSplitName), group = split == "/" ? "" : ":/" + split;
    for (const std::int64_t sample : samples) {
      const FileRange& file =
          *std::prev(std::ranges::upper_bound(set.files(), sample, {}, &FileRange::first));
      writer_.append(1, pointers, keeps_origins_ ? file.path + group : "", sample - file.first);
      for (std::size_t i = 0; i < pointers.size(); ++i)
        pointers[i] += i < blocks.size() ? set.sample()[i].bytes() : 1;
    }
  }

  SetWriter& writer_;
  bool keeps_origins_;
  bool guessed_ = false;  ///< nothing tells which tensor is the input
  std::size_t input_ = 0;
  std::optional<ChannelStatistics> statistics_;  ///< of the input
};

/// Which samples validation gets: of every class the same part, or without labels the last ones.
std::vector<bool> draw(const Dataset& set, const Options& settings) {
  const double fraction = settings.real("validation_fraction");
  const int target = choose_tensor(set, "", "", target_names());
  const bool labels =
      target >= 0 && set.classes() > 0 && set.sample()[static_cast<std::size_t>(target)].shape.rank() == 0;
  if (!labels) {
    const std::int64_t wanted = std::llround(fraction * static_cast<double>(set.size()));
    return tail_holdout(set.size(), std::min(wanted, set.size() - 1));
  }
  const std::vector<std::int32_t> classes = labels_of(set, target);
  require_plausible_classes(classes, names_of_classes(set, set.classes()), settings);
  return stratified_holdout(classes, fraction, static_cast<std::uint64_t>(settings.integer("seed")));
}

std::vector<bool> starts_in_split(const std::vector<std::string>& files, const std::string& split) {
  BlockCache cache(0);
  return find_series(open_parts(files, split, "data.split", {}, cache), false).starts;
}

/// The usual name of a split that is called otherwise.
std::string written_name(const std::string& split) {
  const SplitKind kind = split_kind(split);
  return split == "/" ? "train" : kind == SplitKind::none ? split : std::string(split_name(kind));
}

/// A split of the output, and the split of some files that it is read from.
struct PlannedSplit {
  std::string name, stored;
  std::vector<std::string> files;
};

/// The first is the training split. Files that have only one split get that of their path instead.
std::vector<PlannedSplit> plan_splits(const Options& settings, const std::string& copy,
                                      SkippedInputs& skipped, std::string& note) {
  const std::vector<std::string> paths =
      copy.empty() ? input_files(settings.texts("input"), skipped) : std::vector{copy};
  const bool is_stated = copy.empty() && settings.given("splits");
  const std::vector<std::string> stored = splits_of_files(paths);
  const ChosenSplit training = choose_training_split(paths, "train");
  std::vector<SplitKind> kinds(paths.size(), SplitKind::train);
  // Other files may have any name, because they keep their own splits.
  std::vector<std::string> trained;
  std::vector<std::size_t> places;
  for (std::size_t i = 0; i < paths.size(); ++i) {
    const Hdf5File file = Hdf5File::open(paths[i]);
    if (splits_of(file).empty()) skipped.add("file(s) without samples", paths[i]);
    for (const std::string& group : file.groups())
      if (std::ranges::count(stored, group) == 0)
        skipped.add("group(s) without samples", paths[i] + ":/" + group);
    if (!find_split(file, training.name)) continue;
    trained.push_back(paths[i]);
    places.push_back(i);
  }
  if (is_stated) {
    kinds = stated_splits(paths, settings, skipped);
  } else {
    const std::vector<SplitKind> named = splits_in_paths(trained, skipped);
    for (std::size_t i = 0; i < places.size(); ++i) kinds[places[i]] = named[i];
  }
  std::vector<std::string> identities;
  std::ranges::transform(paths, std::back_inserter(identities), file_identity);
  skip_repeats(paths, identities, kinds, skipped);
  std::vector<PlannedSplit> plan;
  for (const SplitKind kind : {SplitKind::train, SplitKind::validation, SplitKind::test}) {
    PlannedSplit source{std::string(split_name(kind)), training.name, {}};
    for (std::size_t i = 0; i < paths.size(); ++i)
      if (kinds[i] == kind) source.files.push_back(paths[i]);
    if (kind != SplitKind::train && !source.files.empty() && stored.size() > 1)
      throw unclear_split(source.files.front(), "is held out, but the files have splits of their own");
    if (kind == SplitKind::train || !source.files.empty()) plan.push_back(source);
  }
  if (plan.size() == 1 && !is_stated) note = training.note;
  for (const std::string& split : stored) {
    if (split == training.name) continue;
    if (written_name(split) != "train") {
      plan.push_back({written_name(split), split, plan[0].files});
    } else if (split_kind(split) != split_kind(training.name)) {
      skipped.add("group(s) beside the splits", split);
    }
  }
  return plan;
}

}  // namespace

int find_input(std::span<const std::string> names) {
  const int input = find_named(names, "", input_names());
  if (input >= 0 || names.size() > 2) return input;
  const int target = find_named(names, "", target_names());
  return names.size() == 1 ? 0 : target < 0 ? -1 : 1 - target;
}

std::vector<std::int32_t> labels_of(const Dataset& dataset, int target) {
  std::vector<std::int64_t> all(static_cast<std::size_t>(dataset.size()));
  std::iota(all.begin(), all.end(), 0);
  std::vector<std::byte> stored;
  read_tensor(dataset, target, all, stored);
  std::vector<std::int32_t> labels(all.size());
  for (std::size_t i = 0; i < labels.size(); ++i)
    labels[i] =
        element_as<std::int32_t>(stored.data(), dataset.sample()[static_cast<std::size_t>(target)].dtype, i);
  return labels;
}

Written import_samples(const Options& settings, const std::string& copy) {
  SkippedInputs skipped;
  ReadingOptions how{.settings = reading_settings(settings, !copy.empty())};
  const std::vector<PlannedSplit> plan = plan_splits(settings, copy, skipped, how.note);
  const PlannedSplit& training = plan.front();
  // Each sequential reader keeps a block, so many files share a cache instead.
  if (training.files.size() == 1 && plan.back().files.size() == 1)
    how.import_output = settings.text("output");
  if (const std::string task = settings.text("task"); task != "auto")
    how.targets = task == "classes" ? Targets::classes : Targets::numbers;
  auto trained = open_samples(training.files, training.stored, how);
  std::vector<std::string> notes;
  const std::vector<std::string> names = names_of_classes(*trained, trained->classes());
  if (const auto merged = merged_classes(names, settings.boolean("keep_case"), notes); merged != names) {
    how.class_names = merged;
    trained = open_samples(training.files, training.stored, how);
  }
  notes.insert(notes.end(), trained->notes().begin(), trained->notes().end());
  SetWriter writer(settings);
  SplitCopier copier(writer, *trained, copy.empty());
  const auto held = draw(*trained, settings);
  const auto starts = starts_in_split(training.files, training.stored);
  copier.copy("train", *trained, starts, held, false, true);
  if (std::ranges::find(held, true) != held.end()) {
    copier.copy("validation", *trained, starts, held, true, false);
  } else if (settings.real("validation_fraction") > 0) {
    writer.note(kNothingHeldOut);
  }
  for (const auto& note : notes) writer.note(note);
  how.trained = trained.get();
  for (const PlannedSplit& split : std::span(plan).subspan(1)) {
    const auto set = open_samples(split.files, split.stored, how);
    copier.copy(split.name, *set, starts_in_split(split.files, split.stored),
                std::vector<bool>(static_cast<std::size_t>(set->size())), false, false);
  }
  copier.write_facts(*trained);
  Written written = writer.finish();
  for (const TensorSpec& tensor : trained->sample())
    written.origins[tensor.name] = trained->fact(kOriginPrefix + tensor.name);
  return skipped.report(written);
}

}  // namespace lockstep::data
