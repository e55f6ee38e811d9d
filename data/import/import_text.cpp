// Imports text as one long sequence of tokens per split. The text is read twice in blocks, once for its
// length and its characters and once for its tokens, so that memory does not grow with it.
#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "data/hdf5/hdf5_file.h"
#include "data/import/accounting.h"
#include "data/import/tools.h"
#include "data/io/utf8.h"
#include "data/text/text_writer.h"

namespace lockstep::data {
namespace {

constexpr Setting kTextOwnSettings[] = {
    {"input", SettingType::texts, nullptr, "text or JSON Lines files, or globs, concatenated in order",
     kPath},
    {"validation", SettingType::texts, "[]",
     "text files for the validation split; empty: the end of the input", kPath},
    {"validation_fraction", SettingType::real, "0.1",
     "fraction held out from the end of the input if no validation files are given", "[0,1)"},
    {"tokenizer", SettingType::text, "characters", "tokenizer type; gpt2 is byte-pair encoding (BPE)",
     "bytes|characters|gpt2"},
    {"encoder", SettingType::text, "", "encoder.json of the gpt2 tokenizer", kPath},
    {"vocabulary", SettingType::text, "", "vocab.bpe of the gpt2 tokenizer", kPath},
    {"encoding", SettingType::text, "auto",
     "text encoding: utf-8, windows-1252, utf-16, ...; binary: raw bytes; auto: from the byte-order mark, "
     "otherwise utf-8"},
    {"line_ends", SettingType::text, "auto",
     "line endings; lf: convert \\r\\n and \\r to \\n; auto: keep for the bytes tokenizer or binary "
     "encoding, otherwise lf",
     "auto|lf|keep"},
    {"format", SettingType::text, "auto",
     "input format; jsonl: one JSON object per document; auto: detect it for each file", "auto|plain|jsonl"},
    {"text_key", SettingType::texts, "[]",
     "JSON keys that contain the text; empty: 'text', 'content' or the only key"},
};
constexpr auto kTextSettings = with_output(kTextOwnSettings);

TextFormat text_format_of(const Options& settings) {
  const bool bytes = settings.text("tokenizer") == "bytes";
  const std::string encoding = settings.text("encoding"), ends = settings.text("line_ends");
  const bool text = !bytes && encoding != "binary";
  return {.encoding = encoding,
          .unify_line_ends = ends == "lf" || (ends == "auto" && text),
          .any_bytes = bytes,
          .format = settings.text("format"),
          .text_keys = settings.texts("text_key"),
          .document_separator = std::string(settings.text("tokenizer") == "gpt2" ? kEndOfText : "\n\n")};
}

/// A text and what reading it once tells.
struct Text {
  std::vector<std::string> paths;
  std::uint64_t bytes = 0;
  bool documents = false;  ///< it holds kEndOfText
  TextChanges changes;
};

/// Reads the files that `key` names and marks their characters, by code point, when there is room for them.
Text survey_text(const Options& settings, const char* key, std::vector<bool>& characters,
                 SkippedInputs& skipped) {
  Text found{input_files(settings.texts(key), skipped, GlobOrder::alphabetical), 0, false, {}};
  TextReader reader(found.paths, text_format_of(settings));
  std::string text;
  for (std::size_t seen = 0; reader.read(text);) {
    found.documents = found.documents || text.find(kEndOfText) != std::string::npos;
    for (std::size_t at = seen; at < text.size() && !characters.empty();) {
      const CodePoint point = code_point_at(text, at);
      characters[point.value] = true;
      at += point.bytes;
    }
    found.bytes += text.size() - seen;
    seen = std::min(text.size(), kEndOfText.size() - 1);  // the next block may complete a mark
    text.erase(0, text.size() - seen);
  }
  found.changes = reader.changes();
  return found;
}

std::unique_ptr<Tokenizer> tokenizer_of(const std::vector<bool>& characters,
                                        const std::vector<std::string>& paths) {
  std::vector<std::uint32_t> points;
  for (std::uint32_t point = 0; point < characters.size(); ++point) {
    if (characters[point]) points.push_back(point);
  }
  if (points.empty()) {
    throw Error(Fault::data, fmt::format("the text is empty: '{}'", paths.empty() ? "" : paths.front()),
                "provide text with at least one character");
  }
  return character_tokenizer(points);
}

std::unique_ptr<Tokenizer> gpt2(const Options& settings) {
  if (settings.text("encoder").empty() || settings.text("vocabulary").empty()) {
    throw Error(Fault::config, "the gpt2 tokenizer needs both encoder.json and vocab.bpe",
                "set encoder to encoder.json and vocabulary to vocab.bpe of GPT-2");
  }
  return gpt2_tokenizer(settings.text("encoder"), settings.text("vocabulary"));
}

/// Writes both splits and returns how many marks of documents became tokens.
std::int64_t write_splits(SetWriter& writer, const Tokenizer& tokenizer, const Text& input,
                          const Text& held_back, const Options& settings) {
  TextWriter text(writer, tokenizer, TextReader(input.paths, text_format_of(settings)));
  if (held_back.bytes > 0) {
    text.write("train", input.bytes);
    TextWriter other(writer, tokenizer, TextReader(held_back.paths, text_format_of(settings)));
    other.write("validation", held_back.bytes);
    return text.documents() + other.documents();
  }
  const double kept = 1 - settings.real("validation_fraction");
  text.write("train", static_cast<std::uint64_t>(std::floor(static_cast<double>(input.bytes) * kept)));
  if (text.position() < input.bytes) text.write("validation", input.bytes);
  return text.documents();
}

void note_changes(SetWriter& writer, const TextChanges& changes, bool unified) {
  changes.files.tell(writer);
  if (changes.line_ends > 0) {
    writer.note(fmt::format("{} lines end in \\r\\n or \\r, {}", changes.line_ends,
                            unified ? "converted to \\n (line_ends: keep preserves them)"
                                    : "left unchanged (line_ends: lf converts them to \\n)"));
  }
  if (changes.inner_marks > 0) {
    writer.note(fmt::format(
        "{} byte-order marks inside the text, probably from concatenated files, are kept as characters",
        changes.inner_marks));
  }
}

void note_documents(SetWriter& writer, const Tokenizer& tokenizer, std::int64_t documents) {
  if (tokenizer.end_of_text() >= 0) {
    writer.note(fmt::format("{} <|endoftext|> document separators were encoded as token {}", documents,
                            tokenizer.end_of_text()));
  } else {
    writer.note(
        fmt::format("<|endoftext|> is not a special token in this tokenizer and is encoded as {} tokens",
                    tokenizer.encode(kEndOfText).size()));
  }
}

Written import_text(const Options& settings) {
  const std::string kind = settings.text("tokenizer");
  if (kind == "characters" && settings.text("encoding") == "binary") {
    throw Error(Fault::config, "the 'characters' tokenizer does not support encoding 'binary'",
                "set tokenizer to bytes or gpt2");
  }
  auto tokenizer = kind == "gpt2" ? gpt2(settings) : byte_tokenizer();
  std::vector<bool> characters(kind == "characters" ? 0x110000 : 0);
  SkippedInputs skipped;
  const Text input = survey_text(settings, "input", characters, skipped);
  const Text held_back = survey_text(settings, "validation", characters, skipped);
  if (held_back.bytes == 0 && !settings.texts("validation").empty()) {
    throw Error(Fault::data, "the validation text is empty",
                "set validation to another file, or omit it to hold out the end of the input");
  }
  if (kind == "characters") tokenizer = tokenizer_of(characters, input.paths);
  SetWriter writer(settings);
  const std::int64_t documents = write_splits(writer, *tokenizer, input, held_back, settings);
  for (const Text* text : {&input, &held_back})
    note_changes(writer, text->changes, text_format_of(settings).unify_line_ends);
  if (input.documents || held_back.documents) note_documents(writer, *tokenizer, documents);
  writer.fact("classes", tokenizer->vocabulary_size());
  writer.fact("tokenizer", tokenizer->to_text());
  return skipped.report(writer.finish());
}

}  // namespace

const DataTool kTextImporter{"text", "text or JSON Lines, tokenized as bytes, characters or GPT-2 BPE",
                             kTextSettings, import_text};

}  // namespace lockstep::data
