// lockstep generate RUN --prompt TEXT, or generate CONFIG.yaml --weights FILE
#include <cstdio>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/trained_model.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/inference/evaluation_run.h"

namespace lockstep::cli {

namespace {

cxxopts::Options generate_usage() {
  cxxopts::Options options("lockstep generate",
                           "Generates text from a prompt with a trained language model.\n");
  options.positional_help("RUN | CONFIG.yaml --weights FILE").show_positional_help();
  options.add_options()  //
      ("config", "run directory, or config that defines the model and the dataset (for its tokenizer)",
       cxxopts::value<std::string>())  //
      ("w,weights",
       "weights to load: checkpoint, run directory, safetensors file (or its shard index or directory), or "
       "HDF5 state dict",
       cxxopts::value<std::string>())                                                                     //
      ("p,prompt", "text to continue", cxxopts::value<std::string>()->default_value(""))                  //
      ("n,tokens", "number of tokens to generate", cxxopts::value<std::int64_t>()->default_value("200"))  //
      ("temperature", "sampling temperature: 0 is greedy decoding, 1 samples from the unscaled distribution",
       cxxopts::value<double>()->default_value("0.8"))  //
      ("top-k", "sample from the k most likely tokens; 0 disables the limit",
       cxxopts::value<std::int64_t>()->default_value("0"))                                            //
      ("seed", "random seed for sampling", cxxopts::value<std::uint64_t>()->default_value("1"))       //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())  //
      ("h,help", "show this help");
  options.parse_positional({"config"});
  return options;
}

/// Throws Fault::config for a number that means nothing.
void refuse_negative(const cxxopts::ParseResult& words) {
  const auto check = [](const char* name, double value) {
    if (value < 0)
      throw Error(Fault::config, std::string("--") + name + " must not be negative",
                  "pass a value of 0 or more");
  };
  check("tokens", static_cast<double>(words["tokens"].as<std::int64_t>()));
  check("top-k", static_cast<double>(words["top-k"].as<std::int64_t>()));
  check("temperature", words["temperature"].as<double>());
}

int run_generate(Context& context) {
  const auto words = parse_words(generate_usage(), context);
  if (!words) return 0;
  refuse_negative(*words);
  const auto [config, weights, run, found, learned] = find_trained_model(context, *words);
  if (context.world(config).rank() != 0) return 0;  // one speaks
  if (!found.empty()) std::fprintf(stderr, "note     %s\n", found.c_str());
  const auto samples = trainer::read_saved_schema(run);
  trainer::generate(
      config, weights,
      {.prompt = (*words)["prompt"].as<std::string>(),
       .tokens = (*words)["tokens"].as<std::int64_t>(),
       .temperature = (*words)["temperature"].as<double>(),
       .top_k = (*words)["top-k"].as<std::int64_t>(),
       .seed = (*words)["seed"].as<std::uint64_t>(),
       .note = [](const std::string& note) { std::fprintf(stderr, "note     %s\n", note.c_str()); },
       .samples = samples ? &*samples : nullptr},
      [](const std::string& piece) {
        std::fputs(piece.c_str(), stdout);
        std::fflush(stdout);
      });
  std::printf("\n");
  return 0;
}

}  // namespace

const Command kGenerate{"generate", "generate text with a trained language model", run_generate};

}  // namespace lockstep::cli
