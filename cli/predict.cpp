// lockstep predict RUN FILES...
#include <cstdio>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/trained_model.h"
#include "comm/worlds.h"
#include "core/error.h"
#include "core/system/path_text.h"
#include "data/hdf5/output_file.h"
#include "data/import/import_samples.h"
#include "data/loader/read_summary.h"
#include "job/files/run_file_names.h"
#include "job/settings/network.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/host_files.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/inference/prediction_run.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::cli {

namespace {

cxxopts::Options predict_usage() {
  cxxopts::Options options("lockstep predict",
                           "Runs inference with a trained model on new images, tables, arrays or text.\n");
  options.positional_help("RUN FILES...").show_positional_help();
  options.add_options()  //
      ("config", "run directory, checkpoint, or config (with --weights)",
       cxxopts::value<std::string>())  //
      ("files", "inputs: images, image directories, CSV or TSV tables, HDF5, NumPy or text files",
       cxxopts::value<std::vector<std::string>>())  //
      ("o,output", "output file: .csv, .jsonl or .h5 (default: standard output)",
       cxxopts::value<std::string>()->default_value(""))                                               //
      ("w,weights", "weights to load instead of the run's checkpoint", cxxopts::value<std::string>())  //
      ("min-score", "for detectors: write the boxes with at least this score (default: 0.25)",
       cxxopts::value<double>())  //
      ("encoding", "character encoding of tables and text, e.g. windows-1252",
       cxxopts::value<std::string>()->default_value("auto"))  //
      ("delimiter", "column delimiter of tables: comma, semicolon, tab, pipe or space",
       cxxopts::value<std::string>()->default_value("auto"))  //
      ("decimal", "decimal separator of tables: point or comma",
       cxxopts::value<std::string>()->default_value("auto"))                                          //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())  //
      ("h,help", "show this help");
  options.parse_positional({"config", "files"});
  return options;
}

std::vector<std::string> files_of(const cxxopts::ParseResult& words) {
  std::vector<std::string> files;
  if (words.count("files") > 0)
    for (const std::string& each : words["files"].as<std::vector<std::string>>())
      files.push_back(expand_path(each));
  return files;
}

void tell_note(const std::string& note) {
  if (!note.empty()) std::fprintf(stderr, "note     %s\n", note.c_str());
}

/// What the run kept, or what the data of the config say. Other weights may have learned other classes.
data::SampleSchema known_samples(const TrainedModel& model) {
  const Options settings = model.config.section("data");
  auto kept = trainer::read_saved_schema(model.run);
  if (!kept) {
    // The statistics of one shard are not those of a run on several.
    const auto alone = comm::make_self_world();
    comm::Control control(trainer::host_collectives(model.config, *alone));
    const trainer::HostFiles files(
        model.config, control,
        {.directory = trainer::find_enclosing_directory(model.weights, trainer::kSamplesFile),
         .use = trainer::EarlierRun::Use::predicts});
    kept.emplace(*trainer::open_dataset(model.config), settings);
  }
  trainer::require_same_schema(model.weights, *kept, settings);
  tell_note(trainer::normalisation_mismatch(model.weights, *kept, settings));
  return *std::move(kept);
}

/// Returns how many answers there are.
std::int64_t answer(const Context& context, const cxxopts::ParseResult& words,
                    const std::vector<std::string>& files, const trainer::PredictionOptions& options) {
  const TrainedModel model = find_trained_model(context, words);
  if (const auto workload = trainer::workload_of(model.config); workload->has_own_data()) {
    tell_note(model.note);
    return workload->predict_own(model.weights, files, options);
  }
  data::SampleSchema samples = known_samples(model);
  const auto word = [&](const char* name) { return words[name].as<std::string>(); };
  tell_note(model.note);
  if (samples.is_text()) {
    trainer::predict_next(model.config, model.weights, samples, files, word("encoding"), options);
    return std::ssize(files);
  }
  const std::string split = model.config.section("eval").text("split");
  const auto asked =
      data::open_unlabelled_samples(files, samples,
                                    {.settings = model.config.section("data"),
                                     .split = split == "none" ? "test" : split,
                                     .encoding = word("encoding"),
                                     .delimiter = word("delimiter"),
                                     .decimal = word("decimal"),
                                     .trained_split = model.config.section("data").text("split"),
                                     .gather = data::repeat_import});
  for (const std::string& note : asked->notes()) tell_note(note);
  samples.ask(asked);
  const std::string origin =
      fmt::format("{} samples of '{}'{}", asked->size(), files.front(), files.size() > 1 ? ", ..." : "");
  const data::ReadSummary read = data::summarise_inputs(samples, model.config.section("data"),
                                                        {.origins = {{samples.input().name, origin}}});
  for (const std::string& line : read.lines) std::fprintf(stderr, "%s\n", line.c_str());
  for (const std::string& warning : read.warnings) std::fprintf(stderr, "warning  %s\n", warning.c_str());
  trainer::predict(model.config, model.weights, samples, options);
  return samples.size();
}

int run_predict(Context& context) {
  const auto words = parse_words(predict_usage(), context);
  if (!words || !context.works_alone()) return 0;
  const std::vector<std::string> files = files_of(*words);
  if (files.empty())
    throw Error(Fault::config, "no input file given",
                "list files or directories after the run: `lockstep predict RUN FILES...`");
  const std::string output = path_word(*words, "output");
  data::protect_inputs(files);
  trainer::check_prediction_path(output);
  trainer::PredictionOptions options{.output = output, .note = tell_note};
  if (words->count("min-score") > 0) options.min_score = (*words)["min-score"].as<double>();
  if (const double score = options.min_score.value_or(0); !(score >= 0 && score <= 1))
    throw Error(Fault::config, "--min-score must be between 0 and 1", "use, for example, --min-score 0.5");
  const std::int64_t answers = answer(context, *words, files, options);
  if (!output.empty())
    std::printf("wrote %lld predictions to %s\n", static_cast<long long>(answers), output.c_str());
  return 0;
}

}  // namespace

const Command kPredict{"predict", "run inference with a trained model on new samples", run_predict};

}  // namespace lockstep::cli
