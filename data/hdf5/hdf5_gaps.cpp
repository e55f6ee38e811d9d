// Hdf5Array::find_gap(). HDF5 returns the fill value, without an error, for chunks that were never written,
// for unmapped regions and missing sources of virtual datasets, and past the end of external raw files.
#include <algorithm>
#include <array>
#include <climits>
#include <cstdlib>
#include <filesystem>
#include <set>

#include <sys/resource.h>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/text.h"
#include "data/hdf5/hdf5_filters.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {
namespace {

using Hdf5Index = std::array<hsize_t, H5S_MAX_RANK>;

constexpr int kMaxVirtualDepth = 8;  ///< deeper nesting is taken for a cycle
/// Counting stops after this many absent chunks, each of which costs microseconds.
constexpr std::int64_t kMaxAbsentChunks = 1 << 17;

/// The file that stores the dataset; after an external link it is not the one that was opened.
std::filesystem::path storing_file(hid_t dataset) {
  std::array<char, PATH_MAX> name{};
  H5Fget_name(dataset, name.data(), name.size());
  return name.data();
}

/// The directories in one of HDF5's prefix variables.
std::vector<std::filesystem::path> prefix_directories(const char* variable,
                                                      const std::filesystem::path& file) {
  constexpr std::string_view kOrigin = "${ORIGIN}";
  const char* const value = std::getenv(variable);

  std::vector<std::filesystem::path> directories;
  for (std::string each : list_items(value == nullptr ? "" : value, ':')) {
    if (each.starts_with(kOrigin))
      each.replace(0, kOrigin.size(), std::filesystem::absolute(file).parent_path().string() + "/");
    directories.emplace_back(each);
  }
  return directories;
}

/// Searches for a source file in the order documented for H5Pset_virtual. Empty if there is none.
std::string locate_source(std::filesystem::path name, const std::filesystem::path& file) {
  if (name == ".") return file;
  std::error_code ignored;
  if (name.is_absolute() && std::filesystem::exists(name, ignored)) return name;
  if (name.is_absolute()) name = name.filename();
  auto directories = prefix_directories("HDF5_VDS_PREFIX", file);
  directories.insert(directories.end(),
                     {file.parent_path(), "", std::filesystem::canonical(file, ignored).parent_path()});
  for (const auto& directory : directories)
    if (std::filesystem::exists(directory / name, ignored)) return directory / name;
  return {};
}

/// In source names "%b" is the block number and "%%" a percent sign.
std::string source_name(std::string pattern, hsize_t block) {
  for (auto at = pattern.find('%'); at != std::string::npos; at = pattern.find('%', at + 1))
    pattern.replace(at, 2, pattern[at + 1] == 'b' ? std::to_string(block) : "%");
  return pattern;
}

/// A regular selection that may be unlimited along one axis.
class GrowingSelection {
 public:
  explicit GrowingSelection(hid_t space) : space_(space) {
    if (H5Sget_select_type(space) != H5S_SEL_HYPERSLABS || H5Sis_regular_hyperslab(space) <= 0) return;
    H5Sget_regular_hyperslab(space, start_.data(), stride_.data(), count_.data(), block_.data());
    for (std::size_t axis = 0; axis < count_.size(); ++axis)
      if (count_[axis] == H5S_UNLIMITED || block_[axis] == H5S_UNLIMITED) axis_ = axis;
    if (!axis_ || block_[*axis_] != H5S_UNLIMITED) return;
    block_[*axis_] = stride_[*axis_] = 1;
  }
  [[nodiscard]] bool unlimited() const { return axis_.has_value(); }
  [[nodiscard]] hsize_t block() const { return std::max<hsize_t>(1, block_[*axis_]); }
  /// Selected positions along the unlimited axis that exist in a dataset of this shape.
  [[nodiscard]] hsize_t length_in(const Shape& shape) const {
    if (*axis_ >= shape.extents().size()) return 0;
    const auto extent = static_cast<hsize_t>(shape.extents()[*axis_]);
    const hsize_t rest = extent - std::min(extent, start_[*axis_]), step = std::max(block(), stride_[*axis_]);
    return rest / step * block() + std::min(rest % step, block());
  }
  /// Keeps only the first `length` positions along the unlimited axis selected.
  void truncate(hsize_t length) const {
    Hdf5Index start = start_, count = count_, last = block_;
    count[*axis_] = length / block();
    H5Sselect_hyperslab(space_, H5S_SELECT_SET, start.data(), stride_.data(), count.data(), block_.data());
    start[*axis_] += count[*axis_] * stride_[*axis_];
    count[*axis_] = 1;
    last[*axis_] = length % block();
    H5Sselect_hyperslab(space_, H5S_SELECT_OR, start.data(), stride_.data(), count.data(), last.data());
  }

 private:
  hid_t space_;
  Hdf5Index start_{}, stride_{}, count_{}, block_{};
  std::optional<std::size_t> axis_;
};

}  // namespace

/// Searches the part of a dataset that a selection touches. Use it under a guard.
class Hdf5Array::GapSearch {
 public:
  GapSearch(const Hdf5Array& array, hid_t selection, int depth)
      : array_(array),
        shape_(array.storage().shape),
        selection_(selection),
        depth_(depth),
        properties_(owned(H5Dget_create_plist(array.state_->id()), H5Pclose)),
        file_(storing_file(array.state_->id())) {}

  std::optional<Hdf5Gap> run() {
    if (shape_.rank() == 0 || shape_.count() == 0) return {};
    require_filters(array_);
    if (H5Pget_layout(properties_.id()) == H5D_VIRTUAL) return search_mappings();
    if (H5Pget_external_count(properties_.id()) > 0) {
      require_raw_files();
      return {};
    }
    if (!array_.has_unwritten_chunks()) return {};
    if (array_.storage().layout == Hdf5Layout::chunked) return search_chunks();
    return gap(0, shape_[0] - 1, true);
  }

 private:
  [[nodiscard]] Hdf5Gap gap(std::int64_t first, std::int64_t last, bool solid) const {
    return {.where = array_.where(),
            .first_row = first,
            .last_row = last,
            .solid = solid,
            .fill = array_.chosen_fill().value_or(0)};
  }

  [[nodiscard]] Error bad_source(const std::string& source, const std::string& problem) const {
    return {Fault::data, fmt::format("{} takes its data from {}, which {}", array_.where(), source, problem),
            "restore the complete source file, or create the dataset again from the files that exist"};
  }

  void require_raw_files() const {
    const auto type = owned(H5Dget_type(array_.state_->id()), H5Tclose);
    const auto prefixes = prefix_directories("HDF5_EXTFILE_PREFIX", file_);
    hsize_t left = static_cast<hsize_t>(shape_.count()) * H5Tget_size(type.id());
    for (int i = 0; i < H5Pget_external_count(properties_.id()) && left > 0; ++i) {
      std::array<char, PATH_MAX> name{};
      off_t offset = 0;
      hsize_t bytes = 0;
      H5Pget_external(properties_.id(), static_cast<unsigned>(i), name.size() - 1, name.data(), &offset,
                      &bytes);
      const std::string path = (prefixes.empty() ? std::filesystem::path() : prefixes.front()) / name.data();
      std::error_code failure;
      const hsize_t size = std::filesystem::file_size(path, failure);
      if (failure)
        throw Error(Fault::data, bad_source("'" + path + "'", "cannot be read: " + failure.message()).what(),
                    "restore the file, or set HDF5_EXTFILE_PREFIX to its directory");
      const hsize_t needed = static_cast<hsize_t>(offset) + std::min(left, bytes);
      if (size < needed) throw bad_source("'" + path + "'", fmt::format("has {} of {} bytes", size, needed));
      left -= std::min(left, bytes);
    }
  }

  [[nodiscard]] bool is_selected(const Hdf5Index& low, const Hdf5Index& high) const {
    return selection_ == H5S_ALL || H5Sget_select_type(selection_) == H5S_SEL_ALL ||
           H5Sselect_intersect_block(selection_, low.data(), high.data()) != 0;
  }

  [[nodiscard]] std::optional<Hdf5Gap> search_chunks() const {
    const auto& chunk = array_.storage().chunk.extents();
    const auto& extents = shape_.extents();
    const auto chunks_along = [&](std::size_t axis) {
      return (extents[axis] + chunk[axis] - 1) / chunk[axis];
    };
    std::int64_t per_row = 1, absent = 0, first = 0, last = 0;
    for (std::size_t axis = 1; axis < chunk.size(); ++axis) per_row *= chunks_along(axis);
    Hdf5Index low{}, high{};
    for (std::int64_t number = 0; number < per_row * chunks_along(0); ++number) {
      std::int64_t rest = number;
      for (std::size_t axis = chunk.size(); axis-- > 0; rest /= chunks_along(axis)) {
        low[axis] = static_cast<hsize_t>(rest % chunks_along(axis)) * static_cast<hsize_t>(chunk[axis]);
        high[axis] = low[axis] + static_cast<hsize_t>(chunk[axis]) - 1;
      }
      hsize_t bytes = 0;
      if (!is_selected(low, high)) continue;
      if (H5Dget_chunk_storage_size(array_.state_->id(), low.data(), &bytes) >= 0 && bytes > 0) continue;
      last = number / per_row;
      if (absent++ == 0) first = last;
      if (absent == kMaxAbsentChunks)
        return gap(first * chunk[0], extents[0] - 1, absent == number - first * per_row + 1);
    }
    if (absent == 0) return {};
    return gap(first * chunk[0], std::min(extents[0], (last + 1) * chunk[0]) - 1,
               absent == (last - first + 1) * per_row);
  }

  std::optional<Hdf5Gap> search_mappings() {
    if (depth_ == kMaxVirtualDepth)
      throw bad_source("virtual datasets", "are nested too deeply or in a cycle");
    const std::vector<hsize_t> extents(shape_.extents().begin(), shape_.extents().end());
    const auto unmapped = owned(H5Screate_simple(shape_.rank(), extents.data(), nullptr), H5Sclose);
    Hdf5Index low{}, high{};
    H5Sselect_hyperslab(unmapped.id(), H5S_SELECT_SET, low.data(), nullptr, extents.data(), nullptr);
    std::size_t mappings = 0;
    H5Pget_virtual_count(properties_.id(), &mappings);
    for (std::size_t i = 0; i < mappings; ++i) {
      const Hdf5Handle region = check_mapping(i);
      if (H5Sget_select_type(region.id()) == H5S_SEL_ALL) H5Sselect_none(unmapped.id());
      if (H5Sget_select_npoints(unmapped.id()) > 0 && H5Sget_select_npoints(region.id()) > 0)
        H5Smodify_select(unmapped.id(), H5S_SELECT_NOTB, region.id());
    }
    require_descriptors();
    const std::int64_t elements = H5Sget_select_npoints(unmapped.id());
    if (source_gap_ || elements <= 0) return source_gap_;
    H5Sget_select_bounds(unmapped.id(), low.data(), high.data());
    if (!is_selected(low, high)) return {};
    const auto first = static_cast<std::int64_t>(low[0]), last = static_cast<std::int64_t>(high[0]);
    Hdf5Gap found = gap(first, last, elements == (last - first + 1) * (shape_.count() / shape_[0]));
    found.unmapped = true;
    return found;
  }

  /// HDF5 keeps all sources open, and takes one that it cannot open for missing.
  void require_descriptors() const {
    rlimit allowed{};
    ::getrlimit(RLIMIT_NOFILE, &allowed);
    if (sources_.size() <= allowed.rlim_cur / 4 * 3) return;
    throw Error(Fault::data,
                fmt::format("{} has {} source files, too many for a limit of {} open files", array_.where(),
                            sources_.size(), allowed.rlim_cur),
                "raise the limit with `ulimit -n`, or list the source files in data.files");
  }

  /// Checks the sources of a mapping and returns the region that they fill.
  Hdf5Handle check_mapping(std::size_t index) {
    std::array<char, PATH_MAX> file{}, name{};
    H5Pget_virtual_filename(properties_.id(), index, file.data(), file.size() - 1);
    H5Pget_virtual_dsetname(properties_.id(), index, name.data(), name.size() - 1);
    auto region = owned(H5Pget_virtual_vspace(properties_.id(), index), H5Sclose);
    if (H5Sget_select_type(region.id()) == H5S_SEL_NONE) return region;
    const auto selected = owned(H5Pget_virtual_srcspace(properties_.id(), index), H5Sclose);
    const GrowingSelection to(region.id()), from(selected.id());
    const bool numbered = to.unlimited() && !from.unlimited();  // one source per block
    const hsize_t blocks = numbered ? to.length_in(shape_) / to.block() : 1;
    if (numbered) to.truncate(blocks * to.block());
    for (hsize_t block = 0; block < blocks; ++block) {
      const Hdf5Array source = open_mapped(source_name(file.data(), block), source_name(name.data(), block));
      if (to.unlimited() && from.unlimited()) {
        to.truncate(from.length_in(source.storage().shape));
        from.truncate(from.length_in(source.storage().shape));
      }
      require_extent(source, selected.id(),
                     H5Sget_select_npoints(region.id()) / static_cast<hssize_t>(blocks));
      auto found = GapSearch(source, selected.id(), depth_ + 1).run();
      if (!source_gap_) source_gap_ = std::move(found);
    }
    return region;
  }

  Hdf5Array open_mapped(const std::string& file, const std::string& name) {
    const std::string path = locate_source(file, file_);
    if (path.empty()) throw bad_source("'" + file + "'", "does not exist");
    sources_.insert(path);
    try {
      if (!source_file_ || source_file_->path() != path) source_file_ = Hdf5File::open(path);
      return source_file_->dataset(name);
    } catch (const Error& error) {
      throw Error(Fault::data, fmt::format("cannot read a source of {}: {}", array_.where(), error.what()),
                  error.hint());
    }
  }

  void require_extent(const Hdf5Array& source, hid_t selected, std::int64_t elements) const {
    const Shape& shape = source.storage().shape;
    bool fits = shape.count() >= elements;
    Hdf5Index low{}, high{};
    if (H5Sget_select_type(selected) == H5S_SEL_HYPERSLABS &&
        H5Sget_select_bounds(selected, low.data(), high.data()) >= 0) {
      for (std::size_t axis = 0; axis < shape.extents().size(); ++axis)
        fits = fits && high[axis] < static_cast<hsize_t>(shape.extents()[axis]);
    }
    if (!fits) throw bad_source(source.where(), "is smaller than the mapped region: " + shape.text());
  }

  const Hdf5Array& array_;
  const Shape& shape_;
  hid_t selection_;
  int depth_;
  Hdf5Handle properties_;
  std::filesystem::path file_;
  std::set<std::string> sources_;
  std::optional<Hdf5File> source_file_;  ///< consecutive mappings often share it
  std::optional<Hdf5Gap> source_gap_;
};

std::optional<Hdf5Gap> Hdf5Array::find_gap() const {
  const Hdf5Guard guard;
  if (state_->compound) return Hdf5Array(state_->compound).find_gap();
  return GapSearch(*this, H5S_ALL, 0).run();
}

std::string Hdf5Gap::text() const {
  return fmt::format("{}rows {} to {} ({} rows) of {} were never written{}", solid ? "" : "parts of ",
                     first_row, last_row, last_row - first_row + 1, where,
                     unmapped ? ": the virtual dataset maps no source to them" : "");
}

}  // namespace lockstep::data
