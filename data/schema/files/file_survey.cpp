#include "data/schema/files/file_survey.h"

#include <sys/stat.h>

#include <algorithm>
#include <cstring>
#include <map>
#include <mutex>
#include <set>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/random.h"
#include "data/io/offset_file.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/unwritten_data.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kAllKeptValues = 256 << 20;  ///< bytes of labels, over all files

template <class T>
void put_number(std::string& record, T number) {
  record.append(reinterpret_cast<const char*>(&number), sizeof number);
}

void put_bytes(std::string& record, std::string_view bytes) {
  put_number(record, bytes.size());
  record += bytes;
}

/// These two return false if the record is too short.
template <class T>
bool take_number(std::string_view& record, T& number) {
  if (record.size() < sizeof number) return false;
  record.copy(reinterpret_cast<char*>(&number), sizeof number);
  record.remove_prefix(sizeof number);
  return true;
}

bool take_bytes(std::string_view& record, std::string& bytes) {
  std::size_t size = 0;
  if (!take_number(record, size) || record.size() < size) return false;
  bytes = record.substr(0, size);
  record.remove_prefix(size);
  return true;
}

std::string record_of(const FileSurvey::File& file) {
  std::string record;
  put_number(record, file.size);
  put_number(record, file.modified_ns);
  put_number(record, file.signature);
  for (const FileSurvey::Array& array : file.arrays) {
    put_number(record, array.name_hash);
    put_number(record, array.rows);
    put_number(record, array.offset);
    put_bytes(record, array.values);
  }
  return record;
}

FileSurvey::File parse_file_record(std::string_view record) {
  FileSurvey::File file;
  if (!take_number(record, file.size) || !take_number(record, file.modified_ns) ||
      !take_number(record, file.signature))
    return {};
  while (!record.empty()) {
    FileSurvey::Array& array = file.arrays.emplace_back();
    if (!take_number(record, array.name_hash) || !take_number(record, array.rows) ||
        !take_number(record, array.offset) || !take_bytes(record, array.values))
      return {};
  }
  return file;
}

FileSurvey::File status_of(const std::string& path) {
  struct stat found {};
  if (::stat(path.c_str(), &found) != 0) return {};
  return {.size = found.st_size, .modified_ns = found.st_mtim.tv_sec * 1'000'000'000 + found.st_mtim.tv_nsec};
}

class FileExaminer {
 public:
  FileExaminer(const std::string& path, std::size_t room) : file_(Hdf5File::open(path)), room_(room) {}

  /// Leaves the signature 0 if the file needs a closer look.
  void examine(FileSurvey::File& result) {
    for (const Hdf5Group& group : file_.walk()) {
      layout_ += fmt::format("\ngroup {} {}", group.path, group.same_as);
      if (!group.same_as.empty()) continue;
      for (const std::string& key : file_.attributes(group.path)) {
        const bool is_compared = std::ranges::count(kComparedAttributes, key) > 0;
        layout_ += fmt::format("\n@{}={}", key, is_compared ? file_.attribute_shown(group.path, key) : "");
      }
      for (const std::string& name : file_.datasets(group.path))
        if (!add((group.depth == 0 ? "/" : group.path + "/") + name, name)) return;
    }
    result.signature = name_hash(layout_) | 1;
    result.arrays = std::move(arrays_);
  }

 private:
  bool add(const std::string& path, const std::string& name) {
    const Hdf5Array array = file_.dataset(path);
    const Hdf5Storage& storage = array.storage();
    layout_ += fmt::format("\ndataset {} {} {}", path, storage.type, storage.shape.rank());
    const std::vector<std::string> keys = file_.attributes(path);
    // A coordinate variable counts through the grids that use it, so the files may have different times.
    if (std::ranges::count(keys, "CLASS") > 0 && file_.attribute(path, "CLASS") == "DIMENSION_SCALE")
      return true;
    for (int axis = 1; axis < storage.shape.rank(); ++axis)
      layout_ += fmt::format(" {}", storage.shape[axis]);
    for (const std::string& key : keys)
      layout_ += key == "DIMENSION_LIST" ? fmt::format("\n{}", fmt::join(file_.scales(path), " "))
                                         : fmt::format("\n@{}={}", key, file_.attribute_shown(path, key));
    if (storage.type == "string" && storage.shape.rank() == 1 && is_target_name(name)) add_texts(path, array);
    if (!storage.dtype || storage.shape.rank() == 0) return true;
    if (storage.shape.rank() > 2 || !keys.empty()) add_grid(path, storage.shape);  // a plain table has none
    if (!storage.exact)
      for (const auto& [number, meaning] : array.enumeration())
        layout_ += fmt::format("\n{}={}", number, meaning);
    if (const auto fill = array.chosen_fill()) layout_ += fmt::format("\nfill {}", *fill);
    if (storage.shape.count() == 0 || may_be_unwritten(file_, path, array)) return false;
    FileSurvey::Array& found = arrays_.emplace_back(
        FileSurvey::Array{name_hash(path), storage.shape[0], storage.exact ? storage.offset : -1});
    const std::size_t bytes = static_cast<std::size_t>(storage.shape.count()) * size_of(*storage.dtype);
    const bool is_label =
        storage.shape.count() == storage.shape[0] || (is_target_name(name) && storage.shape.rank() == 2);
    if (!is_label || name == "tokens" || bytes > room_) return true;
    room_ -= bytes;
    found.values.resize(bytes);
    array.read({found.values.data(), storage.shape.count(), *storage.dtype});
    return true;
  }

  void add_grid(const std::string& path, const Shape& shape) {
    StoredTensor tensor;
    tensor.spec.shape = Shape(std::vector(shape.extents().begin() + 1, shape.extents().end()));
    tensor.file = file_;
    tensor.path = path;
    read_grid(tensor);
    if (!tensor.spec.grid) return;
    layout_ += fmt::format("\ngrid {}", tensor.spec.grid->fixed_latitudes);
    for (const Coordinate& each : tensor.spec.grid->coordinates) {
      layout_ += fmt::format("\n{} {} {} {}", each.name, each.role, each.units, fmt::join(each.axes, " "));
      for (const double value : each.values) put_number(layout_, value);
    }
  }

  /// Labels that are not kept prevent the file from being joined with others.
  void add_texts(const std::string& path, const Hdf5Array& array) {
    const std::int64_t rows = array.storage().shape[0];
    if (rows == 0 || static_cast<std::size_t>(rows) > room_ / sizeof(std::size_t)) return;
    const std::vector<std::string> texts = array.read_texts(0, rows);
    std::string packed = pack_records(texts);
    if (packed.size() > room_ || std::ranges::count(texts, "") > 0) return;  // an empty one may be unwritten
    room_ -= packed.size();
    arrays_.push_back({.name_hash = name_hash(path), .rows = rows, .values = std::move(packed)});
  }

  Hdf5File file_;
  std::size_t room_;  ///< bytes that remain for labels
  std::string layout_;
  std::vector<FileSurvey::Array> arrays_;
};

struct PublishedSurveys {
  std::mutex mutex;
  std::map<std::vector<std::string>, std::weak_ptr<const FileSurvey>> by_patterns;
};
PublishedSurveys& published_surveys() {
  static PublishedSurveys surveys;
  return surveys;
}

}  // namespace

class FileSurvey::JoinedRows final : public RowReader {
 public:
  JoinedRows(std::shared_ptr<const FileSurvey> survey, std::size_t first, std::size_t end,
             std::string dataset, std::size_t row_bytes, BlockCache& cache)
      : survey_(std::move(survey)),
        first_(first),
        dataset_(std::move(dataset)),
        row_bytes_(row_bytes),
        cache_(cache),
        pieces_(end - first) {
    for (std::size_t file = first; file < end; ++file)
      starts_.push_back(starts_.back() + survey_->rows(file, dataset_));
  }

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    while (count > 0) {
      const auto piece =
          static_cast<std::size_t>(std::ranges::upper_bound(starts_, first) - starts_.begin()) - 1;
      const std::int64_t taken = std::min(count, starts_[piece + 1] - first);
      read_piece(piece, first - starts_[piece], taken, into);
      into += static_cast<std::size_t>(taken) * row_bytes_;
      first += taken;
      count -= taken;
    }
  }

 private:
  struct Piece {
    std::mutex mutex;
    std::unique_ptr<OffsetFile> plain;
    std::unique_ptr<RowReader> decoded;
  };

  void read_piece(std::size_t index, std::int64_t first, std::int64_t count, std::byte* into) const {
    const Array& array = *survey_->array(first_ + index, dataset_);
    const std::size_t skipped = static_cast<std::size_t>(first) * row_bytes_,
                      bytes = static_cast<std::size_t>(count) * row_bytes_;
    if (!array.values.empty()) {
      std::memcpy(into, array.values.data() + skipped, bytes);
      return;
    }
    const Piece& piece = opened(index, array);
    if (piece.decoded) return piece.decoded->read(first, count, into);
    const std::string failure =
        piece.plain->read(array.offset + static_cast<std::int64_t>(skipped), {into, bytes});
    if (!failure.empty())
      throw Error(Fault::data,
                  fmt::format("cannot read '{}:{}': {}", survey_->paths_[first_ + index], dataset_, failure),
                  "copy or create the file again");
  }

  const Piece& opened(std::size_t index, const Array& array) const {
    Piece& piece = pieces_[index];
    const std::scoped_lock hold(piece.mutex);
    if (piece.plain || piece.decoded) return piece;
    const std::string& path = survey_->paths_[first_ + index];
    // Only the size is compared, because another node's copy of the file may have been surveyed.
    if (status_of(path).size != survey_->files_[first_ + index].size)
      throw Error(Fault::data, fmt::format("'{}' was modified or removed while it was being read", path),
                  "do not modify data files until the command has finished");
    if (array.offset >= 0)
      piece.plain = std::make_unique<OffsetFile>(path);
    else
      piece.decoded = make_row_reader(Hdf5File::open(path), dataset_, cache_);
    return piece;
  }

  std::shared_ptr<const FileSurvey> survey_;
  std::size_t first_;
  std::string dataset_;
  std::size_t row_bytes_;
  BlockCache& cache_;
  std::vector<std::int64_t> starts_{0};  ///< the first row of each piece, and the end
  mutable std::vector<Piece> pieces_;
};

std::string survey_file(const std::string& path, std::size_t files, const std::string& earlier) {
  FileSurvey::File file = status_of(path);
  const FileSurvey::File known = parse_file_record(earlier);
  if (known.signature != 0 && known.size == file.size && known.modified_ns == file.modified_ns)
    return earlier;
  try {
    FileExaminer(path, kAllKeptValues / files).examine(file);
  } catch (const Error&) {
    file.signature = 0;
  }
  return record_of(file);
}

std::string pack_records(const std::vector<std::string>& records) {
  std::string packed;
  for (const std::string& record : records) put_bytes(packed, record);
  put_number(packed, name_hash(packed));
  return packed;
}

std::vector<std::string> unpack_records(std::string_view packed) {
  std::uint64_t hash = 0;
  if (packed.size() < sizeof hash) return {};
  std::string_view end = packed.substr(packed.size() - sizeof hash);
  packed.remove_suffix(sizeof hash);
  if (!take_number(end, hash) || hash != name_hash(packed)) return {};
  std::vector<std::string> records;
  while (!packed.empty())
    if (!take_bytes(packed, records.emplace_back())) return {};
  return records;
}

std::shared_ptr<const FileSurvey> FileSurvey::publish(const std::vector<std::string>& patterns,
                                                      std::vector<std::string> paths,
                                                      const std::vector<std::string>& records) {
  const auto survey = std::make_shared<FileSurvey>();
  survey->paths_ = std::move(paths);
  survey->files_.reserve(records.size());
  for (const std::string& record : records) survey->files_.push_back(parse_file_record(record));
  PublishedSurveys& published = published_surveys();
  const std::scoped_lock hold(published.mutex);
  published.by_patterns[patterns] = survey;
  return survey;
}

std::shared_ptr<const FileSurvey> FileSurvey::find(const std::vector<std::string>& patterns) {
  PublishedSurveys& published = published_surveys();
  const std::scoped_lock hold(published.mutex);
  const auto found = published.by_patterns.find(patterns);
  return found == published.by_patterns.end() ? nullptr : found->second.lock();
}

std::shared_ptr<const FileSurvey> FileSurvey::find_or_make(const std::vector<std::string>& patterns) {
  if (auto survey = find(patterns)) return survey;
  std::vector<std::string> paths = expand_globs(patterns), records;
  if (paths.size() < kFewestSurveyedFiles) return nullptr;
  records.reserve(paths.size());
  for (const std::string& path : paths) records.push_back(survey_file(path, paths.size()));
  return publish(patterns, std::move(paths), records);
}

std::vector<std::string> FileSurvey::distinct_paths() const {
  std::vector<std::string> distinct;
  std::set<std::uint64_t> seen;
  for (std::size_t i = 0; i < files_.size(); ++i)
    if (files_[i].signature == 0 || seen.insert(files_[i].signature).second) distinct.push_back(paths_[i]);
  return distinct;
}

std::size_t FileSurvey::run_end(std::size_t file) const {
  const std::uint64_t signature = files_[file].signature;
  std::size_t end = file + 1;
  while (signature != 0 && end < files_.size() && files_[end].signature == signature) ++end;
  return end;
}

const FileSurvey::Array* FileSurvey::array(std::size_t file, const std::string& dataset) const {
  const std::vector<Array>& arrays = files_[file].arrays;
  const auto found = std::ranges::find(arrays, name_hash(dataset), &Array::name_hash);
  return found == arrays.end() ? nullptr : &*found;
}

std::int64_t FileSurvey::rows(std::size_t file, const std::string& dataset) const {
  const Array* const found = array(file, dataset);
  return found == nullptr ? -1 : found->rows;
}

std::vector<std::string> FileSurvey::texts(std::size_t file, const std::string& dataset) const {
  return unpack_records(array(file, dataset)->values);
}

std::unique_ptr<RowReader> FileSurvey::join(std::size_t first, std::size_t end, const std::string& dataset,
                                            std::size_t row_bytes, BlockCache& cache) const {
  return std::make_unique<JoinedRows>(shared_from_this(), first, end, dataset, row_bytes, cache);
}

}  // namespace lockstep::data
