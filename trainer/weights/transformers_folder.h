// A folder that Hugging Face transformers loads by its name: weights, config.json and the tokenizer.
#pragma once

#include <string>

#include "data/text/tokenizer.h"
#include "models/graph/graph.h"
#include "trainer/files/named_tensors.h"

namespace lockstep::trainer {

/// Makes the folder, or replaces one that an export made. `graph` is that of a GPT-2, `tensors` have Hugging
/// Face's names; without a tokenizer there is none in the folder. Throws Fault::config for parts that the
/// GPT-2 of transformers lacks, Fault::checkpoint when the folder holds anything else, or the disk refuses.
void write_transformers_folder(const std::string& path, const models::Graph& graph,
                               const NamedTensors& tensors, const data::Tokenizer* tokenizer);

}  // namespace lockstep::trainer
