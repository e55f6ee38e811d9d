#include "data/hdf5/writer.h"

#include <algorithm>
#include <cstdlib>
#include <deque>
#include <filesystem>
#include <map>
#include <optional>
#include <set>
#include <variant>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/vector/cpu/dtypes.h"
#include "data/elements.h"
#include "data/grid.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/origins.h"
#include "data/hdf5/output_file.h"
#include "data/hdf5/row_writer.h"
#include "data/io/partial_file.h"

namespace lockstep::data {
namespace {

/// Chunks of about this size compress well and still decode in well under a millisecond.
constexpr std::size_t kChunkBytes = 64 << 10;
/// Who reads one sample unpacks its chunk, and HDF5 allows 4 GiB.
constexpr std::size_t kMostChunkBytes = 64 << 20;
/// Written to every file, so that a reader knows what it holds.
constexpr const char* kFormat = "lockstep data set 1";

using Fact = std::variant<std::string, std::vector<double>, std::int64_t>;

/// "set.h5" of part 3 of split "train" becomes "set-train-00003.h5".
std::string numbered(const std::string& path, const std::string& split, std::size_t number) {
  const std::filesystem::path whole(path);
  const auto name = fmt::format("{}-{}-{:05}{}", whole.stem().string(), split, number,
                                whole.has_extension() ? whole.extension().string() : ".h5");
  return (whole.parent_path() / name).string();
}

/// The split of a file that is called as numbered() calls those of `set`; empty: it is called otherwise.
std::string split_in(const std::filesystem::path& file, const std::filesystem::path& set) {
  const std::string name = file.stem().string(), begin = set.stem().string() + "-";
  const std::size_t dash = name.rfind('-');
  if (!name.starts_with(begin) || dash < begin.size()) return "";
  const std::string split = name.substr(begin.size(), dash - begin.size());
  if (split.find('-') != std::string::npos) return "";  // "set-small-train-00000.h5" is of another set
  const std::size_t number = std::strtoul(&name[dash + 1], nullptr, 10);
  return file == numbered(set.string(), split, number) ? split : "";
}

}  // namespace

struct SetWriter::State {
  WriterOptions options;
  std::deque<PartialFile> partials;  ///< of written.files
  std::vector<std::pair<std::string, Fact>> facts;
  Written written;
  std::optional<Hdf5File> file;
  std::string split;
  std::vector<TensorSpec> tensors;
  std::vector<RowWriter> columns;  ///< of the split in the open file
  std::int64_t rows_in_file = 0;
  std::size_t parts_of_split = 0;
  std::vector<std::int64_t> series_starts;  ///< of the split, over all its files
  SampleOrigins origins;                    ///< of the split in the open file

  [[nodiscard]] bool many() const { return options.samples_per_file > 0; }

  void open_file(const std::string& path) {
    check_output(path, Fault::data);
    if (const auto folder = std::filesystem::path(path).parent_path(); !folder.empty()) {
      std::error_code failure;
      std::filesystem::create_directories(folder, failure);
    }
    written.files.push_back(path);
    file = Hdf5File::create(partials.emplace_back(path).temporary_path());
  }

  /// Chosen numbers of samples count for the largest tensor. Smaller ones get chunks of up to the same size:
  /// a chunk a label would be slower to find than to read.
  [[nodiscard]] std::int64_t chunk_rows(const TensorSpec& tensor) const {
    const std::size_t bytes = std::max<std::size_t>(1, tensor.bytes());
    const auto fitting = std::max<std::int64_t>(1, static_cast<std::int64_t>(kChunkBytes / bytes));
    const std::int64_t wanted = options.chunk_samples;
    if (wanted <= 0) return fitting;
    if (wanted >= fitting)
      return std::clamp<std::int64_t>(static_cast<std::int64_t>(kMostChunkBytes / bytes), 1, wanted);
    const std::size_t largest = std::ranges::max(tensors, {}, &TensorSpec::bytes).bytes();
    return std::min(fitting, wanted * std::max<std::int64_t>(1, static_cast<std::int64_t>(largest / bytes)));
  }

  void write_series_starts() {
    const auto& [name, end] = written.splits.back();
    const std::int64_t first = end - rows_in_file;
    std::string rows;
    auto start = std::ranges::lower_bound(series_starts, first);
    for (; start != series_starts.end() && *start < end; ++start)
      rows += (rows.empty() ? "" : " ") + std::to_string(*start - first);
    if (!rows.empty()) file->set_attribute("/" + name, kSeriesStartsAttribute, rows);
  }

  void close_split() {
    if (!columns.empty()) write_series_starts();
    for (RowWriter& column : columns) column.finish();
    columns.clear();
    if (file) std::exchange(origins, {}).write(*file, "/" + split);
  }

  void open_split() {
    file->make_group("/" + split);
    rows_in_file = 0;
    for (const auto& tensor : tensors) {
      std::vector<std::int64_t> extents{0};
      const auto& inner = tensor.shape.extents();
      extents.insert(extents.end(), inner.begin(), inner.end());
      const std::string path = "/" + split + "/" + tensor.name;
      if (const std::string group = path.substr(0, path.rfind('/')); !file->has_group(group)) {
        file->make_group(group);
        file->set_attribute("/" + split, group.substr(group.rfind('/') + 1), group);
      }
      const std::int64_t rows = chunk_rows(tensor);
      columns.emplace_back(file->make_dataset(path, tensor.dtype, Shape(extents),
                                              {.chunk_rows = rows, .deflate = options.deflate}),
                           tensor, rows);
      if (!tensor.units.empty()) file->set_attribute(path, "units", tensor.units);
      if (!tensor.standard_name.empty()) file->set_attribute(path, "standard_name", tensor.standard_name);
      if (tensor.grid) file->set_attribute(path, kGridAttribute, grid_to_text(*tensor.grid));
      vector::with_dtype(tensor.dtype, [&]<class T>(T*) {
        if constexpr (std::is_signed_v<T>)  // f64, f32, i64 and i32
          if (tensor.missing) file->set_attribute(path, "_FillValue", tensor.dtype, &kMissing<T>);
      });
    }
  }

  void close_file() {
    close_split();
    if (file) file->close();
    file.reset();
  }

  /// Files of a set of the same name that stood here, by split: whoever reads "set-*.h5" joins them.
  [[nodiscard]] std::map<std::string, std::vector<std::string>> left_over() const {
    std::map<std::string, std::vector<std::string>> files;
    if (!many()) return files;
    const std::filesystem::path set(options.path), folder = set.parent_path();
    const std::set<std::string> own(written.files.begin(), written.files.end());
    std::error_code failure;
    std::filesystem::directory_iterator each(folder.empty() ? "." : folder, failure), end;
    for (; !failure && each != end; each.increment(failure)) {
      const std::string path = (folder / each->path().filename()).string(), of = split_in(path, set);
      if (!of.empty() && !own.contains(path)) files[of].push_back(path);
    }
    return files;
  }

  void next_part() {
    close_file();
    open_file(numbered(options.path, split, parts_of_split++));
    open_split();
  }

  /// Facts may be known only when the last sample was seen, so they go into all files at the end.
  void write_facts(const std::string& path) const {
    auto edited = Hdf5File::edit(path);
    edited.set_attribute("/", "format", std::string(kFormat));
    for (const auto& fact : facts) {
      std::visit([&](const auto& value) { edited.set_attribute("/", fact.first, value); }, fact.second);
    }
    edited.close();
  }

  void write(std::int64_t first, std::int64_t count, std::span<const std::byte* const> blocks) {
    for (std::size_t i = 0; i < tensors.size(); ++i)
      columns[i].append(blocks[i] + static_cast<std::size_t>(first) * tensors[i].bytes(), count);
    rows_in_file += count;
    written.splits.back().second += count;
  }
};

namespace {
WriterOptions writer_options(const Options& settings) {
  return {.path = settings.text("output"),
          .deflate = static_cast<int>(settings.integer("compression")),
          .chunk_samples = settings.integer("chunk_samples"),
          .samples_per_file = settings.integer("samples_per_file")};
}

}  // namespace

SetWriter::SetWriter(const WriterOptions& options) : state_(std::make_unique<State>()) {
  state_->options = options;
  if (!state_->many()) state_->open_file(options.path);
}

SetWriter::SetWriter(const Options& settings) : SetWriter(writer_options(settings)) {
  for (const char* key : {"source", "licence"}) {
    if (const auto text = settings.text(key); !text.empty()) fact(key, text);
  }
}

SetWriter::~SetWriter() = default;

void SetWriter::fact(const std::string& key, const std::string& text) {
  state_->facts.emplace_back(key, text);
}
void SetWriter::fact(const std::string& key, std::span<const double> numbers) {
  constexpr std::size_t kMostNumbers = 8000;  // an attribute holds 64 KiB, but a string lies outside it
  if (numbers.size() > kMostNumbers) return fact(key, fmt::format("{}", fmt::join(numbers, ", ")));
  state_->facts.emplace_back(key, std::vector<double>(numbers.begin(), numbers.end()));
}
void SetWriter::fact(const std::string& key, std::int64_t number) { state_->facts.emplace_back(key, number); }
void SetWriter::note(const std::string& sentence) {
  if (!sentence.empty() && std::ranges::count(state_->written.notes, sentence) == 0)
    state_->written.notes.push_back(sentence);
}

void SetWriter::begin_split(const std::string& name, const std::vector<TensorSpec>& tensors) {
  state_->close_split();
  state_->series_starts.clear();
  state_->split = name;
  state_->tensors = tensors;
  state_->parts_of_split = 0;
  state_->written.splits.emplace_back(name, 0);
  if (tensors.front().name == "tokens") state_->written.unit = "tokens";
  if (state_->many()) {
    state_->next_part();
  } else {
    state_->open_split();
  }
}

void SetWriter::series_starts(std::vector<std::int64_t> samples) {
  state_->series_starts = std::move(samples);
}

void SetWriter::append(std::int64_t count, std::span<const std::byte* const> tensors,
                       const std::string& origin, std::int64_t row) {
  for (std::int64_t first = 0; first < count;) {
    if (state_->many() && state_->rows_in_file == state_->options.samples_per_file) state_->next_part();
    const auto room = state_->many() ? state_->options.samples_per_file - state_->rows_in_file : count;
    const auto take = std::min(count - first, room);
    if (!origin.empty()) state_->origins.add(state_->rows_in_file, origin, row + first);
    state_->write(first, take, tensors);
    first += take;
  }
}

Written SetWriter::finish() {
  for (const auto& [split, samples] : state_->written.splits) {
    if (samples > 0) continue;
    throw Error(Fault::data,
                fmt::format("split '{}' of '{}' would have no samples", split, state_->options.path),
                "check that the input is the right one and not empty");
  }
  state_->close_file();
  for (const PartialFile& each : state_->partials) state_->write_facts(each.temporary_path());
  for (const PartialFile& each : state_->partials) each.finish();
  for (const auto& [split, files] : state_->left_over())
    note(
        fmt::format("{} file(s) of split '{}' in the output directory do not belong to this dataset; remove "
                    "them, or a glob pattern will include them: '{}'{}",
                    files.size(), split, std::ranges::min(files), files.size() > 1 ? ", ..." : ""));
  return state_->written;
}

}  // namespace lockstep::data
