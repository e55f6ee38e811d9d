// safetensors (Hugging Face): eight bytes of header length, a JSON header with type, shape and offsets of
// each tensor, then the bytes of all tensors without gaps, little-endian.
#pragma once

#include <map>
#include <string>

#include "trainer/checkpoint/named_tensors.h"

namespace lockstep::trainer {

/// True when the file starts like a safetensors file. False for anything else, missing files included.
[[nodiscard]] bool looks_like_safetensors(const std::string& path);

/// The tensors of a file, checked against its size; F16, BF16 and F64 are converted when read, other types
/// cannot be. Throws Fault::checkpoint naming the file and what is wrong: missing, truncated, foreign,
/// inconsistent.
[[nodiscard]] StoredTensors open_safetensors(const std::string& path);

/// The texts of its metadata. Throws as open_safetensors().
[[nodiscard]] std::map<std::string, std::string> safetensors_facts(const std::string& path);

/// Writes F32, names in order, and `facts` as metadata, aside and then renamed, so a failure leaves no
/// partial file. Throws Fault::checkpoint naming the file and the system's reason.
void write_safetensors(const std::string& path, const NamedTensors& tensors,
                       const std::map<std::string, std::string>& facts = {});

}  // namespace lockstep::trainer
