#include "data/import/info.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <filesystem>
#include <limits>
#include <map>
#include <sstream>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/row_reader.h"
#include "data/io/numpy_array.h"
#include "data/loader/assemble.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kLongestText = 100;  ///< of an attribute
constexpr std::size_t kMostClasses = 20;
constexpr std::int64_t kBlockBytes = 4 << 20;    ///< read at a time
constexpr std::int64_t kMostLookedAt = 1 << 27;  ///< values; as numbers to look at they take a gigabyte

std::string layout_text(const Hdf5Storage& storage) {
  switch (storage.layout) {
    case Hdf5Layout::contiguous:
      return "contiguous";
    case Hdf5Layout::compact:
      return "compact";
    case Hdf5Layout::chunked:
      return "chunks " + storage.chunk.text();
    case Hdf5Layout::other:
      return "external or virtual";
  }
  return {};
}

std::string bytes_text(std::int64_t bytes) {
  const auto number = static_cast<double>(bytes);
  if (bytes < 10'000) return fmt::format("{} B", bytes);
  if (bytes < 10'000'000) return fmt::format("{:.1f} kB", number / 1e3);
  return bytes < 10'000'000'000 ? fmt::format("{:.1f} MB", number / 1e6)
                                : fmt::format("{:.1f} GB", number / 1e9);
}

/// Text on one line, cut when long.
std::string one_line(std::string text) {
  for (std::size_t at = text.find('\n'); at != std::string::npos; at = text.find('\n', at + 1)) {
    text.replace(at, 1, ", ");
  }
  if (text.size() <= kLongestText) return text;
  return fmt::format("{}... ({} characters)", text.substr(0, kLongestText - 3), text.size());
}

bool is_class_label(const std::string& name, const Hdf5Storage& storage) {
  return !is_float(*storage.dtype) && storage.shape.rank() == 1 && (name == "label" || name == "labels");
}

/// "0: 12, 1: 9".
std::string counts_text(const std::map<std::int64_t, std::int64_t>& counts) {
  std::string list;
  for (const auto& [label, count] : counts)
    list += fmt::format("{}{}: {}", list.empty() ? "" : ", ", label, count);
  return list;
}

/// Of numbers; those that are none, or that mark missing elements, are counted apart.
struct Range {
  std::vector<double> marks = {};                          ///< as _FillValue and missing_value state them
  double least = std::numeric_limits<double>::infinity();  // until there is a number
  double most = -least;
  std::int64_t no_number = 0, missing = 0;

  void add(const std::vector<double>& values) {
    for (const double value : values) {
      if (std::isnan(value)) ++no_number;
      if (std::ranges::find(marks, value) != marks.end()) {
        ++missing;
        continue;
      }
      least = value < least ? value : least;  // false for what is no number
      most = value > most ? value : most;
    }
  }
  [[nodiscard]] std::string text() const {
    const double none = std::nan("");
    return fmt::format("values {:.6g} to {:.6g}{}{}", least > most ? none : least, least > most ? none : most,
                       missing > 0 ? fmt::format(", and {} missing", missing) : "",
                       no_number > 0 ? fmt::format(", and {} NaN", no_number) : "");
  }
};

class Description {
 public:
  explicit Description(const std::string& path) : file_(Hdf5File::open(path)) {
    std::error_code ignored;
    out_ << fmt::format("{}: {}, {}\n", path, is_numpy_file(path) ? "NumPy" : "HDF5",
                        bytes_text(static_cast<std::int64_t>(std::filesystem::file_size(path, ignored))));
    for (const auto& each : file_.walk()) group(each);
  }
  [[nodiscard]] std::string text() const { return out_.str(); }

 private:
  void line(int depth, const std::string& text) {
    out_ << std::string(2 * static_cast<std::size_t>(depth), ' ') << text << '\n';
  }

  void attributes(const std::string& object, int depth) {
    for (const auto& key : file_.attributes(object)) {
      line(depth, fmt::format("@{} = {}", key, one_line(file_.attribute_shown(object, key))));
    }
  }

  void group(const Hdf5Group& group) {
    const std::string prefix = group.depth == 0 ? "/" : group.path + "/";
    if (!group.same_as.empty())
      return line(group.depth, fmt::format("{}  the same group as {}", prefix, group.same_as));
    if (group.depth > 0) line(group.depth, prefix);
    attributes(group.path, group.depth + 1);
    for (const auto& name : file_.datasets(group.path)) dataset(prefix + name, name, group.depth + 1);
  }

  void dataset(const std::string& path, const std::string& name, int depth) {
    try {
      const auto array = file_.dataset(path);
      const auto& storage = array.storage();
      std::string filters;
      for (const auto& filter : storage.filters) filters += ", " + filter.name;
      line(depth, fmt::format("{}  {} {}, {}{}, {} stored", name, storage.type, storage.shape.text(),
                              layout_text(storage), filters, bytes_text(storage.stored_bytes)));
      for (const std::string& member : array.members()) {
        const Hdf5Storage own = array.member(member).storage();
        line(depth + 1, fmt::format("{}/{}  member, {} {}", name, member, own.type, own.shape.text()));
      }
      attributes(path, depth + 1);
      const bool placeholder = file_.attribute_shown(path, "NAME").starts_with("This is a netCDF dimension");
      if (const auto gap = array.find_gap(); gap && !placeholder) line(depth + 1, gap->text());
      if (storage.dtype && storage.shape.rank() == 0) return single(array, depth + 1);
      if (storage.dtype) contents(path, storage, name, depth + 1);
    } catch (const Error& error) {
      line(depth, fmt::format("{}  unreadable: {}", name, error.what()));
    }
  }

  void single(const Hdf5Array& array, int depth) {
    std::vector<double> value(1);
    array.read(flat(std::span<double>(value)));
    Range range;
    range.add(value);
    line(depth, range.text());
  }

  /// What marks missing elements of the dataset. An attribute that holds no numbers marks none; it is shown.
  [[nodiscard]] std::vector<double> marks_of(const std::string& path) const {
    std::vector<double> marks;
    for (const char* key : {"_FillValue", "missing_value"}) {
      try {
        const auto numbers = file_.numbers(path, key);
        if (numbers) marks.insert(marks.end(), numbers->values.begin(), numbers->values.end());
      } catch (const Error&) {
        continue;
      }
    }
    return marks;
  }

  /// Reads all of it; counts classes, or finds the range of the values. Samples' own reader does it: HDF5's
  /// may crash on a damaged chunk.
  void contents(const std::string& path, const Hdf5Storage& storage, const std::string& name, int depth) {
    const std::int64_t rows = storage.shape[0];
    if (storage.shape.count() == 0) return line(depth, "empty");
    const std::int64_t row = storage.shape.count() / rows;
    if (row > kMostLookedAt) return line(depth, "values not read: the rows are too large");
    const auto block = std::clamp<std::int64_t>(kBlockBytes / (row * 8), 1, rows);
    BlockCache cache(1);
    const auto reader = make_row_reader(file_, path, cache);
    std::vector<std::byte> stored(static_cast<std::size_t>(block * row) * size_of(*storage.dtype));
    std::vector<double> values;
    std::map<std::int64_t, std::int64_t> counts;
    Range range{marks_of(path)};
    for (std::int64_t first = 0; first < rows; first += block) {
      const std::int64_t count = std::min(block, rows - first);
      values.resize(static_cast<std::size_t>(count * row));
      reader->read(first, count, stored.data());
      to_doubles(stored.data(), *storage.dtype, values.size(), values.data());
      range.add(values);
      if (!is_class_label(name, storage) || counts.size() > kMostClasses) continue;
      for (const double value : values) ++counts[static_cast<std::int64_t>(value)];
    }
    line(depth, range.text());
    if (!counts.empty() && counts.size() <= kMostClasses) line(depth, "classes " + counts_text(counts));
  }

  Hdf5File file_;
  std::ostringstream out_;
};

}  // namespace

std::string describe_file(const std::string& path) { return Description(path).text(); }

}  // namespace lockstep::data
