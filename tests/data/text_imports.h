// What the tests of texts and tokens share: a small byte-pair vocabulary, and texts read back from what was
// written.
#pragma once

#include <nlohmann/json.hpp>

#include "data/io/utf8.h"
#include "data/text/tokenizer.h"
#include "imports.h"

namespace lockstep::data {

inline Given text_settings(const TemporaryFolder& folder, const std::string& input, const Given& more = {}) {
  return with({{"input", list_of(folder.file(input))}, {"output", folder.file("t.h5")}}, more);
}

/// The text of a split, by its stored tokenizer.
template <class T = std::uint16_t>
std::string text_of(const TemporaryFolder& folder, const std::string& split) {
  const auto set = open_hdf5({folder.file("t.h5")}, split);
  const auto tokens = stored<T>(*set, "tokens");
  return tokenizer_from_text(set->fact("tokenizer"))
      ->decode(std::vector<std::int32_t>(tokens.begin(), tokens.end()));
}

/// Files of a small BPE: the bytes, "th" and "the"; returns the settings that name them.
inline Given small_bpe(const TemporaryFolder& folder) {
  auto encoder = nlohmann::json::object();
  std::uint32_t next = 256;
  for (std::uint32_t byte = 0; byte < 256; ++byte) {
    const bool printable = (byte >= '!' && byte <= '~') || (byte >= 0xa1 && byte <= 0xac) || byte >= 0xae;
    std::string spelled;
    append_code_point(spelled, printable ? byte : next++);
    encoder[spelled] = byte;
  }
  encoder["th"] = 256;
  encoder["the"] = 257;
  write_file(folder.file("encoder.json"), encoder.dump());
  write_file(folder.file("vocab.bpe"), "#version: 0.2\nt h\nth e\n");
  return {{"encoder", folder.file("encoder.json")}, {"vocabulary", folder.file("vocab.bpe")}};
}

template <class T>
std::string raw(const std::vector<T>& tokens) {
  return {reinterpret_cast<const char*>(tokens.data()), tokens.size() * sizeof(T)};
}

/// The first note that has this part, or none.
inline std::string note_with(const Written& written, const std::string& part) {
  for (const auto& note : written.notes) {
    if (note.find(part) != std::string::npos) return note;
  }
  return "no note";
}

}  // namespace lockstep::data
