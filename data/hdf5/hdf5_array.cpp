// Hdf5Array: describing, reading and writing one dataset of an HDF5 file.
#include <algorithm>
#include <limits>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/hdf5_filters.h"
#include "data/hdf5/hdf5_types.h"
#include "data/hdf5/hdf5_versions.h"

namespace lockstep::data {
namespace {

std::vector<hsize_t> extents_of(hid_t space) {
  const int rank = std::max(0, H5Sget_simple_extent_ndims(space));
  std::vector<hsize_t> extents(static_cast<std::size_t>(rank));
  H5Sget_simple_extent_dims(space, extents.data(), nullptr);
  return extents;
}

Shape shape_of(const std::vector<hsize_t>& extents) {
  return Shape(std::vector<std::int64_t>(extents.begin(), extents.end()));
}

std::vector<Hdf5Filter> filters_of(hid_t properties) {
  std::vector<Hdf5Filter> filters;
  const int count = H5Pget_nfilters(properties);
  for (int i = 0; i < count; ++i) {
    unsigned flags = 0;
    unsigned config = 0;
    std::size_t values = 8;
    unsigned value[8] = {};
    char name[64] = {};
    const int id = H5Pget_filter2(properties, static_cast<unsigned>(i), &flags, &values, value, sizeof name,
                                  name, &config);
    std::string text = name[0] != 0 ? name : fmt::format("filter {}", id);
    if (id == H5Z_FILTER_DEFLATE) text = fmt::format("deflate {}", value[0]);
    filters.push_back({id, text});
  }
  return filters;
}

void describe_chunks(hid_t properties, Hdf5Storage& storage) {
  std::vector<hsize_t> chunk(static_cast<std::size_t>(storage.shape.rank()));
  H5Pget_chunk(properties, storage.shape.rank(), chunk.data());
  storage.chunk = shape_of(chunk);
  unsigned options = 0;
  H5Pget_chunk_opts(properties, &options);
  storage.whole_edge_chunks = (options & H5D_CHUNK_DONT_FILTER_PARTIAL_CHUNKS) == 0;
}

Hdf5Layout layout_of(hid_t properties) {
  switch (H5Pget_layout(properties)) {
    case H5D_CONTIGUOUS:
      return H5Pget_external_count(properties) > 0 ? Hdf5Layout::other : Hdf5Layout::contiguous;
    case H5D_CHUNKED:
      return Hdf5Layout::chunked;
    case H5D_COMPACT:
      return Hdf5Layout::compact;
    default:
      return Hdf5Layout::other;
  }
}

/// An external link leads to another file, whose offsets mean nothing in this one.
bool lies_in(hid_t dataset, const std::string& path) {
  std::string name(path.size() + 2, '\0');
  const auto length = H5Fget_name(dataset, name.data(), name.size());
  return length == static_cast<ssize_t>(path.size()) && name.compare(0, path.size(), path) == 0;
}

/// A dataset that is never written reads as its fill value: what is larger than this is taken for damage when
/// less than a hundredth of it was written.
constexpr std::int64_t kMostUnwritten = 1 << 28;

/// Of the elements themselves, not compressed.
double written_bytes(hid_t dataset, const Hdf5Storage& storage) {
  if (storage.layout == Hdf5Layout::chunked) {
    hsize_t chunks = 0;
    const auto space = owned(H5Dget_space(dataset), H5Sclose);  // HDF5 1.10 refuses H5S_ALL here
    H5Dget_num_chunks(dataset, space.id(), &chunks);
    const auto element = static_cast<double>(storage.dtype ? size_of(*storage.dtype) : 1);
    return static_cast<double>(chunks) * static_cast<double>(storage.chunk.count()) * element;
  }
  const auto file = owned(H5Iget_file_id(dataset), H5Fclose);
  hsize_t file_bytes = 0;
  H5Fget_filesize(file.id(), &file_bytes);
  return static_cast<double>(std::min(static_cast<hsize_t>(storage.stored_bytes), file_bytes));
}

/// `file` is the dataspace of the dataset.
Hdf5Selection select_box(Hdf5Handle file, const Hdf5Box& box) {
  const std::vector<hsize_t> corner(box.corner.begin(), box.corner.end());
  const std::vector<hsize_t> extents(box.extents.begin(), box.extents.end());
  H5Sselect_hyperslab(file.id(), H5S_SELECT_SET, corner.data(), nullptr, extents.data(), nullptr);
  return {std::move(file),
          owned(H5Screate_simple(static_cast<int>(extents.size()), extents.data(), nullptr), H5Sclose)};
}

/// `first` and `count` are the rows of the selection, for the error.
void read_selection(const Hdf5Array& array, const Hdf5Array::State& state, const Hdf5Selection& selection,
                    std::int64_t first, std::int64_t count, Dtype dtype, void* into) {
  const Hdf5Handle type = state.memory_type(hdf5_type(dtype));
  if (H5Dread(state.id(), type.id(), selection.memory.id(), selection.file.id(), H5P_DEFAULT, into) >= 0)
    return;
  const std::string reason = hdf5_reason();
  require_filters(array);
  throw Error(Fault::data,
              fmt::format("cannot read rows [{}, {}) of {}: {}", first, first + count, array.where(), reason),
              "the file is truncated or corrupt: copy or create it again");
}

void check_rows(const Hdf5Array& dataset, std::int64_t first, std::int64_t count, const FlatSpan& into) {
  const auto& shape = dataset.storage().shape;
  const std::int64_t rows = shape.rank() == 0 ? 1 : shape[0];
  if (first < 0 || count < 0 || first + count > rows) {
    throw Error(Fault::data, fmt::format("rows [{}, {}) requested from {}, which has {}", first,
                                         first + count, dataset.where(), rows));
  }
  const std::int64_t elements = rows == 0 ? 0 : shape.count() / rows * count;
  if (elements != into.count) {
    throw Error(Fault::internal, fmt::format("{}: {} elements read into a buffer for {}", dataset.where(),
                                             elements, into.count));
  }
}

}  // namespace

Hdf5Selection select_rows(hid_t dataset, std::int64_t first, std::int64_t count) {
  auto space = owned(H5Dget_space(dataset), H5Sclose);
  Hdf5Box box{{}, shape_of(extents_of(space.id())).extents()};
  if (box.extents.empty()) return {std::move(space), owned(H5Dget_space(dataset), H5Sclose)};
  box.corner.resize(box.extents.size());
  box.corner[0] = first;
  box.extents[0] = count;
  return select_box(std::move(space), box);
}

std::string impossible_extent(hid_t dataset, const Hdf5Storage& storage) {
  std::int64_t stated = storage.dtype ? static_cast<std::int64_t>(size_of(*storage.dtype)) : 1;
  for (const std::int64_t extent : storage.shape.extents()) {
    if (extent < 0 || __builtin_mul_overflow(stated, std::max<std::int64_t>(1, extent), &stated) ||
        stated > std::numeric_limits<std::int64_t>::max() / 8)  // readers widen elements
      return "which is invalid or too large";
  }
  if (stated <= kMostUnwritten || storage.shape.count() == 0 || storage.layout == Hdf5Layout::other)
    return {};
  const double written = written_bytes(dataset, storage);
  if (100 * written >= static_cast<double>(stated)) return {};
  return fmt::format("{} bytes, of which {:.0f} were ever written", stated, written);
}

Hdf5Storage describe_storage(hid_t dataset, const std::string& path) {
  Hdf5Storage storage;
  const auto type = owned(H5Dget_type(dataset), H5Tclose);
  const auto space = owned(H5Dget_space(dataset), H5Sclose);
  const auto properties = owned(H5Dget_create_plist(dataset), H5Pclose);
  storage.shape = shape_of(extents_of(space.id()));
  storage.type = type_text(type.id());
  storage.dtype = dtype_of_type(type.id());
  if (H5Sget_simple_extent_type(space.id()) == H5S_NULL) storage.dtype.reset();
  storage.exact = storage.dtype && H5Tequal(type.id(), hdf5_type(*storage.dtype)) > 0;
  storage.layout = layout_of(properties.id());
  if (storage.layout == Hdf5Layout::chunked) describe_chunks(properties.id(), storage);
  storage.filters = filters_of(properties.id());
  H5D_fill_time_t fill = H5D_FILL_TIME_ERROR;
  storage.no_fill = H5Pget_fill_time(properties.id(), &fill) >= 0 && fill == H5D_FILL_TIME_NEVER;
  H5D_alloc_time_t allocation = H5D_ALLOC_TIME_ERROR;
  H5Pget_alloc_time(properties.id(), &allocation);
  storage.preallocated = allocation != H5D_ALLOC_TIME_INCR;
  const haddr_t offset = H5Dget_offset(dataset);
  if (storage.layout == Hdf5Layout::contiguous && offset != HADDR_UNDEF && lies_in(dataset, path)) {
    storage.offset = static_cast<std::int64_t>(offset);
  }
  storage.stored_bytes = static_cast<std::int64_t>(H5Dget_storage_size(dataset));
  return storage;
}

Hdf5Array::Hdf5Array(std::shared_ptr<const State> state) : state_(std::move(state)) {}

const Hdf5Storage& Hdf5Array::storage() const noexcept { return state_->storage; }

std::string Hdf5Array::where() const { return fmt::format("'{}:{}'", state_->file->path, state_->name); }

void Hdf5Array::read_rows(std::int64_t first, std::int64_t count, FlatSpan into) const {
  if (!storage().dtype) {
    throw Error(Fault::data,
                fmt::format("{} has elements of type {}, which is not numeric", where(), storage().type),
                "choose another HDF5 dataset");
  }
  check_rows(*this, first, count, into);
  if (into.count == 0) return;
  const Hdf5Guard guard;
  read_selection(*this, *state_, select_rows(state_->id(), first, count), first, count, into.dtype,
                 into.data);
}

void Hdf5Array::read(FlatSpan into) const {
  read_rows(0, storage().shape.rank() == 0 ? 1 : storage().shape[0], into);
}

void Hdf5Array::read_box(const Hdf5Box& box, std::byte* into) const {
  if (state_->compound && state_->compound->storage.shape != storage().shape)
    throw Error(Fault::data, where() + " is an array inside a compound type, which can only be read by rows",
                "store it as an HDF5 dataset of its own");
  const Hdf5Guard guard;
  read_selection(*this, *state_, select_box(owned(H5Dget_space(state_->id()), H5Sclose), box),
                 box.corner.front(), box.extents.front(), *storage().dtype, into);
}

std::vector<std::byte> Hdf5Array::read_raw_chunk(const std::vector<std::int64_t>& start,
                                                 std::uint32_t& skipped_filters) const {
  const Hdf5Guard guard;
  const hid_t id = state_->id();
  const std::vector<hsize_t> corner(start.begin(), start.end());
  hsize_t bytes = 0;
  if (H5Dget_chunk_storage_size(id, corner.data(), &bytes) < 0 || bytes == 0) return {};
  std::vector<std::byte> chunk(bytes);
  if (read_chunk(H5Dread_chunk, id, corner.data(), &skipped_filters, chunk) < 0) {
    throw Error(
        Fault::data,
        fmt::format("cannot read the chunk at row {} of {}: {}", start.front(), where(), hdf5_reason()),
        "the file is truncated or corrupt: copy or create it again");
  }
  return chunk;
}

void Hdf5Array::write_rows(std::int64_t first, std::int64_t count, FlatSpan from) {
  const Hdf5Guard guard;
  const hid_t id = state_->id();
  auto extents = extents_of(owned(H5Dget_space(id), H5Sclose).id());
  if (!extents.empty() && static_cast<hsize_t>(first + count) > extents[0]) {
    extents[0] = static_cast<hsize_t>(first + count);
    H5Dset_extent(id, extents.data());
  }
  if (from.count == 0) return;
  const Hdf5Selection rows = select_rows(id, first, count);
  if (H5Dwrite(id, hdf5_type(from.dtype), rows.memory.id(), rows.file.id(), H5P_DEFAULT, from.data) < 0) {
    throw Error(Fault::data, fmt::format("cannot write to {}: {}", where(), hdf5_reason()),
                "check the free space on the disk");
  }
}

}  // namespace lockstep::data
