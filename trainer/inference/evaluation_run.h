// Runs of a trained model without training: evaluation over a split, and generation of text.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

#include "comm/transport.h"
#include "core/config/options.h"
#include "data/dataset.h"
#include "trainer/metric/evaluate.h"

namespace lockstep::trainer {

/// Collective. Evaluates the weights in `file` (checkpoint, safetensors or HDF5 state dict) on the config's
/// evaluation split. `predictions`, when not empty, names a file for what the model says to each sample
/// (predictions.h). Classes and normalisation are those of `known`, what a run keeps of its
/// training data; null: those of the config's training split. Throws Fault::data where that is in other
/// classes, columns or tokens than the run that the weights are of, or if a shard of that run is missing.
[[nodiscard]] Evaluation evaluate_file(const Config& config, const std::string& file, comm::World& world,
                                       const std::string& predictions = {},
                                       const data::Dataset* known = nullptr);

struct GenerationOptions {
  std::string prompt;
  std::int64_t tokens = 200;
  double temperature = 1;  ///< 0: always the likeliest token
  std::int64_t top_k = 0;  ///< 0: all tokens
  std::uint64_t seed = 1;
  std::function<void(const std::string&)> note = {};  ///< told what was made of the weight file
  const data::Dataset* samples = nullptr;  ///< what is known of the data; null: that of the config is opened
};

/// Continues the prompt with a language model, one rank. `piece` receives text as it comes. Throws
/// Fault::config when the data set has no tokenizer.
void generate(const Config& config, const std::string& file, const GenerationOptions& options,
              const std::function<void(const std::string&)>& piece);

}  // namespace lockstep::trainer
