// Opens the splits that a config names: which one where it names none, and what their targets are for.
#include <algorithm>
#include <filesystem>
#include <map>
#include <set>

#include "data/schema/boxes/labelled_share.h"
#include "data/schema/class_labels.h"
#include "data/schema/files/contents_hint.h"
#include "data/schema/split_location.h"
#include "data/schema/split_tensors.h"
#include "data/tensor_names.h"
#include "models/zoo/model.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/loss_traits.h"
#include "trainer/builtin/shared_survey.h"
#include "trainer/metric/metric.h"
#include "trainer/metric/test_time_augmentation.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer {

namespace {

bool has_class_labels(const Config& config) {
  return models::losses().row(config.part_name("loss")).traits.class_labels;
}

std::vector<std::string> files_of(const Config& config) {
  const std::vector<std::string> files = config.section("data").texts("files");
  if (!files.empty()) return files;
  throw Error(Fault::config, "data.files is empty",
              "set data.files to the dataset's HDF5 file; create one with `lockstep data`");
}

/// The files whose splits count. With one sample per file, the first stands for all.
std::vector<std::string> representative_files(const Config& config, const std::vector<std::string>& files) {
  if (config.section("data").integer("sample_axes") > 0) return files;
  return {data::expand_globs({files.front()}).front()};
}

/// While the result lives, the files of a section are not examined again.
std::shared_ptr<const data::FileSurvey> survey_of(const Config& config, const char* section) {
  const std::vector<std::string> files = config.section(section).texts("files");
  return surveys_files(config) ? data::FileSurvey::find_or_make(files) : nullptr;
}

/// What the loss compares with. Cross-entropy says nothing: it is the default, which may have been forgotten.
data::Targets targets_of(const Config& config) {
  return has_class_labels(config) ? data::Targets::any : data::Targets::numbers;
}

/// The same config with one more key given.
Config with(const Config& config, const std::string& key, std::int64_t value) {
  return config.with({key + "=" + std::to_string(value)});
}

/// Section "data", with the label that the loss ignores where only the loss names one.
Options reading_settings(const Config& config) {
  const Options settings = config.section("data");
  if (!settings.given("boxes")) {
    const bool detects = config.part_name("loss") == "detection";
    // Choosing a target for a regression loss or a PyTorch model makes it a field, whatever its name.
    if (!detects && !settings.text("target").empty() &&
        (!has_class_labels(config) || config.part_name("model") == "torch"))
      return reading_settings(config.with({"data.boxes=off"}));
    // data.lead alone would forecast the input.
    if (detects && settings.integer("lead") > 0) return reading_settings(config.with({"data.boxes=on"}));
  }
  if (is_multi_label(config)) return config.with({"data.normalise_target=false"}).section("data");
  if (settings.given("ignore_label") || !has_class_labels(config)) return settings;
  const Options loss = config.part("loss");
  if (!loss.given("ignore_index")) return settings;
  return with(config, "data.ignore_label", loss.integer("ignore_index")).section("data");
}

data::ChosenSplit training_split(const Config& config) {
  const Options settings = config.section("data");
  const std::string split = settings.text("split");
  return settings.given("split")
             ? data::ChosenSplit{split, ""}
             : data::choose_training_split(representative_files(config, files_of(config)), split);
}

/// Test splits of competitions have no targets.
void expect_target(const Config& config, const data::Dataset& set, const std::string& split,
                   const data::Dataset& trained) {
  const Options settings = config.section("data");
  const auto target_of = [&](const data::Dataset& samples) {
    std::vector<std::string> names;
    for (const auto& tensor : samples.sample()) names.push_back(tensor.name);
    const int boxes = data::box_tensor(samples);
    const int found =
        boxes >= 0 ? boxes : data::find_named(names, settings.text("target"), data::target_names());
    return found < 0 ? "" : names[static_cast<std::size_t>(found)];
  };
  const std::string target = target_of(trained);
  if (settings.integer("downsample") > 1 || target.empty() || !target_of(set).empty()) return;
  throw Error(Fault::config,
              "split '" + split + "' of '" + set.files().front().path + "' has no '" + target +
                  "' to compare predictions with",
              !config.section("eval").texts("files").empty()
                  ? "add the files that contain the targets to eval.files"
                  : "evaluate a split that has targets: eval.split=" + training_split(config).name +
                        ", or a validation split");
}

std::unique_ptr<data::Dataset> open_split(const Config& config, const std::string& section,
                                          const data::ChosenSplit& split, const data::Dataset* trained,
                                          const data::Hosts* hosts = nullptr) {
  std::vector<std::string> files = config.section(section).texts("files");
  if (files.empty()) files = files_of(config);
  auto set = data::open_samples(files, split.name,
                                {.settings = reading_settings(config),
                                 .targets = targets_of(config),
                                 .trained = trained,
                                 .split_key = section + ".split",
                                 .note = split.note,
                                 .detects = config.part_name("loss") == "detection",
                                 .hosts = hosts});
  if (set->size() > 0) {
    if (trained != nullptr) expect_target(config, *set, split.name, *trained);
    if (data::has_labelled_sample(*set)) return set;
    throw Error(Fault::data, "split '" + split.name + "' of '" + files.front() + "' has no labelled sample",
                "set " + section + ".files to files with labels, or check data.labelled_flag");
  }
  throw Error(Fault::data, "split '" + split.name + "' of '" + files.front() + "' has no samples",
              "set " + section + ".split to a non-empty split; `lockstep data info` lists the split sizes");
}

/// "[1, 28, 28] with targets [] of 10 classes".
std::string sample_text(const data::LoaderSpec& spec) {
  if (spec.boxes)
    return spec.input.text() + " with " + std::to_string(spec.target[0]) + " boxes of " +
           std::to_string(spec.classes) + " classes";
  if (spec.classes == 0) return spec.input.text() + " with regression targets " + spec.target.text();
  return spec.input.text() + " with targets " + spec.target.text() + " of " + std::to_string(spec.classes) +
         " classes";
}

/// A warning if training reads the same split of one of eval.files.
std::string overlap_note(const Config& config, const std::string& split, const data::Dataset& trained) {
  const bool per_sample = config.section("data").integer("sample_axes") == 0;
  std::map<std::filesystem::path, std::filesystem::path> directories;
  const auto resolved = [&](const std::filesystem::path& path) {
    std::error_code ignored;
    if (!per_sample) return std::filesystem::weakly_canonical(path, ignored);
    // Every rank runs this, so it must not query the file system for each of very many files.
    const auto [directory, fresh] = directories.try_emplace(path.parent_path());
    if (fresh) directory->second = std::filesystem::weakly_canonical("." / path.parent_path(), ignored);
    return directory->second / path.filename();
  };
  if (split != "/" && split != config.section("data").text("split") &&
      !(per_sample && split == training_split(config).name))
    return {};
  std::set<std::filesystem::path> training;
  for (const data::FileRange& file : trained.files()) training.insert(resolved(file.path));
  for (const std::string& path : data::expand_globs(config.section("eval").texts("files")))
    if (training.contains(resolved(path)))
      return "'" + path + "' is in both eval.files and data.files: evaluation reads training data";
  return {};
}

std::unique_ptr<data::Dataset> open_evaluation_split(const Config& config, const data::Dataset* trained) {
  require_evaluation_split(config);
  const auto survey = survey_of(config, config.section("eval").texts("files").empty() ? "data" : "eval");
  const Options settings = config.section("eval");
  const std::string split = settings.text("split");
  if (const auto files = settings.texts("files"); !files.empty()) {
    auto chosen = settings.given("split")
                      ? data::ChosenSplit{split, ""}
                      : data::choose_held_out_split(representative_files(config, files), split);
    if (trained != nullptr && chosen.note.empty()) chosen.note = overlap_note(config, chosen.name, *trained);
    return open_split(config, "eval", chosen, trained);
  }
  const std::string training = training_split(config).name;
  const data::ChosenSplit chosen =
      settings.given("split") && split != training
          ? data::ChosenSplit{split, ""}
          : data::choose_evaluation_split(representative_files(config, files_of(config)), split, training);
  return open_split(config, "eval", chosen, trained);
}

/// Training and evaluation feed one model, so both need the rows of the split that has more.
std::int64_t evaluated_box_rows(const Config& config, const data::Dataset& trained) {
  try {
    const auto set = open_evaluation_split(config, &trained);
    const int boxes = data::box_tensor(*set);
    return boxes < 0 ? 0 : set->sample()[static_cast<std::size_t>(boxes)].shape[0];
  } catch (const Error&) {  // reported by whatever needs that split
    return 0;
  }
}

}  // namespace

Options loss_settings(const Config& config) {
  const Options loss = config.part("loss"), settings = reading_settings(config);
  if (!has_class_labels(config) || !settings.given("ignore_label")) return loss;
  const std::int64_t stored = settings.integer("ignore_label");
  const std::int64_t ignored = data::ignored_class(settings.integer("first_label"), stored);
  if (loss.given("ignore_index") && ignored == stored) return loss;
  return with(config, loss.path() + ".ignore_index", ignored).part("loss");
}

std::int64_t ignore_index(const Config& config) {
  return has_class_labels(config) ? loss_settings(config).integer("ignore_index") : data::kIgnoredTarget;
}

std::unique_ptr<data::Dataset> open_dataset(const Config& config, const data::Hosts* hosts) {
  const auto survey = survey_of(config, "data");
  const data::ChosenSplit split = training_split(config);
  std::unique_ptr<data::Dataset> set;
  try {
    set = open_split(config, "data", split, nullptr, hosts);
    // The loader would find that the tensors have no roles only later.
    const bool is_alone = set->sample().size() == 1 && set->sample().front().name != "tokens";
    if (is_alone || !std::ranges::all_of(set->sample(), data::is_sample_name, &data::TensorSpec::name))
      static_cast<void>(data::describe_samples(*set, config.section("data"), true));
  } catch (const Error& error) {
    throw data::with_contents(error, files_of(config));
  }
  if (const int boxes = data::box_tensor(*set); boxes >= 0) {
    const std::int64_t own = set->sample()[static_cast<std::size_t>(boxes)].shape[0];
    std::int64_t rows = std::max(own, evaluated_box_rows(config, *set));
    if (hosts != nullptr)
      for (const std::string& each : hosts->gather(std::to_string(rows)))
        rows = std::max<std::int64_t>(rows, std::stoll(each));
    if (rows > own || hosts != nullptr)
      set = open_split(with(config, "data.box_rows", rows), "data", split, nullptr, hosts);
  }
  if (hosts != nullptr && config.section("data").given("labelled_count"))
    throw Error(Fault::config, "data.labelled_count needs all files on every host",
                "remove the setting, or copy the files");
  return data::keep_labelled_share(std::move(set), config.section("data"));
}

std::unique_ptr<data::Dataset> open_evaluation_set(const Config& config) {
  if (config.section("data").texts("files").empty()) return open_evaluation_split(config, nullptr);
  const auto survey = survey_of(config, "data");
  const std::string split = training_split(config).name;
  if (!data::has_split(representative_files(config, files_of(config)), split))
    return open_evaluation_split(config, nullptr);
  // Classes and normalisation are those of the training split; its labels are nobody's concern here.
  const auto trained = data::open_samples(
      files_of(config), split,
      {.settings = reading_settings(config), .targets = targets_of(config), .check_labels = false});
  return open_evaluation_split(config, trained.get());
}

std::unique_ptr<data::Dataset> open_evaluation_set(const Config& config, const data::Dataset& trained) {
  auto set = open_evaluation_split(config, &trained);
  const Options settings = config.section("data");
  const data::LoaderSpec ours = data::describe_samples(trained, settings, true);
  const data::LoaderSpec theirs = data::describe_samples(*set, settings, false);
  const std::vector<data::Feature> features = data::features_of(theirs);
  static_cast<void>(make_metric(config.part_name("metric"), config.part("metric"),
                                judged_samples(features.back(), is_multi_label(config))));
  static_cast<void>(
      TestTimeAugmentation(config.section("eval").integer("views"), features.front(), theirs.target, 1));
  if (theirs.input != ours.input || theirs.target != ours.target || theirs.classes != ours.classes) {
    const Options evaluation = config.section("eval");
    const std::string source =
        evaluation.texts("files").empty() ? "eval.split '" + evaluation.text("split") + "'" : "eval.files";
    throw Error(
        Fault::data,
        "samples of " + source + " have shape " + sample_text(theirs) + ", but those of data.split '" +
            settings.text("split") + "' have " + sample_text(ours),
        "set eval.split to a split with the same shapes and classes, or set data.size to resize images");
  }
  return set;
}

std::unique_ptr<data::Dataset> open_evaluation_shard(const Config& config, const data::Dataset& trained,
                                                     const data::Hosts& hosts, bool own_files) {
  const Options settings = config.section("eval");
  const std::vector<std::string> files = own_files ? settings.texts("files") : files_of(config);
  const bool has_it =
      !files.empty() && (!settings.given("split") ||
                         data::has_split(representative_files(config, files), settings.text("split")));
  const std::vector<std::string> holders = hosts.gather(has_it ? "yes" : "");
  // If no host has the split, all try to open it, which throws the usual error for a missing split.
  auto set =
      has_it || std::ranges::count(holders, "yes") == 0 ? open_evaluation_set(config, trained) : nullptr;
  const std::string split = set ? set->fact(data::kSplitName) : "",
                    training = own_files ? "" : training_split(config).name;
  // A host evaluates its training split only if no host has a held-out one.
  for (const std::string& other : hosts.gather(split)) {
    if (other.empty() || other == training || other == split) continue;
    if (split.empty() || split == training) return nullptr;
    throw Error(Fault::data, "this host would evaluate split '" + split + "', and another '" + other + "'",
                "set eval.split");
  }
  return set;
}

std::unique_ptr<data::Dataset> open_judged_set(const Config& config, const data::Dataset& known) {
  return open_evaluation_split(config, &known);
}

std::unique_ptr<data::Dataset> open_training_split(const Config& config, const data::Dataset& known) {
  return open_split(config, "data", training_split(config), &known);
}

std::vector<std::string> data_notes(const data::Dataset& trained, const data::Dataset& evaluated) {
  std::vector<std::string> notes(trained.notes().begin(), trained.notes().end());
  const auto add = [&](const std::string& note) {
    if (!note.empty() && std::ranges::find(notes, note) == notes.end()) notes.push_back(note);
  };
  std::ranges::for_each(evaluated.notes(), add);
  return notes;
}

bool may_mask(const Config& config, const data::Dataset& dataset) {
  const Options settings = config.section("data");
  const data::LoaderSpec samples = data::describe_samples(dataset, settings, true);
  if (samples.pads_targets || samples.boxes) return true;
  if (samples.target_dtype == Dtype::f32) return settings.text("missing") == "mask";
  if (!class_weights(config).empty()) return true;
  if (const std::int64_t ignored = ignore_index(config); ignored >= 0 && ignored < samples.classes)
    return true;
  const bool token_stream = samples.input_dtype == Dtype::i32 && dataset.sample().size() == 1;
  return !token_stream && dataset.fact(data::kAllLabelsCount).empty();
}

data::DatasetSource training_source(const Config& config, const data::Dataset& dataset) {
  return {dataset,
          config.section("data"),
          {.train = true, .may_mask = may_mask(config, dataset), .name = files_of(config).front()}};
}

BatchPlan plan_of(const Config& config, const data::Dataset& dataset, int rank, int ranks) {
  const BatchSize size = batch_size(config.section("batch"), config.section("train"),
                                    ranks - sync_options(config, ranks).traits.server_ranks);
  return plan_of(config, training_source(config, dataset), rank, ranks, size);
}

}  // namespace lockstep::trainer
