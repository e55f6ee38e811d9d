// The sources of a Gathering that give one value for all samples of a match.
#include <algorithm>
#include <filesystem>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/rows.h"
#include "data/import/gathering.h"
#include "data/numbers.h"
#include "data/schema/converted_rows.h"
#include "data/schema/tensor_access.h"
#include "data/tensor_names.h"

namespace lockstep::data {

bool Gathering::is_constant(const std::string& source) const {
  const Match& match = matches_.front();
  return !names_dataset(source) ||
         file_of(match).dataset(with_words(source, match.words)).storage().shape.rank() == 0;
}

std::string Gathering::constant_text(const Match& match, const std::string& source) const {
  if (source == kDirectoryName)
    return std::filesystem::absolute(files_[match.file]).lexically_normal().parent_path().filename();
  if (source == kMatchedName) {
    return match.words.empty() ? std::filesystem::path(files_[match.file]).stem().string()
                               : match.words[class_word_];
  }
  const Hdf5File& file = file_of(match);
  if (const std::size_t at = source.rfind('@'); at != std::string::npos) {
    const std::string object = at == 0 ? "/" : with_words(source.substr(0, at), match.words),
                      key = source.substr(at + 1);
    if (const auto text = file.attribute(object, key)) return *text;
    throw Error(Fault::data, fmt::format("'{}:{}' has no attribute '{}'", file.path(), object, key),
                "give every match this attribute");
  }
  const std::string path = with_words(source, match.words);
  const Hdf5Array array = file.dataset(path);
  if (array.storage().shape.rank() > 0)
    throw Error(Fault::data, array.where() + " is an array, but the first match is a scalar",
                "store all matches alike");
  if (!array.storage().dtype) return array.read_texts(0, 1).front();
  BlockCache unused(0);
  StoredTensor tensor = open_target(file, path, "", unused, 0);
  convert_rows(tensor, Dtype::f64);
  double value = 0;
  tensor.reader->read(0, 1, reinterpret_cast<std::byte*>(&value));
  const auto name =
      tensor.names.empty() ? tensor.names.end() : tensor.names.find(static_cast<std::int64_t>(value));
  return name == tensor.names.end() ? fmt::format("{}", value) : name->second;
}

/// The values are numbers if all of them are, and otherwise the names of classes. Blanks among the numbers of
/// a tensor without classes are missing values.
StoredTensor Gathering::open_constant(const std::string& source, const std::string& name) const {
  std::vector<std::string> texts;
  texts.reserve(matches_.size());
  for (const Match& match : matches_) texts.push_back(constant_text(match, source));
  const bool has_classes = is_class_name(name) || settings_.text("task") == "classes";
  const auto is_number = [](const std::string& text) { return numbers_in(text).size() == 1; };
  const auto is_blank = [](const std::string& text) { return is_missing_cell(text); };
  const bool has_gaps =
      !has_classes && std::ranges::any_of(texts, is_blank) && std::ranges::any_of(texts, is_number) &&
      std::ranges::all_of(texts, [&](const std::string& text) { return is_number(text) || is_blank(text); });
  if (has_gaps) std::ranges::replace_if(texts, is_blank, "nan");
  const std::int64_t width = std::ssize(numbers_in(texts.front()));
  const auto has_width = [&](const std::string& text) { return std::ssize(numbers_in(text)) == width; };
  const bool are_numbers = width > 0 &&
                           !((source == kMatchedName || source == kDirectoryName) && has_classes) &&
                           std::ranges::all_of(texts, has_width);
  StoredTensor tensor;
  tensor.spec = {name, Dtype::f64, are_numbers && width > 1 ? Shape{width} : Shape{}, has_gaps};
  tensor.rows = rows_;
  tensor.samples_per_row = samples_per_row_;
  tensor.where = fmt::format("'{}:{}'", files_.front(), source);
  std::map<std::string, std::int32_t> names;
  if (!are_numbers && !is_target_name(name))
    throw Error(Fault::data, tensor.where + " is not always the same count of numbers",
                "only a label can be text");
  for (const std::string& text : texts)
    if (!are_numbers) names[text] = 0;
  if (!are_numbers) number_names(names, tensor);
  std::vector<std::byte> bytes;
  for (std::size_t i = 0; i < texts.size(); ++i) {
    const std::vector<double> numbers = numbers_in(texts[i]);
    const auto sample = are_numbers
                            ? std::as_bytes(std::span(numbers))
                            : std::span<const std::byte>(std::as_bytes(std::span(&names[texts[i]], 1)));
    for (std::int64_t copy = 0; copy < matches_[i].rows * samples_per_row_; ++copy)
      bytes.insert(bytes.end(), sample.begin(), sample.end());
  }
  tensor.reader =
      memory_rows(std::move(bytes), tensor.spec.bytes() * static_cast<std::size_t>(samples_per_row_));
  return tensor;
}

}  // namespace lockstep::data
