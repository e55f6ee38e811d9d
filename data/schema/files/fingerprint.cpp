#include "data/schema/files/fingerprint.h"

#include <zlib.h>

#include <algorithm>
#include <filesystem>

#include "core/error.h"
#include "core/hash.h"
#include "core/random.h"
#include "data/hdf5/self_contained.h"
#include "data/schema/files/file_survey.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kHashedBytes = 64 << 20;  ///< of all files; about 0.3 s if they are compressed
constexpr std::int64_t kHashedFiles = 1024;      ///< the others are compared by their size
constexpr std::int64_t kHashedPlaces = 16;       ///< in a large dataset
/// A dataset whose smallest read, a chunk or a row, exceeds this would delay the start, and is not hashed.
constexpr std::int64_t kLargestRead = 4 * kHashedBytes;

/// Hashes all rows of a dataset if they fit in `budget` bytes, and otherwise evenly spaced runs of rows. The
/// runs total a quarter of the budget, because reading one may decompress whole chunks around it.
std::string rows_hash(const Hdf5Array& array, std::int64_t budget) {
  const Hdf5Storage& storage = array.storage();
  std::string text = storage.type + storage.shape.text();
  for (const std::string& member : array.members()) text += rows_hash(array.member(member), budget / 4);
  const bool is_readable = storage.dtype || storage.type == "string";
  if (storage.shape.count() == 0 || !is_readable) return text;
  const std::int64_t rows = storage.shape.rank() > 0 ? storage.shape[0] : 1,
                     each = storage.shape.count() / rows;
  const auto element = static_cast<std::int64_t>(size_of(storage.dtype.value_or(Dtype::i64)));
  const std::int64_t least_read = element * std::max(each, storage.chunk.count());
  if (least_read > kLargestRead) return text;
  const bool whole = rows * each * element <= budget;
  const std::int64_t places = whole ? 1 : std::clamp<std::int64_t>(budget / least_read, 1, kHashedPlaces);
  const std::int64_t count = whole ? rows : std::max<std::int64_t>(1, budget / places / each / element / 4);
  for (std::int64_t place = 0; place < places; ++place) {
    const std::int64_t first = (rows - count) * place / std::max<std::int64_t>(1, places - 1);
    std::string values(static_cast<std::size_t>(count * each * element), '\0');
    if (storage.dtype) array.read_rows(first, count, {values.data(), count * each, *storage.dtype});
    text += hash_text(name_hash(storage.dtype ? values : pack_records(array.read_texts(first, count))));
  }
  return text;
}

/// Attributes of groups that also change the samples. The fingerprints in the records of runs omit them.
constexpr const char* kMoreAttributes[] = {
    "mean_of",     "std",           "format",           "target_mean",
    "first_label", "series_starts", "target_deviation", "normalise_target"};

/// The CRC of all rows, which `reader` provides if it is not null. Any change within 32 bits changes a CRC.
std::string rows_crc(const Hdf5Array& array, const RowReader* reader,
                     const std::function<bool()>& continues) {
  constexpr std::int64_t kReadBytes = 4 << 20;
  const Hdf5Storage& storage = array.storage();
  std::string text = storage.type + storage.shape.text();
  for (const std::string& member : array.members())
    text += rows_crc(array.member(member), nullptr, continues);
  if (storage.shape.count() == 0 || (!storage.dtype && storage.type != "string")) return text;
  const std::int64_t rows = storage.shape.rank() > 0 ? storage.shape[0] : 1,
                     each = storage.shape.count() / rows;
  const std::int64_t row_bytes =
      each * static_cast<std::int64_t>(size_of(storage.dtype.value_or(Dtype::i64)));
  // Reads of whole chunks decompress each of them once.
  const std::int64_t unit = std::clamp<std::int64_t>(storage.chunk.rank() > 0 ? storage.chunk[0] : 1, 1,
                                                     1 + kLargestRead / row_bytes);
  const std::int64_t block = unit * (1 + kReadBytes / (unit * row_bytes));
  uLong crc = 0;
  std::string values;
  for (std::int64_t first = 0; first < rows && continues(); first += block) {
    const std::int64_t count = std::min(block, rows - first);
    values.resize(storage.dtype ? static_cast<std::size_t>(count * row_bytes) : 0);
    if (reader != nullptr)
      reader->read(first, count, reinterpret_cast<std::byte*>(values.data()));
    else if (storage.dtype)
      array.read_rows(first, count, {values.data(), count * each, *storage.dtype});
    else
      for (const std::string& row : array.read_texts(first, count)) values.append(row).push_back('\0');
    crc = ::crc32_z(crc, reinterpret_cast<const Bytef*>(values.data()), values.size());
  }
  return text + std::to_string(crc);
}

/// Gets a file, the name of one of its datasets, and their number.
using DatasetHash = std::function<std::string(const Hdf5File&, const std::string&, std::int64_t)>;

/// The result is reusable if there was no error.
FullHash contents_hash(const std::string& path, std::span<const char* const> more_attributes,
                       const DatasetHash& hash_of) {
  std::string text;
  bool is_complete = true;
  try {
    const Hdf5File file = Hdf5File::open(path);
    std::vector<std::string> datasets;
    for (const Hdf5Group& group : file.walk()) {
      for (const std::string_view key : kComparedAttributes)
        text += file.attribute(group.path, std::string(key)).value_or("") + '\n';
      for (const std::string& key :
           more_attributes.empty() ? std::vector<std::string>() : file.attributes(group.path))
        if (std::ranges::count(more_attributes, key) > 0) text += key + file.attribute_shown(group.path, key);
      for (const std::string& name : file.datasets(group.path))
        datasets.push_back((group.depth == 0 ? "/" : group.path + "/") + name);
    }
    for (const std::string& name : datasets) try {
        text += name + hash_of(file, name, std::ssize(datasets));
        for (const std::string& key : file.attributes(name)) text += key + file.attribute_shown(name, key);
      } catch (const Error&) {  // training may not need this one
        text += name;
        is_complete = false;
      }
  } catch (const Error&) {
    text += "unreadable";
    is_complete = false;
  }
  return {hash_text(name_hash(text)), is_complete};
}

}  // namespace

std::string fingerprint_of(const std::string& path, std::int64_t files) {
  std::error_code unknown;
  const auto stride = static_cast<std::uint64_t>(1 + files / kHashedFiles);
  if (name_hash(std::filesystem::path(path).filename().string()) % stride != 0)
    return std::to_string(std::filesystem::file_size(path, unknown));
  const auto hash_of = [&](const Hdf5File& file, const std::string& name, std::int64_t datasets) {
    return rows_hash(file.dataset(name), kHashedBytes / std::min(files, kHashedFiles) / datasets);
  };
  return contents_hash(path, {}, hash_of).text;
}

FullHash full_hash_of(const std::string& path, const std::function<bool()>& continues) {
  const auto hash_of = [&](const Hdf5File& file, const std::string& name, std::int64_t) {
    const Hdf5Array array = file.dataset(name);
    const Hdf5Storage& storage = array.storage();
    // A row reader decompresses without the library's lock, which the loader needs too.
    const bool has_rows = storage.dtype && storage.shape.rank() > 0 && storage.shape.count() > 0;
    BlockCache unused(0);
    return rows_crc(array, has_rows ? make_row_reader(file, name, unused).get() : nullptr, continues);
  };
  FullHash hash = contents_hash(path, kMoreAttributes, hash_of);
  hash.is_reusable = hash.is_reusable && find_external_object(path).empty();
  return hash;
}

}  // namespace lockstep::data
