// Imports token files, as language-model projects leave them (nanoGPT's train.bin, llm.c, arrays of NumPy).
#include <algorithm>
#include <array>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "data/hdf5/file_notes.h"
#include "data/hdf5/hdf5_file.h"
#include "data/import/accounting.h"
#include "data/import/tools.h"
#include "data/text/token_file.h"
#include "data/text/tokenizer.h"

namespace lockstep::data {
namespace {

constexpr Setting kTokensOwnSettings[] = {
    {"train", SettingType::texts, nullptr,
     "token files or globs for the training split, concatenated in order", kPath},
    {"validation", SettingType::texts, "[]", "token files for the validation split", kPath},
    {"dtype", SettingType::text, "auto",
     "integer type of the token IDs in files without a header; auto: detect it from the contents",
     "auto|u8|u16|u32|i32|i64"},
    {"classes", SettingType::integer, "0",
     "vocabulary size; 0: infer it from the file header, otherwise 50257 (GPT-2)", "[0,2147483647]"},
    {"encoder", SettingType::text, "", "encoder.json of GPT-2, to store the tokenizer in the dataset", kPath},
    {"vocabulary", SettingType::text, "", "vocab.bpe of GPT-2", kPath},
};
constexpr auto kTokensSettings = with_output(kTokensOwnSettings);

/// The largest vocabulary whose tokens fit 16 bits.
constexpr std::int64_t kNarrow = 65536;

/// Looks at all files before the first is written: their size, and the vocabulary that they agree on.
std::int64_t survey(const std::vector<std::string>& paths, const Options& settings, FileNotes& notes) {
  std::int64_t implied = 0;
  std::string narrow;
  for (const auto& path : paths) {
    const TokenHeader header = TokenFile(path, settings.text("dtype")).header();
    if (!header.note.empty()) notes.add(header.note, path);
    if (header.type.bytes == 2) narrow = path;
    if (implied != 0 && header.classes != 0 && header.classes != implied) {
      throw Error(Fault::data,
                  fmt::format("'{}' has vocabulary size {}, but the preceding files have {}", path,
                              header.classes, implied),
                  "import only files that were written with the same tokenizer");
    }
    implied = std::max(implied, header.classes);
  }
  const std::int64_t given = settings.integer("classes");
  const std::int64_t classes = given > 0 ? given : implied > 0 ? implied : 50257;
  if (classes <= kNarrow || narrow.empty()) return classes;
  throw Error(Fault::data,
              fmt::format("vocabulary size {} does not fit the 16-bit tokens of '{}': IDs above 65535 "
                          "overflowed when the file was written",
                          classes, narrow),
              "write the tokens as uint32, or set classes to the size of their vocabulary");
}

void write_tokens(SetWriter& writer, const std::string& path, const Options& settings, std::int64_t classes) {
  TokenFile file(path, settings.text("dtype"));
  std::vector<std::uint16_t> narrow;
  std::vector<std::int32_t> wide;
  std::size_t before = 0;
  for (auto tokens = file.next(); !tokens.empty(); tokens = file.next()) {
    const auto bad =
        std::ranges::find_if(tokens, [&](std::int64_t token) { return token < 0 || token >= classes; });
    if (bad != tokens.end()) {
      throw Error(
          Fault::data,
          fmt::format("'{}': token {} is {}, out of range for vocabulary size {}", path,
                      before + static_cast<std::size_t>(bad - tokens.begin()), *bad, classes),
          "set classes to the vocabulary size; check dtype, and whether the file has an unsupported header");
    }
    before += tokens.size();
    const bool fits = classes <= kNarrow;
    if (fits) narrow.assign(tokens.begin(), tokens.end());
    if (!fits) wide.assign(tokens.begin(), tokens.end());
    const std::array<const std::byte*, 1> block{fits ? bytes_of(narrow) : bytes_of(wide)};
    writer.append(static_cast<std::int64_t>(tokens.size()), block);
  }
}

Written import_tokens(const Options& settings) {
  if (settings.text("encoder").empty() != settings.text("vocabulary").empty()) {
    throw Error(Fault::config, "the gpt2 tokenizer needs both encoder.json and vocab.bpe",
                "set encoder to encoder.json and vocabulary to vocab.bpe, or neither");
  }
  SkippedInputs skipped;
  const auto train = input_files(settings.texts("train"), skipped, GlobOrder::alphabetical);
  const auto validation = input_files(settings.texts("validation"), skipped, GlobOrder::alphabetical);
  FileNotes notes;
  auto all = train;
  for (const auto& path : validation) {
    if (std::ranges::find(train, path) != train.end())
      notes.add("is used for both training and validation", path);
    all.push_back(path);
  }
  const std::int64_t classes = survey(all, settings, notes);
  SetWriter writer(settings);
  for (const auto& [split, paths] : {std::pair("train", &train), std::pair("validation", &validation)}) {
    if (paths == &validation && settings.texts("validation").empty()) continue;
    writer.begin_split(split, {{"tokens", classes <= kNarrow ? Dtype::u16 : Dtype::i32, Shape{}}});
    for (const auto& path : *paths) write_tokens(writer, path, settings, classes);
  }
  notes.tell(writer);
  writer.fact("classes", classes);
  if (!settings.text("encoder").empty()) {
    writer.fact("tokenizer",
                gpt2_tokenizer(settings.text("encoder"), settings.text("vocabulary"))->to_text());
  }
  return skipped.report(writer.finish());
}

}  // namespace

const DataTool kTokensImporter{"tokens", "pre-tokenized token IDs: raw binary, llm.c or NumPy files",
                               kTokensSettings, import_tokens};

}  // namespace lockstep::data
