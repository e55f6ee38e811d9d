// The trained model that a command is to use: a run directory alone, or a recipe and --weights.
#pragma once

#include <cxxopts.hpp>
#include <string>

#include "core/config/options.h"

namespace lockstep::programs {

struct TrainedModel {
  Config config;
  std::string weights;  ///< where they are read from
  std::string run;      ///< the run directory that stands for recipe and data; empty: the recipe names them
  std::string note;     ///< the checkpoint or the normalisation that was chosen for the user; may be empty
  std::string learned;  ///< the run whose classes and normalisation hold for the config's data; may be empty
};

/// From the options "config", "weights" and "set". A run directory, one of its checkpoints, or the links
/// `latest` and `best` among them may stand in the place of the recipe; the config is then the run's own.
/// Throws Fault::config when neither tells the weights.
[[nodiscard]] TrainedModel find_trained_model(const cxxopts::ParseResult& words);

/// The config.yaml beside a checkpoint: of RUN for RUN, RUN/checkpoints/step-N and its manifest; empty when
/// there is none.
[[nodiscard]] std::string config_beside(const std::string& checkpoint);

/// "runs/a/checkpoints/step-500, the newest": the checkpoint that a path leads to.
[[nodiscard]] std::string checkpoint_text(const std::string& path);

}  // namespace lockstep::programs
