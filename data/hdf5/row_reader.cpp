#include "data/hdf5/row_reader.h"

#include <algorithm>
#include <cstring>
#include <filesystem>
#include <ranges>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/chunk_boxes.h"
#include "data/io/offset_file.h"

namespace lockstep::data {
namespace {

/// Rows per block of a dataset that is not chunked but needs conversion.
constexpr std::int64_t kConvertBlockBytes = 1 << 18;

/// No sample is larger (a field of 2048^3 floats is half of it); a damaged shape easily is.
constexpr std::size_t kLargestRow = std::size_t{1} << 36;

std::size_t row_bytes(const Hdf5Storage& storage) {
  const std::int64_t rows = std::max<std::int64_t>(1, storage.shape[0]);
  return static_cast<std::size_t>(storage.shape.count() / rows) * size_of(*storage.dtype);
}

/// Contiguous data in the file's own element type.
class ContiguousReader final : public RowReader {
 public:
  ContiguousReader(const std::string& path, Hdf5Array array, std::size_t bytes_per_row)
      : array_(std::move(array)), row_bytes_(bytes_per_row), file_(path) {
    const auto& storage = array_.storage();
    const auto bytes = static_cast<std::uintmax_t>(storage.shape.count()) * size_of(*storage.dtype);
    if (static_cast<std::uintmax_t>(storage.offset) + bytes > std::filesystem::file_size(path)) {
      throw failure("the file is truncated");
    }
  }

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    const std::int64_t at = array_.storage().offset + first * static_cast<std::int64_t>(row_bytes_);
    const std::string trouble = file_.read(at, {into, static_cast<std::size_t>(count) * row_bytes_});
    if (!trouble.empty()) throw failure(trouble);
  }

 private:
  [[nodiscard]] Error failure(const std::string& reason) const {
    return {Fault::data, fmt::format("cannot read {}: {}", array_.where(), reason),
            "copy or create the file again"};
  }
  Hdf5Array array_;
  std::size_t row_bytes_;
  OffsetFile file_;
};

/// Whether chunks hold whole rows, and decode_chunk() supports them. Each chunk is then a block.
bool chunks_decodable(const Hdf5Storage& storage) {
  const auto& shape = storage.shape.extents();
  const auto& chunk = storage.chunk.extents();
  return can_decode_chunks(storage) && std::equal(shape.begin() + 1, shape.end(), chunk.begin() + 1);
}

/// Blocks of rows, decoded whole and kept in the cache.
class BlockReader final : public RowReader {
 public:
  BlockReader(Hdf5Array array, std::int64_t block_rows, BlockCache& cache)
      : array_(std::move(array)),
        row_bytes_(row_bytes(array_.storage())),
        block_rows_(block_rows),
        cache_(cache.sequential() ? current_ : cache) {}

  void read(std::int64_t first, std::int64_t count, std::byte* into) const override {
    if (row_bytes_ == 0) return;
    while (count > 0) {
      const std::int64_t number = first / block_rows_;
      const std::int64_t skip = first % block_rows_;
      const std::int64_t take = std::min(count, block_rows_ - skip);
      const auto block = cache_.get({this, number}, [&] { return load(number); });
      std::memcpy(into, block->data() + static_cast<std::size_t>(skip) * row_bytes_,
                  static_cast<std::size_t>(take) * row_bytes_);
      into += static_cast<std::size_t>(take) * row_bytes_;
      first += take;
      count -= take;
    }
  }

  [[nodiscard]] std::size_t block_bytes() const override {
    return static_cast<std::size_t>(block_rows_) * row_bytes_;
  }

 private:
  [[nodiscard]] std::vector<std::byte> load(std::int64_t number) const {
    const std::int64_t first = number * block_rows_;
    if (chunks_decodable(array_.storage())) {
      std::vector<std::int64_t> corner(array_.storage().shape.extents().size(), 0);
      corner.front() = first;
      // For a chunk that was never written, the library knows the fill value.
      if (auto chunk = decode_chunk(array_, corner); !chunk.empty()) return chunk;
    }
    const std::int64_t rows = std::min(block_rows_, array_.storage().shape[0] - first);
    std::vector<std::byte> block(static_cast<std::size_t>(rows) * row_bytes_);
    read_layers(array_, first, rows, block.data());
    return block;
  }

  Hdf5Array array_;
  std::size_t row_bytes_;
  std::int64_t block_rows_;
  BlockCache current_{0};  ///< one block, which other readers cannot evict
  BlockCache& cache_;
};

/// A part of a deep chunk's rows that memory can hold. Blocks that lie across two chunks would unpack both.
std::int64_t rows_of_chunk(std::int64_t chunk_rows, std::int64_t most) {
  if (chunk_rows <= most) return std::max<std::int64_t>(1, chunk_rows);
  for (std::int64_t rows = most; rows > most / 2; --rows)
    if (chunk_rows % rows == 0) return rows;
  return most;
}

std::int64_t rows_per_block(const Hdf5Storage& storage) {
  const auto bytes = static_cast<std::int64_t>(std::max<std::size_t>(1, row_bytes(storage)));
  if (chunks_decodable(storage)) return std::max<std::int64_t>(1, storage.chunk[0]);
  if (storage.layout == Hdf5Layout::chunked)
    return rows_of_chunk(storage.chunk[0],
                         std::max<std::int64_t>(1, static_cast<std::int64_t>(kLargestBlockBytes) / bytes));
  return std::max<std::int64_t>(1, kConvertBlockBytes / bytes);
}

}  // namespace

BlockCache::Block BlockCache::find(const Key& key) {
  const std::scoped_lock hold(lock_);
  const auto found = where_.find(key);
  if (found == where_.end()) return nullptr;
  entries_.splice(entries_.begin(), entries_, found->second);
  return found->second->block;
}

BlockCache::Block BlockCache::get(const Key& key, const std::function<std::vector<std::byte>()>& load) {
  if (auto block = find(key)) return block;
  const auto made = std::make_shared<const std::vector<std::byte>>(load());
  const std::scoped_lock hold(lock_);
  if (const auto found = where_.find(key); found != where_.end()) return found->second->block;
  entries_.push_front({key, made});
  where_[key] = entries_.begin();
  bytes_ += made->size() + kEntryBytes;
  while (bytes_ > budget_bytes_ && entries_.size() > 1) {
    bytes_ -= entries_.back().block->size() + kEntryBytes;
    where_.erase(entries_.back().key);
    entries_.pop_back();
  }
  return made;
}

std::size_t BlockCache::bytes() const {
  const std::scoped_lock hold(lock_);
  return bytes_;
}

std::unique_ptr<RowReader> make_row_reader(const Hdf5File& file, const std::string& dataset,
                                           BlockCache& cache) {
  auto array = file.dataset(dataset);
  const auto& storage = array.storage();
  if (!storage.dtype || storage.shape.rank() == 0) {
    throw Error(Fault::data,
                fmt::format("{} cannot be read as samples: type {}, shape {}", array.where(), storage.type,
                            storage.shape.text()),
                "store samples as a numeric array with one sample per index of the first axis");
  }
  if (row_bytes(storage) > kLargestRow) {
    throw Error(Fault::data,
                fmt::format("{} has samples that are too large: {} bytes each, shape {}", array.where(),
                            row_bytes(storage), storage.shape.text()),
                "the file is corrupt: copy or create it again");
  }
  if (storage.exact && storage.offset >= 0) {
    const std::size_t bytes = row_bytes(storage);
    return std::make_unique<ContiguousReader>(file.path(), std::move(array), bytes);
  }
  const std::int64_t rows = rows_per_block(storage);
  if (chunks_decodable(storage)) return std::make_unique<BlockReader>(std::move(array), rows, cache);
  const auto& sequential = cache.sequential();
  const std::int64_t depth = storage.layout == Hdf5Layout::chunked ? storage.chunk[0] : 1;
  const auto layer_rows = static_cast<std::size_t>(std::min(depth, storage.shape[0]));
  if (sequential && layer_rows > 1 && layer_rows * row_bytes(storage) > sequential->memory_bytes)
    return make_spilling_reader(std::move(array), sequential->output, sequential->memory_bytes);
  return std::make_unique<BlockReader>(std::move(array), sequential && depth > 1 ? depth : rows, cache);
}

std::unique_ptr<RowReader> make_whole_reader(const Hdf5File& file, const std::string& dataset) {
  auto array = file.dataset(dataset);
  const auto& storage = array.storage();
  const std::size_t bytes =
      storage.dtype ? static_cast<std::size_t>(storage.shape.count()) * size_of(*storage.dtype) : 0;
  if (!storage.dtype || bytes > kLargestRow) {
    throw Error(Fault::data,
                fmt::format("{} cannot be read as one sample: type {}, shape {}", array.where(), storage.type,
                            storage.shape.text()),
                "store inputs as numeric arrays, and labels as class indices");
  }
  if (storage.exact && storage.offset >= 0)
    return std::make_unique<ContiguousReader>(file.path(), std::move(array), bytes);
  const std::int64_t rows = storage.shape.rank() == 0 ? 1 : storage.shape[0];
  return rows_from([array, rows](std::int64_t, std::int64_t count, std::byte* into) {
    if (count > 0) read_layers(array, 0, rows, into);
  });
}

}  // namespace lockstep::data
