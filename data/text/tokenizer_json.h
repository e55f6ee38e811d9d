// Exports a tokenizer in the format of the Hugging Face tokenizers library.
#pragma once

#include <string>

#include "data/text/tokenizer.h"

namespace lockstep::data {

/// The content of `tokenizer.json`. Hugging Face drops out-of-vocabulary characters; Lockstep rejects them.
[[nodiscard]] std::string to_tokenizer_json(const Tokenizer& tokenizer);

}  // namespace lockstep::data
