#include "data/hdf5/chunk_boxes.h"

#include <algorithm>
#include <cstring>
#include <mutex>
#include <optional>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_filters.h"
#include "data/io/spool.h"

namespace lockstep::data {
namespace {

using BoxExtents = std::vector<std::int64_t>;

constexpr int kShuffle = 2;  ///< HDF5's registered filter number
/// Fetching smaller chunks one by one costs more than decompressing them.
constexpr std::size_t kSmallestDecodedChunk = 16 << 10;

/// Undoes HDF5's shuffle, which stores byte 0 of all elements, then byte 1, ...
std::vector<std::byte> unshuffle(const std::vector<std::byte>& from, std::size_t element) {
  const std::size_t count = from.size() / element;
  std::vector<std::byte> into(from.size());
  for (std::size_t byte = 0; byte < element; ++byte) {
    const std::byte* column = from.data() + byte * count;
    for (std::size_t i = 0; i < count; ++i) into[i * element + byte] = column[i];
  }
  std::copy(from.begin() + static_cast<std::ptrdiff_t>(count * element), from.end(),
            into.begin() + static_cast<std::ptrdiff_t>(count * element));
  return into;
}

/// The bytes between neighbours along each axis of a dense array.
BoxExtents byte_strides(const BoxExtents& extents, Dtype dtype) {
  BoxExtents strides(extents.size(), static_cast<std::int64_t>(size_of(dtype)));
  for (std::size_t axis = extents.size() - 1; axis > 0; --axis)
    strides[axis - 1] = strides[axis] * extents[axis];
  return strides;
}

std::size_t box_bytes(const BoxExtents& extents, Dtype dtype) {
  return static_cast<std::size_t>(Shape(extents).count()) * size_of(dtype);
}

/// Tiles rows [first, first + count) with boxes of extents `step`, clipped at the edges.
std::vector<Hdf5Box> tile_rows(const Shape& shape, std::int64_t first, std::int64_t count,
                               const BoxExtents& step) {
  std::vector<Hdf5Box> boxes(1);
  for (std::size_t axis = 0; axis < step.size(); ++axis) {
    const std::int64_t end = axis == 0 ? first + count : shape.extents()[axis];
    for (const Hdf5Box& outer : std::exchange(boxes, {})) {
      for (std::int64_t start = axis == 0 ? first : 0; start < end; start += step[axis]) {
        Hdf5Box& box = boxes.emplace_back(outer);
        box.corner.push_back(start);
        box.extents.push_back(std::min(step[axis], end - start));
      }
    }
  }
  return boxes;
}

/// Copies boxes into consecutive rows of a dataset.
class BoxPlacer {
 public:
  explicit BoxPlacer(const Hdf5Storage& storage)
      : dtype_(*storage.dtype), strides_(byte_strides(storage.shape.extents(), dtype_)) {}

  /// `from` has the extents `held`, at least those of the box. `into` is the box's first row.
  void place(const Hdf5Box& box, const BoxExtents& held, const std::byte* from, std::byte* into) const {
    for (std::size_t axis = 1; axis < strides_.size(); ++axis) into += box.corner[axis] * strides_[axis];
    copy(0, box.extents, byte_strides(held, dtype_), from, into);
  }
  [[nodiscard]] std::int64_t row_bytes() const { return strides_.front(); }

 private:
  void copy(std::size_t axis, const BoxExtents& extents, const BoxExtents& from_strides,
            const std::byte* from, std::byte* into) const {
    if (axis + 1 == extents.size()) {
      std::memcpy(into, from, static_cast<std::size_t>(extents[axis] * strides_[axis]));
      return;
    }
    for (std::int64_t i = 0; i < extents[axis]; ++i)
      copy(axis + 1, extents, from_strides, from + i * from_strides[axis], into + i * strides_[axis]);
  }

  Dtype dtype_;
  BoxExtents strides_;
};

/// As many whole chunks of a layer as fit into `bytes`, and at least one.
BoxExtents grown_chunk(const Hdf5Storage& storage, std::size_t bytes) {
  BoxExtents extents = storage.chunk.extents();
  for (std::size_t axis = extents.size() - 1; axis > 0; --axis) {
    const auto times = static_cast<std::int64_t>(bytes / box_bytes(extents, *storage.dtype));
    extents[axis] = std::min(storage.shape.extents()[axis], extents[axis] * std::max<std::int64_t>(1, times));
  }
  return extents;
}

/// The file holds the boxes of one layer, one after the other.
class SpillingReader final : public RowReader {
 public:
  SpillingReader(Hdf5Array array, const std::string& output, std::size_t memory_bytes)
      : array_(std::move(array)),
        placer_(array_.storage()),
        step_(grown_chunk(array_.storage(), memory_bytes / 4)),
        directory_(existing_directory_of(output)) {}

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    const std::scoped_lock hold(lock_);
    for (std::int64_t row = first; row < first + count; ++row, into += placer_.row_bytes()) {
      const std::int64_t skip = row % step_.front();
      if (boxes_.empty() || boxes_.front().corner.front() != row - skip) spill(row - skip);
      std::size_t offset = 0;
      for (Hdf5Box slice : boxes_) {
        const auto rows = static_cast<std::size_t>(std::exchange(slice.extents.front(), 1));
        const std::size_t bytes = box_bytes(slice.extents, *array_.storage().dtype);
        layer_->read(offset + static_cast<std::size_t>(skip) * bytes, std::span(buffer_).first(bytes));
        placer_.place(slice, slice.extents, buffer_.data(), into);
        offset += rows * bytes;
      }
    }
  }

 private:
  void spill(std::int64_t first) const {
    const Hdf5Storage& storage = array_.storage();
    boxes_.clear();
    layer_.emplace(directory_, 0);
    buffer_.resize(box_bytes(step_, *storage.dtype));
    auto boxes = tile_rows(storage.shape, first, std::min(step_.front(), storage.shape[0] - first), step_);
    for (const Hdf5Box& box : boxes) {
      array_.read_box(box, buffer_.data());
      layer_->append(std::span(buffer_).first(box_bytes(box.extents, *storage.dtype)));
    }
    boxes_ = std::move(boxes);
  }

  Hdf5Array array_;
  BoxPlacer placer_;
  BoxExtents step_;
  std::string directory_;
  mutable std::mutex lock_;  ///< guards the following
  mutable std::optional<Spool> layer_;
  mutable std::vector<Hdf5Box> boxes_;
  mutable std::vector<std::byte> buffer_;
};

}  // namespace

bool can_decode_chunks(const Hdf5Storage& storage) {
  return storage.exact && storage.layout == Hdf5Layout::chunked && storage.whole_edge_chunks &&
         std::ranges::all_of(storage.filters, [](const Hdf5Filter& filter) {
           return can_decompress(filter.id) || filter.id == kShuffle;
         });
}

std::vector<std::byte> decode_chunk(const Hdf5Array& array, const std::vector<std::int64_t>& corner) {
  const Hdf5Storage& storage = array.storage();
  const std::size_t bytes = box_bytes(storage.chunk.extents(), *storage.dtype);
  std::uint32_t skipped = 0;
  auto chunk = array.read_raw_chunk(corner, skipped);
  if (chunk.empty()) return chunk;
  for (std::size_t i = storage.filters.size(); i-- > 0;) {
    if ((skipped >> i & 1U) != 0) continue;
    const int filter = storage.filters[i].id;
    chunk = filter == kShuffle ? unshuffle(chunk, size_of(*storage.dtype))
                               : decompress_chunk(filter, chunk, bytes);
  }
  if (chunk.size() == bytes) return chunk;
  throw Error(Fault::data,
              fmt::format("the compressed chunk at row {} of {} is corrupt", corner.front(), array.where()),
              "copy or create the file again");
}

void read_layers(const Hdf5Array& array, std::int64_t first, std::int64_t count, std::byte* into) {
  const Hdf5Storage& storage = array.storage();
  const Dtype dtype = *storage.dtype;
  const BoxExtents& chunk = storage.chunk.extents();
  if (!can_decode_chunks(storage) || box_bytes(chunk, dtype) < kSmallestDecodedChunk ||
      first % chunk.front() != 0) {
    const std::int64_t rows = storage.shape.rank() == 0 ? 1 : std::max<std::int64_t>(1, storage.shape[0]);
    return array.read_rows(first, count, {into, storage.shape.count() / rows * count, dtype, Device{}});
  }
  const BoxPlacer placer(storage);
  for (const Hdf5Box& box : tile_rows(storage.shape, first, count, chunk)) {
    std::vector<std::byte> decoded = decode_chunk(array, box.corner);
    const bool written = !decoded.empty();
    if (!written) {  // the library knows the fill value
      decoded.resize(box_bytes(box.extents, dtype));
      array.read_box(box, decoded.data());
    }
    placer.place(box, written ? chunk : box.extents, decoded.data(),
                 into + (box.corner.front() - first) * placer.row_bytes());
  }
}

std::unique_ptr<RowReader> make_spilling_reader(Hdf5Array array, const std::string& output,
                                                std::size_t memory_bytes) {
  return std::make_unique<SpillingReader>(std::move(array), output, memory_bytes);
}

}  // namespace lockstep::data
