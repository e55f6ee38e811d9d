// The three tokenizers behind one interface, and their stored text: a JSON object with "kind" and what that
// kind needs.
#include "data/text/tokenizer.h"

#include <spdlog/fmt/fmt.h>

#include <numeric>
#include <set>
#include <unordered_map>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "data/io/bytes_file.h"
#include "data/io/utf8.h"
#include "data/text/bpe.h"

namespace lockstep::data {
namespace {

using nlohmann::json;

using Tokens = std::vector<std::int32_t>;

void check_id(std::int32_t token, std::int64_t size) {
  if (token >= 0 && token < size) return;
  throw Error(Fault::data, fmt::format("token {} is out of range for vocabulary size {}", token, size),
              "use the tokenizer that the tokens were made with");
}

class Bytes final : public Tokenizer {
 public:
  [[nodiscard]] std::string_view kind() const noexcept override { return "bytes"; }
  [[nodiscard]] std::int64_t vocabulary_size() const noexcept override { return 256; }
  [[nodiscard]] std::size_t encode_part(std::string_view text, bool /*last*/, Tokens& tokens) const override {
    tokens.reserve(tokens.size() + text.size());
    for (const char byte : text) tokens.push_back(static_cast<unsigned char>(byte));
    return text.size();
  }
  [[nodiscard]] std::string decode(std::span<const std::int32_t> tokens) const override {
    std::string text;
    for (const std::int32_t token : tokens) {
      check_id(token, 256);
      text += static_cast<char>(token);
    }
    return text;
  }
  [[nodiscard]] std::string to_text() const override { return json{{"kind", "bytes"}}.dump(); }
};

/// Calls visit(code point, position) for each character and returns where it stopped: before a character that
/// a later part may complete, or at the end. Throws when the text is not UTF-8.
template <class Visit>
std::size_t each_character(std::string_view text, bool last, const Visit& visit) {
  std::size_t at = 0;
  const std::size_t end = last ? text.size() : whole_characters(text);
  while (at < end) {
    const CodePoint point = code_point_at(text, at);
    if (point.bytes == 0) {
      throw Error(Fault::data, fmt::format("the text is not UTF-8 at byte {}", at),
                  "convert it with iconv, or use the tokenizer 'bytes'");
    }
    visit(point.value, at);
    at += point.bytes;
  }
  return at;
}

class Characters final : public Tokenizer {
 public:
  explicit Characters(const std::vector<std::uint32_t>& characters)
      : characters_(characters), ids_(characters.empty() ? 0 : characters.back() + 1, -1) {
    for (std::size_t id = 0; id < characters.size(); ++id) {
      ids_[characters[id]] = static_cast<std::int32_t>(id);
    }
  }
  [[nodiscard]] std::string_view kind() const noexcept override { return "characters"; }
  [[nodiscard]] std::int64_t vocabulary_size() const noexcept override {
    return static_cast<std::int64_t>(characters_.size());
  }
  [[nodiscard]] std::size_t encode_part(std::string_view text, bool last, Tokens& tokens) const override {
    return each_character(text, last, [&](std::uint32_t character, std::size_t at) {
      const std::int32_t id = character < ids_.size() ? ids_[character] : -1;
      if (id < 0) {
        throw Error(Fault::data,
                    fmt::format("character U+{:04X} at byte {} is not in the vocabulary of {} characters",
                                character, at, characters_.size()),
                    "remove the character; the vocabulary contains only the characters of the imported text");
      }
      tokens.push_back(id);
    });
  }
  [[nodiscard]] std::string decode(std::span<const std::int32_t> tokens) const override {
    std::string text;
    for (const std::int32_t token : tokens) {
      check_id(token, vocabulary_size());
      append_code_point(text, characters_[static_cast<std::size_t>(token)]);
    }
    return text;
  }
  [[nodiscard]] std::string to_text() const override {
    std::vector<std::int32_t> all(characters_.size());
    std::iota(all.begin(), all.end(), 0);
    return json{{"kind", "characters"}, {"characters", decode(all)}}.dump();
  }

 private:
  std::vector<std::uint32_t> characters_;  ///< ascending
  std::vector<std::int32_t> ids_;          ///< by code point; -1: not in the vocabulary
};

class Gpt2 final : public Tokenizer {
 public:
  Gpt2(std::string encoder_json, std::string merges)
      : encoder_json_(std::move(encoder_json)), merges_(std::move(merges)), bpe_(encoder_json_, merges_) {}
  [[nodiscard]] std::string_view kind() const noexcept override { return "gpt2"; }
  [[nodiscard]] std::int64_t vocabulary_size() const noexcept override { return bpe_.vocabulary_size(); }
  [[nodiscard]] std::vector<std::int32_t> encode(std::string_view text) const override {
    return bpe_.encode(text);
  }
  [[nodiscard]] std::size_t encode_part(std::string_view text, bool last, Tokens& tokens) const override {
    return bpe_.encode_part(text, last, tokens);
  }
  [[nodiscard]] std::int32_t end_of_text() const noexcept override { return bpe_.end_of_text(); }
  [[nodiscard]] std::string decode(std::span<const std::int32_t> tokens) const override {
    return bpe_.decode(tokens);
  }
  [[nodiscard]] std::string to_text() const override {
    return json{{"kind", "gpt2"}, {"encoder", parse_json(encoder_json_)}, {"merges", merges_}}.dump();
  }

 private:
  std::string encoder_json_, merges_;
  Bpe bpe_;
};

/// Vocabularies of 256,000 tokens take 10 MB.
constexpr InputKind kTokenizerFile{.what = "the tokenizer file", .most_bytes = kMaxJsonBytes};

}  // namespace

std::vector<std::int32_t> Tokenizer::encode(std::string_view text) const {
  Tokens tokens;
  (void)encode_part(text, true, tokens);
  return tokens;
}

std::unique_ptr<Tokenizer> byte_tokenizer() { return std::make_unique<Bytes>(); }

std::unique_ptr<Tokenizer> character_tokenizer(std::string_view corpus) {
  if (corpus.empty())
    throw Error(Fault::data, "the text is empty", "provide text with at least one character");
  std::set<std::uint32_t> characters;
  (void)each_character(corpus, true,
                       [&](std::uint32_t character, std::size_t) { characters.insert(character); });
  return character_tokenizer(std::vector<std::uint32_t>(characters.begin(), characters.end()));
}

std::unique_ptr<Tokenizer> character_tokenizer(const std::vector<std::uint32_t>& characters) {
  return std::make_unique<Characters>(characters);
}

std::unique_ptr<Tokenizer> gpt2_tokenizer(const std::string& encoder_json, const std::string& vocab_bpe) {
  std::string encoder = read_file(encoder_json, kTokenizerFile),
              merges = read_file(vocab_bpe, kTokenizerFile);
  try {
    return std::make_unique<Gpt2>(std::move(encoder), std::move(merges));
  } catch (const Error& error) {
    throw Error(error.fault(), fmt::format("'{}' with '{}': {}", encoder_json, vocab_bpe, error.what()),
                error.hint());
  }
}

std::unique_ptr<Tokenizer> tokenizer_from_text(std::string_view text) {
  const auto stored = parse_json(text);
  const auto has = [&](const char* key, json::value_t type) {
    return stored.contains(key) && stored[key].type() == type;  // only objects contain keys
  };
  const auto kind = has("kind", json::value_t::string) ? stored["kind"].get<std::string>() : std::string();
  if (kind == "bytes") return byte_tokenizer();
  if (kind == "characters" && has("characters", json::value_t::string)) {
    return character_tokenizer(stored["characters"].get<std::string>());
  }
  if (kind == "gpt2" && has("encoder", json::value_t::object) && has("merges", json::value_t::string)) {
    return std::make_unique<Gpt2>(stored["encoder"].dump(), stored["merges"].get<std::string>());
  }
  throw Error(Fault::data,
              fmt::format("the stored tokenizer is not recognised (it starts with '{}')", excerpt(text)),
              "import the text again with this version of lockstep");
}

std::vector<std::int32_t> encode_prompt(const Tokenizer& tokenizer, std::string_view prompt) {
  if (prompt.starts_with(kUtf8Mark)) prompt.remove_prefix(kUtf8Mark.size());
  std::string text(prompt);
  if (tokenizer.kind() != "bytes") (void)unify_line_ends(text, 0);
  return tokenizer.Tokenizer::encode(text);  // unlike GPT-2's own, it recognises kEndOfText
}

}  // namespace lockstep::data
