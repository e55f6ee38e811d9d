// Writes a Hugging Face transformers model directory: weights, config.json and the tokenizer.
#pragma once

#include <string>

#include "data/text/tokenizer.h"
#include "models/graph/graph.h"
#include "trainer/checkpoint/named_tensors.h"

namespace lockstep::trainer {

/// Creates the directory, or replaces an earlier export. `graph` must be a GPT-2 and `tensors` must use
/// Hugging Face names; `tokenizer` may be null. Throws Fault::config for operations that GPT-2 in
/// transformers lacks, and Fault::checkpoint if the directory contains other files or writing fails.
void write_transformers_folder(const std::string& path, const models::Graph& graph,
                               const NamedTensors& tensors, const data::Tokenizer* tokenizer);

}  // namespace lockstep::trainer
