// lockstep eval RUN, or eval CONFIG.yaml --weights FILE
#include <algorithm>
#include <cstdio>
#include <filesystem>

#include <spdlog/fmt/fmt.h>

#include "analysis/report/escape.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/ranks/ranks_option.h"
#include "cli/trained_model.h"
#include "core/config/yaml_text.h"
#include "data/hdf5/output_file.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/inference/detection_file.h"
#include "trainer/inference/evaluation_run.h"
#include "trainer/metric/class_results.h"
#include "trainer/report/evaluation_file.h"

namespace lockstep::cli {

namespace {

cxxopts::Options eval_usage() {
  cxxopts::Options options("lockstep eval",
                           "Evaluates a model on the config's evaluation split, sharded across the ranks.\n");
  options.positional_help("RUN | CONFIG.yaml --weights FILE | DATA.h5 --detections FILE")
      .show_positional_help();
  add_ranks_option(options);
  options.add_options()  //
      ("config", "run directory, checkpoint, or config that defines the model and the dataset",
       cxxopts::value<std::string>())  //
      ("w,weights",
       "weights to load: checkpoint, run directory, safetensors or PyTorch file (or its shard index or "
       "directory), or HDF5 state dict",
       cxxopts::value<std::string>())  //
      ("s,set", "override a config setting, e.g. --set eval.split=validation",
       cxxopts::value<std::vector<std::string>>())  //
      ("predictions",
       "also write each sample's prediction (logits for classification), loss and target to this HDF5 file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("detections",
       "instead of running a model, compute the average precision of this file: COCO results, or CSV with "
       "columns sample, ymin, xmin, ymax, xmax, class and score; the first argument may then be an HDF5 file",
       cxxopts::value<std::string>())  //
      ("h,help", "show this help");
  options.parse_positional({"config"});
  return options;
}

/// What `lockstep report RUN` shows of it.
void keep_for_reports(const std::string& run, const std::string& weights,
                      const trainer::Evaluation& evaluation) {
  const std::string name = std::filesystem::path(checkpoint_text(weights)).filename().string();
  const std::string refusal = trainer::write_evaluation(run, name, evaluation);
  if (refusal.empty()) return;
  std::printf("note     cannot write %s/evaluation.json: %s\n", run.c_str(), refusal.c_str());
}

/// With boxes, a table of the results per class follows.
void print_evaluation(const trainer::Evaluation& evaluation) {
  for (const std::string& each : evaluation.notes) std::printf("note     %s\n", each.c_str());
  std::printf("eval     %s (%.1f s)\n", trainer::text(evaluation).c_str(), evaluation.seconds);
  report::Table table{.title = "Average precision by class", .headers = {"class", "boxes"}, .rows = {}};
  for (std::size_t label = 0; label < evaluation.class_boxes.size(); ++label) {
    const auto& [name, boxes] = evaluation.class_boxes[label];
    if (boxes == 0) continue;
    table.rows.push_back({name, fmt::format("{:.0f}", boxes)});
    for (const auto& [key, value] : trainer::class_results_of(evaluation, label)) {
      if (table.rows.size() == 1) table.headers.push_back(key);
      table.rows.back().push_back(fmt::format("{:.5f}", value));
    }
  }
  if (!table.rows.empty()) std::printf("%s", report::terminal_table(table).c_str());
}

int run_eval_of_detections(const cxxopts::ParseResult& words) {
  if (words.count("config") == 0 || words.count("weights") + words.count("predictions") > 0)
    throw Error(Fault::config,
                "--detections needs an HDF5 file, a config or a run, and no --weights or --predictions",
                "use `lockstep eval DATA.h5 --detections FILE.csv`");
  const std::string place = path_word(words, "config");
  std::vector<std::string> overrides = overrides_of(words);
  overrides.insert(overrides.end(), {"metric.name=average_precision", "data.normalise=false"});
  const bool is_data = std::ranges::any_of(data::kHdf5Extensions,
                                           [&](std::string_view each) { return place.ends_with(each); });
  const std::string run = std::filesystem::is_directory(place) ? find_run_config(place) : "";
  // A config needs a model, although none is built.
  const Config config = is_data       ? Config::parse("model: mlp\nloss: detection\neval: {files: [" +
                                                          to_text(YamlScalar{place, true}) + "]}",
                                                      place, overrides, trainer::config_schema())
                        : run.empty() ? load_config(config_source(words), overrides)
                                      : load_config(ConfigSource::stored(run), overrides);
  const auto known = trainer::read_saved_schema(std::filesystem::path(run).parent_path().string());
  print_evaluation(
      trainer::evaluate_detections(config, path_word(words, "detections"), known ? &*known : nullptr));
  return 0;
}

int run_eval(Context& context) {
  const auto words = parse_words(eval_usage(), context);
  if (!words) return 0;
  if (words->count("detections") > 0) return context.works_alone() ? run_eval_of_detections(*words) : 0;
  if (const auto code = start_ranks(context, requested_ranks(*words))) return *code;
  const auto [config, weights, run, note, learned] =
      find_trained_model(context, *words, trainer::ModelUse::Purpose::evaluate);
  const std::string predictions = path_word(*words, "predictions");
  if (!predictions.empty()) {
    std::vector<std::string> inputs = config.section("data").texts("files");
    for (const std::string& file : config.section("eval").texts("files")) inputs.push_back(file);
    inputs.push_back(weights);
    data::protect_inputs(inputs);
    data::check_extension(predictions, "HDF5", data::kHdf5Extensions);
    data::check_output(predictions, Fault::data);
  }
  const auto known = trainer::read_saved_schema(learned);
  const trainer::Evaluation evaluation =
      trainer::evaluate_file(config, weights, context.world(config), predictions, known ? &*known : nullptr);
  if (context.rank() != 0) return 0;
  if (!note.empty()) std::printf("note     %s\n", note.c_str());
  print_evaluation(evaluation);
  if (!predictions.empty()) std::printf("wrote    %s\n", predictions.c_str());
  if (!run.empty()) keep_for_reports(run, weights, evaluation);
  return 0;
}

}  // namespace

const Command kEval{"eval", "evaluate a checkpoint, a safetensors file or an HDF5 state dict", run_eval};

}  // namespace lockstep::cli
