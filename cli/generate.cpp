// lockstep generate RUN --prompt TEXT, or generate CONFIG.yaml --weights FILE
#include <cstdio>

#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/trained_model.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/inference/evaluation_run.h"

namespace lockstep::programs {

namespace {

cxxopts::Options generate_usage() {
  cxxopts::Options options("lockstep generate", "Continues a text with a trained language model.\n");
  options.positional_help("RUN | CONFIG.yaml --weights FILE").show_positional_help();
  options.add_options()  //
      ("config", "a run directory, or the recipe that names model and data (whose tokenizer is used)",
       cxxopts::value<std::string>())  //
      ("w,weights", "checkpoint or run directory, safetensors file (or index, or folder) or HDF5 state dict",
       cxxopts::value<std::string>())                                                      //
      ("p,prompt", "text to continue", cxxopts::value<std::string>()->default_value(""))   //
      ("n,tokens", "tokens to add", cxxopts::value<std::int64_t>()->default_value("200"))  //
      ("temperature", "0 takes the likeliest token, 1 the model's own odds",
       cxxopts::value<double>()->default_value("0.8"))  //
      ("top-k", "draw among the k likeliest tokens; 0: all",
       cxxopts::value<std::int64_t>()->default_value("0"))                                         //
      ("seed", "another seed, another text", cxxopts::value<std::uint64_t>()->default_value("1"))  //
      ("s,set", "override a key of the config", cxxopts::value<std::vector<std::string>>())        //
      ("h,help", "this text");
  options.parse_positional({"config"});
  return options;
}

/// Throws Fault::config for a number that means nothing.
void refuse_negative(const cxxopts::ParseResult& words) {
  const auto check = [](const char* name, double value) {
    if (value < 0)
      throw Error(Fault::config, std::string("--") + name + " must not be negative",
                  "--help says what it means");
  };
  check("tokens", static_cast<double>(words["tokens"].as<std::int64_t>()));
  check("top-k", static_cast<double>(words["top-k"].as<std::int64_t>()));
  check("temperature", words["temperature"].as<double>());
}

int run_generate(Context& context) {
  const auto words = parse_words(generate_usage(), context);
  if (!words) return 0;
  refuse_negative(*words);
  const auto [config, weights, run, found, learned] = find_trained_model(*words);
  if (context.world().rank() != 0) return 0;  // one speaks
  if (!found.empty()) std::fprintf(stderr, "note     %s\n", found.c_str());
  const auto samples = trainer::read_known_samples(run);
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

const Command kGenerate{"generate", "continue a text with a trained language model", run_generate};

}  // namespace lockstep::programs
