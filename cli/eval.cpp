// lockstep eval RUN, or eval CONFIG.yaml --weights FILE
#include <cstdio>
#include <filesystem>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/trained_model.h"
#include "data/hdf5/output_file.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/inference/evaluation_run.h"
#include "trainer/report/evaluation_file.h"

namespace lockstep::programs {

namespace {

cxxopts::Options eval_usage() {
  cxxopts::Options options("lockstep eval",
                           "Evaluates a model on the config's evaluation split, sharded across the ranks.\n");
  options.positional_help("RUN | CONFIG.yaml --weights FILE").show_positional_help();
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

int run_eval(Context& context) {
  const auto words = parse_words(eval_usage(), context);
  if (!words) return 0;
  const auto [config, weights, run, note, learned] =
      find_trained_model(context, *words, trainer::TorchUse::Purpose::evaluate);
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
      trainer::evaluate_file(config, weights, context.world(), predictions, known ? &*known : nullptr);
  if (context.rank() != 0) return 0;
  if (!note.empty()) std::printf("note     %s\n", note.c_str());
  for (const std::string& each : evaluation.notes) std::printf("note     %s\n", each.c_str());
  std::printf("eval     %s (%.1f s)\n", trainer::text(evaluation).c_str(), evaluation.seconds);
  if (!predictions.empty()) std::printf("wrote    %s\n", predictions.c_str());
  if (!run.empty()) keep_for_reports(run, weights, evaluation);
  return 0;
}

}  // namespace

const Command kEval{"eval", "evaluate a checkpoint, a safetensors file or an HDF5 state dict", run_eval};

}  // namespace lockstep::programs
