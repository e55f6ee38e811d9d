// Locates the trained model for a command: a run directory, or a config with --weights.
#pragma once

#include <cxxopts.hpp>
#include <string>

#include "cli/installation.h"
#include "core/config/options.h"

namespace lockstep::cli {

struct TrainedModel {
  Config config;
  std::string weights;  ///< path to load the weights from
  std::string run;      ///< run directory that describes the dataset; empty: use the config's dataset
  std::string note;     ///< reports an automatically chosen checkpoint or normalisation; may be empty
  std::string learned;  ///< the run whose classes and normalisation apply to the config's data; may be empty
};

/// Reads the options "config", "weights" and "set". "config" may also be a run directory, a checkpoint, or
/// the link `latest` or `best`; the run's stored config is then used. Throws Fault::config if no weights are
/// specified. Calls load_python_model().
[[nodiscard]] TrainedModel find_trained_model(
    const Context& context, const cxxopts::ParseResult& words,
    trainer::ModelUse::Purpose purpose = trainer::ModelUse::Purpose::infer);

/// Returns RUN/config.yaml given RUN, RUN/checkpoints/step-N or its manifest; empty if there is none.
[[nodiscard]] std::string find_run_config(const std::string& checkpoint);

/// Describes the checkpoint that a path resolves to: "runs/a/checkpoints/step-500, the newest".
[[nodiscard]] std::string checkpoint_text(const std::string& path);

}  // namespace lockstep::cli
