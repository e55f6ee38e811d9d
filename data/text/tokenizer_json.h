// Our tokenizers as Hugging Face's library describes its own.
#pragma once

#include <string>

#include "data/text/tokenizer.h"

namespace lockstep::data {

/// The content of `tokenizer.json`. That library drops characters without a token, where ours refuses them.
[[nodiscard]] std::string to_tokenizer_json(const Tokenizer& tokenizer);

}  // namespace lockstep::data
