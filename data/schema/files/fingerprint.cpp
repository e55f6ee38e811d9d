#include "data/schema/files/fingerprint.h"

#include <algorithm>
#include <filesystem>

#include "core/error.h"
#include "core/hash.h"
#include "core/random.h"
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

}  // namespace

std::string fingerprint_of(const std::string& path, std::int64_t files) {
  std::error_code unknown;
  std::string text = std::to_string(std::filesystem::file_size(path, unknown));
  const auto stride = static_cast<std::uint64_t>(1 + files / kHashedFiles);
  if (name_hash(std::filesystem::path(path).filename().string()) % stride != 0) return text;
  try {
    const Hdf5File file = Hdf5File::open(path);
    std::vector<std::string> datasets;
    text.clear();
    for (const Hdf5Group& group : file.walk()) {
      for (const std::string_view key : kComparedAttributes)
        text += file.attribute(group.path, std::string(key)).value_or("") + '\n';
      for (const std::string& name : file.datasets(group.path))
        datasets.push_back((group.depth == 0 ? "/" : group.path + "/") + name);
    }
    for (const std::string& name : datasets) try {
        text += name + rows_hash(file.dataset(name),
                                 kHashedBytes / std::min(files, kHashedFiles) / std::ssize(datasets));
        for (const std::string& key : file.attributes(name)) text += key + file.attribute_shown(name, key);
      } catch (const Error&) {  // training may not need this one
        text += name;
      }
  } catch (const Error&) {
    text += "unreadable";
  }
  return hash_text(name_hash(text));
}

}  // namespace lockstep::data
