#include "cli/trained_model.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "cli/config_file.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/checkpoint/checkpoint_folder.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;

/// Whether an override of section "data" does more than turn a check on or off.
bool affects_samples(const std::string& each) {
  return each.starts_with("data") && !each.starts_with("data.unwritten=") &&
         !each.starts_with("data.grid_mismatch=");
}

/// Overrides of section "data" may mean other samples than those that the run knows.
bool changes_data(const std::vector<std::string>& overrides) {
  return std::ranges::any_of(overrides, [](const std::string& each) {
    return affects_samples(each) || each.starts_with("eval.files=");
  });
}

/// Overrides that read samples in another way, not only others.
bool changes_reading(const std::vector<std::string>& overrides) {
  return std::ranges::any_of(overrides, [](const std::string& each) {
    return affects_samples(each) && !each.starts_with("data.files=") && !each.starts_with("data.split=");
  });
}

/// For a model whose weights were named with --weights.
TrainedModel with_weights_normalisation(TrainedModel model) {
  model.config = trainer::with_statistics_of(model.config, model.weights);
  const std::size_t notes = model.config.notes().size();
  model.config = trainer::with_normalisation_of(model.config, model.weights, model.run);
  if (model.config.notes().size() > notes) model.note = model.config.notes().back();
  return model;
}

}  // namespace

std::string find_run_config(const std::string& checkpoint) {
  const std::string run = trainer::find_enclosing_directory(checkpoint, trainer::kConfigFile);
  return run.empty() ? "" : run + "/" + trainer::kConfigFile;
}

std::string checkpoint_text(const std::string& path) {
  const auto [directory, alias] = trainer::resolve_checkpoint(path);
  const char* role = alias.empty() ? "" : alias == "best" ? ", the best one" : ", the newest";
  return directory.lexically_normal().string() + role;
}

TrainedModel find_trained_model(const Context& context, const cxxopts::ParseResult& words,
                                trainer::ModelUse::Purpose purpose) {
  if (words.count("config") == 0)
    throw Error(Fault::config, "no run directory given", "pass a run directory, or a config with --weights");
  const std::string place = path_word(words, "config");
  std::error_code unknown;
  const bool trained = fs::is_directory(place, unknown) ||
                       !trainer::resolve_checkpoint(place).alias.empty() ||
                       fs::path(place).filename() == "manifest.json";
  const std::string config = trained ? find_run_config(place) : "";
  if (config.empty()) {
    if (words.count("weights") == 0)
      throw Error(Fault::config, "'" + excerpt(place) + "' is not a run directory",
                  "pass a directory written by `lockstep train`, or a config with --weights");
    const Config named = load_config(words);
    load_python_model(context, named, {purpose});
    return with_weights_normalisation({named, path_word(words, "weights"), "", ""});
  }
  std::vector<std::string> overrides = overrides_of(words);
  // Files named on the command line replace the run's evaluation files.
  const auto sets = [&](const char* key) {
    return std::ranges::any_of(overrides, [&](const std::string& each) { return each.starts_with(key); });
  };
  if (sets("data.files=") && !sets("eval.files=")) overrides.emplace_back("eval.files=[]");
  TrainedModel model{.config = load_config(ConfigSource::stored(config), overrides), .weights = place};
  const std::string run = fs::path(config).parent_path().string();
  load_python_model(context, model.config, {purpose, run, !sets_key(overrides, "model.torch.file")});
  if (!changes_data(overrides)) model.run = run;
  if (!changes_reading(overrides)) model.learned = run;
  if (words.count("weights") > 0) {
    model.weights = path_word(words, "weights");
    return with_weights_normalisation(std::move(model));
  }
  model.config = trainer::with_statistics_of(model.config, run);
  model.note = "weights of " + checkpoint_text(place);
  return model;
}

}  // namespace lockstep::cli
