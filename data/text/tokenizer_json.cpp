// All three are byte-pair encodings there, two of them without a merge: then each character, or each byte,
// stays a token.
#include "data/text/tokenizer_json.h"

#include <cstdint>

#include "core/json_text.h"
#include "core/text.h"
#include "data/text/bpe.h"

namespace lockstep::data {
namespace {

using nlohmann::json;

json characters_by_id(const Tokenizer& tokenizer) {
  json ids = json::object();
  for (std::int32_t id = 0; id < tokenizer.vocabulary_size(); ++id) ids[tokenizer.decode({&id, 1})] = id;
  return ids;
}

json bytes_by_id() {
  json ids = json::object();
  for (int byte = 0; byte < 256; ++byte) ids[spelled_byte(static_cast<std::uint8_t>(byte))] = byte;
  return ids;
}

/// The merges of vocab.bpe, without its version and empty lines.
json merges_in(const std::string& text) {
  json merges = json::array();
  for (std::string line : list_items(text, '\n')) {
    if (line.ends_with('\r')) line.pop_back();
    if (!line.empty() && !(merges.empty() && line.starts_with("#version"))) merges.push_back(line);
  }
  return merges;
}

/// Text is spelled as GPT-2 spells bytes; `pieces`: and cut into words first.
json byte_level(bool pieces) {
  return {{"type", "ByteLevel"}, {"add_prefix_space", false}, {"trim_offsets", true}, {"use_regex", pieces}};
}

json end_of_text(std::int32_t id) {
  return {{"id", id},        {"content", "<|endoftext|>"}, {"single_word", false}, {"lstrip", false},
          {"rstrip", false}, {"normalized", false},        {"special", true}};
}

}  // namespace

std::string to_tokenizer_json(const Tokenizer& tokenizer) {
  json model{{"type", "BPE"}, {"merges", json::array()}};
  const bool characters = tokenizer.kind() == "characters", pairs = tokenizer.kind() == "gpt2";
  if (pairs) {
    const json stored = parse_json(tokenizer.to_text());
    model["vocab"] = stored.at("encoder");
    model["merges"] = merges_in(stored.at("merges").get<std::string>());
  } else {
    model["vocab"] = characters ? characters_by_id(tokenizer) : bytes_by_id();
  }
  json all{{"version", "1.0"}, {"added_tokens", json::array()}, {"model", model}};
  if (tokenizer.end_of_text() >= 0) all["added_tokens"].push_back(end_of_text(tokenizer.end_of_text()));
  if (!characters) all["pre_tokenizer"] = byte_level(pairs);
  all["decoder"] = characters ? json{{"type", "Fuse"}} : byte_level(pairs);
  return all.dump();
}

}  // namespace lockstep::data
