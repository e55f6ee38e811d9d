// lockstep export RUN OUT
#include <cstdio>
#include <filesystem>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/trained_model.h"
#include "trainer/builtin/exported_model.h"

namespace lockstep::cli {

namespace {

cxxopts::Options export_usage() {
  cxxopts::Options options(
      "lockstep export",
      "Exports a checkpoint's weights with the parameter names of torchvision (resnet, vgg16)\n"
      "or Hugging Face (gpt2), or as the state dict of a PyTorch model.\n");
  options.positional_help("CHECKPOINT OUT").show_positional_help();
  options.add_options()                                                                       //
      ("checkpoint", "checkpoint directory or run directory", cxxopts::value<std::string>())  //
      ("out", "output file, or a Hugging Face transformers model directory",
       cxxopts::value<std::string>())  //
      ("format",
       "safetensors, hdf5 or transformers (default: hdf5 if OUT ends in .h5 or .hdf5, transformers if it is "
       "a directory or ends in /, otherwise safetensors); for PyTorch models also torch (default for .pt, "
       ".pth and .bin) and peft (a directory with only the adapters)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("config", "resolved config of the run (default: config.yaml of the run directory)",
       cxxopts::value<std::string>()->default_value(""))                                              //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())  //
      ("h,help", "show this help");
  options.parse_positional({"checkpoint", "out"});
  return options;
}

/// The config that names the checkpoint's model.
std::string checkpoint_config(const std::string& checkpoint) {
  std::error_code unknown;
  const std::string config = find_run_config(checkpoint);
  if (!config.empty()) return config;
  if (!std::filesystem::exists(checkpoint, unknown))
    throw Error(Fault::config, "there is no run or checkpoint '" + checkpoint + "'", "check the path");
  throw Error(Fault::config, "no config.yaml found in the parent directories of '" + checkpoint + "'",
              "pass the run's config with --config");
}

/// Without an ending a name may be meant for a folder, but is that of a file.
bool may_mean_folder(const Config& config, const trainer::ExportOptions& options) {
  return config.part_name("model") == "gpt2" && options.format.empty() &&
         trainer::export_format(options) == "safetensors" &&
         !std::filesystem::path(options.out).has_extension();
}

int run_export(Context& context) {
  const auto words = parse_words(export_usage(), context);
  if (!words || !context.works_alone()) return 0;
  if (words->count("checkpoint") == 0 || words->count("out") == 0)
    throw Error(Fault::config,
                words->count("checkpoint") == 0 ? "no checkpoint given" : "no output path given",
                "run `lockstep export CHECKPOINT OUT`, such as `lockstep export runs/a model.safetensors`");
  const std::string checkpoint = path_word(*words, "checkpoint");
  const std::string out = path_word(*words, "out");
  const std::string named = path_word(*words, "config");
  const std::string config_file = named.empty() ? checkpoint_config(checkpoint) : named;
  const auto format = (*words)["format"].as<std::string>();
  const auto overrides = overrides_of(*words);
  const Config config = ConfigSource::stored(config_file).resolve(overrides);
  const std::string run = std::filesystem::path(config_file).parent_path().string();
  load_python_model(context, config,
                    {trainer::ModelUse::Purpose::infer, run, !sets_key(overrides, "model.torch.file")});
  const auto workload = trainer::workload_of(config);
  const trainer::ExportOptions options{.checkpoint = checkpoint, .run = run, .out = out, .format = format};
  const std::size_t tensors = workload->export_weights(options);
  for (const std::string& note : workload->take_notes()) std::printf("note     %s\n", note.c_str());
  std::printf("note     weights of %s\n", checkpoint_text(checkpoint).c_str());
  std::printf("wrote %zu tensors to %s\n", tensors, out.c_str());
  if (may_mean_folder(config, options))
    std::printf("note     to export a transformers model directory instead, remove this file and pass %s/\n",
                out.c_str());
  return 0;
}

}  // namespace

const Command kExport{"export", "export a checkpoint's weights as safetensors or an HDF5 state dict",
                      run_export};

}  // namespace lockstep::cli
