// Samples by index from HDF5 files: one row of every tensor in the split's group.
#include <algorithm>
#include <charconv>
#include <iterator>
#include <optional>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/elements.h"
#include "data/image/image_tree.h"
#include "data/numbers.h"
#include "data/schema/cf/cf_conventions.h"
#include "data/schema/files/file_survey.h"
#include "data/schema/hdf5_samples.h"
#include "data/schema/open_samples.h"
#include "data/schema/tensor_access.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

/// Every rank opens these at start-up, so their number must not grow with the dataset.
constexpr std::int64_t kScannedFiles = 64;

Error no_split(const Hdf5File& file, const std::string& split, const std::string& key) {
  const auto splits = splits_of(file);
  const bool has_groups = !splits.empty() && splits.back() != "/";
  const std::string cure = has_groups ? "one of these" : "'/' if the samples are in the root group";
  return {Fault::data,
          fmt::format("'{}' has no split '{}'{}", file.path(), split,
                      has_groups ? "; its groups are: " + abbreviated_list(splits, 10) : ""),
          fmt::format("for training, set {} to {}", key, cure)};
}

bool same_tensors(const std::vector<TensorSpec>& a, const std::vector<StoredTensor>& b) {
  return std::ranges::equal(a, b, [](const TensorSpec& x, const StoredTensor& y) {
    return x.name == y.spec.name && x.dtype == y.spec.dtype && x.shape == y.spec.shape;
  });
}

/// "data f32 [16, 8, 12], labels i32 [8, 12]".
std::string tensors_text(const SplitPart& part) {
  std::vector<std::string> texts;
  for (const StoredTensor& tensor : part.tensors) texts.push_back(tensor.spec.text());
  return texts.empty() ? "none" : fmt::format("{}", fmt::join(texts, ", "));
}

/// The number of classes that the file states as `text`.
std::int64_t class_count(const std::string& text, const std::string& path) {
  std::int64_t number = 0;
  const char* const end = text.data() + text.size();
  const auto [next, failure] = std::from_chars(text.data(), end, number);
  if (failure == std::errc{} && next == end) return number;
  throw Error(Fault::data,
              fmt::format("the attribute 'classes' of '{}' is '{}', not an integer", path, excerpt(text)),
              "set data.classes, or write the attribute as an integer");
}

SplitPart open_part(const Hdf5File& file, const SplitLocation& place, const std::string& split,
                    const WantedTensors& wanted, BlockCache& cache) {
  SplitTensors found = open_tensors(file, place, wanted, cache);
  if (found.tensors.empty()) {
    throw Error(Fault::data, fmt::format("split '{}' of '{}' has no HDF5 datasets", split, file.path()),
                "run `lockstep data info` to list the contents of the file");
  }
  SplitPart part{file, place.group, std::move(found.tensors), std::move(found.beside), {}};
  // The file is open: with thousands of them, each is opened again for what is asked later.
  for (const char* key : {"classes", "class_names", "mean", "deviation", "table", "tokenizer", "sources"})
    part.known.emplace(key, part.fact(key));
  // Some programs list the classes in that attribute, by name or by number.
  std::string& classes = part.known["classes"];
  const std::vector<double> numbers = numbers_in(classes);
  if (numbers.empty() && classes.find('\n') != std::string::npos) {
    if (part.known["class_names"].empty()) part.known["class_names"] = classes;
    classes.clear();
  } else if (numbers.size() > 1 && std::ranges::min(numbers) == 0 &&
             std::ranges::max(numbers) + 1 == static_cast<double>(numbers.size())) {
    classes = std::to_string(numbers.size());
  }
  return part;
}

/// Whether all that is special about the part is in the signature of its file.
bool can_join(const SplitPart& part, const FileSurvey& survey, std::size_t first, std::size_t end) {
  for (const StoredTensor& tensor : part.tensors) {
    if (tensor.matlab || is_box_name(tensor.spec.name) || survey.rows(first, tensor.path) != tensor.rows)
      return false;
    for (std::size_t file = first; file < end; ++file)
      if (survey.rows(file, tensor.path) != survey.rows(file, part.tensors.front().path)) return false;
  }
  return true;
}

/// Extends the part of the file `first` to the run that ends before `end`.
void join_run(SplitPart& part, const FileSurvey& survey, std::size_t first, std::size_t end,
              BlockCache& cache) {
  std::int64_t rows = 0;
  for (std::size_t file = first; file < end; ++file) {
    part.run.push_back({survey.paths()[file], rows, survey.rows(file, part.tensors.front().path)});
    rows += part.run.back().count;
  }
  for (StoredTensor& tensor : part.tensors) {
    const Hdf5Storage storage = part.file.dataset(tensor.path).storage();
    if (storage.dtype) {
      const std::size_t row_bytes =
          static_cast<std::size_t>(storage.shape.count() / storage.shape[0]) * size_of(*storage.dtype);
      tensor.reader = open_tensor(part.file, tensor.path, tensor.spec.name, cache, 1,
                                  survey.join(first, end, tensor.path, row_bytes, cache))
                          .reader;
    } else {
      number_texts(tensor, end - first,
                   [&](std::size_t file) { return survey.texts(first + file, tensor.path); });
    }
    tensor.rows = rows;
    tensor.where += fmt::format(" and the next {} files", end - first - 1);
  }
}

}  // namespace

std::int64_t stated_classes(const std::string& classes, const std::string& class_names,
                            const std::string& path) {
  if (!classes.empty()) return class_count(classes, path);
  return class_names.empty() ? 0 : 1 + std::ranges::count(class_names, '\n');
}

std::string SplitPart::fact(const std::string& key) const {
  if (const auto found = known.find(key); found != known.end()) return found->second;
  if (auto value = file.attribute(group, key)) return *value;
  return file.attribute("/", key).value_or("");
}

std::vector<SplitPart> open_parts(const std::vector<std::string>& patterns, const std::string& split,
                                  const std::string& split_key, const WantedTensors& wanted,
                                  BlockCache& cache) {
  std::vector<SplitPart> parts;
  std::optional<Hdf5File> without;
  const auto survey = wanted.joins_files ? FileSurvey::find(patterns) : nullptr;
  const std::vector<std::string> paths = survey ? survey->paths() : expand_globs(patterns);
  for (std::size_t first = 0, end = 0; first < paths.size(); first = end) {
    end = survey ? survey->run_end(first) : first + 1;
    const auto file = Hdf5File::open(paths[first]);
    const auto place = locate_tensors(file, split, wanted);
    if (!place) {
      without = file;
      continue;
    }
    parts.push_back(open_part(file, *place, split, wanted, cache));
    if (end > first + 1 && can_join(parts.back(), *survey, first, end)) {
      join_run(parts.back(), *survey, first, end, cache);
      continue;
    }
    for (std::size_t next = first + 1; next < end; ++next)
      parts.push_back(open_part(Hdf5File::open(paths[next]), *place, split, wanted, cache));
  }
  if (parts.empty() && without) throw no_split(*without, split, split_key);
  if (parts.empty()) {
    throw Error(Fault::data, "no data file was specified", "set `data.files` to one or more HDF5 files");
  }
  return parts;
}

Hdf5Samples::Hdf5Samples(std::string split, std::unique_ptr<BlockCache> cache, std::vector<SplitPart> parts)
    : split_(std::move(split)), cache_(std::move(cache)), parts_(std::move(parts)) {
  std::ranges::transform(parts_.front().tensors, std::back_inserter(tensors_), &StoredTensor::spec);
  for (const SplitPart& part : parts_) add(part);
  state(kSplitName, split_);
  for (const StoredTensor& tensor : parts_.front().tensors)
    if (tensor.file)
      state(kOriginPrefix + tensor.spec.name, fmt::format("'{}:{}'", tensor.file->path(), tensor.path));
}

void Hdf5Samples::note(const std::string& sentence) {
  if (!sentence.empty() && std::ranges::find(notes_, sentence) == notes_.end()) notes_.push_back(sentence);
}

void Hdf5Samples::read(std::span<const std::int64_t> indices, SampleBuffers& into) const {
  union_ ? union_->read(indices, into) : read_own(indices, into);
}

void Hdf5Samples::read_own(std::span<const std::int64_t> indices, SampleBuffers& into) const {
  if (open_) return read_files(indices, into);
  for (std::size_t tensor = 0; tensor < tensors_.size(); ++tensor) {
    if (into.tensors.at(tensor) != nullptr) read_tensor(tensor, indices, into.tensors[tensor]);
  }
}

std::string Hdf5Samples::fact(std::string_view key) const {
  const auto found = found_.find(key);
  return found != found_.end() ? found->second : parts_.front().fact(std::string(key));
}

std::int64_t Hdf5Samples::classes() const {
  return stated_classes(fact("classes"), fact("class_names"), parts_.front().file.path());
}

std::string Hdf5Samples::where(std::int64_t index) const {
  if (union_) return union_->where(index);
  const FileRange& file = ranges_[file_of(index)];
  if (open_) return fmt::format("'{}'", file.path);
  return fmt::format("'{}', sample {} of split '{}'", file.path, index - file.first, split_);
}

void Hdf5Samples::require_same_tensors(const SplitPart& part) const {
  if (same_tensors(tensors_, part.tensors)) return;
  throw Error(
      Fault::data,
      fmt::format("'{}' and '{}' contain different tensors in split '{}': {} in the first, {} in the second",
                  parts_.front().file.path(), part.file.path(), split_, tensors_text(parts_.front()),
                  tensors_text(part)),
      "use the same tensors, dtypes and shapes in all files of a dataset; an input file is joined only with "
      "the next file, and with data.sample_axes=0 each sample must be in one file");
}

void Hdf5Samples::read_on_demand(std::vector<std::string> paths, PartOpener open) {
  open_ = std::move(open);
  parts_.erase(parts_.begin() + 1, parts_.end());
  ranges_.clear();
  for (std::string& path : paths) ranges_.push_back({std::move(path), std::ssize(ranges_), 1});
  size_ = std::ssize(ranges_);
  // A file that has not been opened yet may declare missing values.
  for (TensorSpec& tensor : tensors_) tensor.missing = tensor.missing || is_float(tensor.dtype);
}

std::int64_t Hdf5Samples::scan_limit() const noexcept { return open_ ? kScannedFiles : size(); }

void Hdf5Samples::read_files(std::span<const std::int64_t> indices, SampleBuffers& into) const {
  for (std::size_t row = 0; row < indices.size(); ++row) {
    const SplitPart part = open_(ranges_[file_of(indices[row])].path);
    require_same_tensors(part);
    std::vector<TensorSpec> joined = tensors_;
    join_conventions(joined, part.tensors, part.file.path());
    for (std::size_t tensor = 0; tensor < tensors_.size(); ++tensor) {
      if (into.tensors.at(tensor) != nullptr)
        part.tensors[tensor].reader->read(0, 1, into.tensors[tensor] + row * tensors_[tensor].bytes());
    }
  }
}

void Hdf5Samples::add(const SplitPart& part) {
  require_same_tensors(part);
  if (!ranges_.empty()) join_conventions(tensors_, part.tensors, part.file.path());
  const std::int64_t rows = part.tensors.front().rows;
  if (part.run.empty()) ranges_.push_back({part.file.path(), size_, rows});
  for (const FileRange& file : part.run) ranges_.push_back({file.path, size_ + file.first, file.count});
  part_starts_.push_back(size_);
  size_ += rows;
}

std::size_t Hdf5Samples::file_of(std::int64_t index) const {
  if (index < 0 || index >= size_) {
    throw Error(Fault::internal, fmt::format("sample {} requested from a dataset of size {}", index, size_));
  }
  const auto after = std::ranges::upper_bound(ranges_, index, {}, &FileRange::first);
  return static_cast<std::size_t>(after - ranges_.begin()) - 1;
}

/// Neighbouring indices are read as one run.
void Hdf5Samples::read_tensor(std::size_t tensor, std::span<const std::int64_t> indices,
                              std::byte* into) const {
  const std::size_t bytes = tensors_[tensor].bytes();
  for (std::size_t at = 0; at < indices.size();) {
    const FileRange& file = ranges_[file_of(indices[at])];
    const std::int64_t end = file.first + file.count;
    const auto part =
        static_cast<std::size_t>(std::ranges::upper_bound(part_starts_, indices[at]) - part_starts_.begin()) -
        1;
    std::size_t run = 1;
    while (at + run < indices.size() && indices[at + run] == indices[at] + static_cast<std::int64_t>(run) &&
           indices[at + run] < end) {
      ++run;
    }
    parts_[part].tensors[tensor].reader->read(indices[at] - part_starts_[part],
                                              static_cast<std::int64_t>(run), into + at * bytes);
    at += run;
  }
}

}  // namespace lockstep::data
