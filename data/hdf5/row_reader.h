// Reads rows of one HDF5 dataset fast, from many threads at once, going around the HDF5 library and its lock:
// contiguous data by pread at their offset, compressed chunks as stored bytes that the calling thread
// decodes. What that cannot serve (other byte orders, other filters) is converted by the library.
// Decoded blocks (runs of rows, one chunk high) are kept in a cache, because a shuffled order comes back to
// them.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/rows.h"

namespace lockstep::data {

/// Chunks that are deep but hold parts of rows would make blocks of gigabytes.
inline constexpr std::size_t kLargestBlockBytes = std::size_t{1} << 28;

/// For importers, which read rows in order: each reader keeps its current block, so that every chunk is
/// decompressed once.
struct SequentialReading {
  std::string output;                             ///< temporary files go to the directory of this file
  std::size_t memory_bytes = kLargestBlockBytes;  ///< a larger block is kept in a temporary file
};

/// Least recently used blocks of bytes within a budget. Thread-safe.
class BlockCache {
 public:
  using Block = std::shared_ptr<const std::vector<std::byte>>;
  using Key = std::pair<const void*, std::int64_t>;  ///< reader, block number
  /// What keeping a block takes beside its bytes; counted, since some files store labels one a chunk.
  static constexpr std::size_t kEntryBytes = 256;

  explicit BlockCache(std::size_t budget_bytes) : budget_bytes_(budget_bytes) {}
  explicit BlockCache(SequentialReading how) : sequential_(std::move(how)), budget_bytes_(0) {}
  [[nodiscard]] const std::optional<SequentialReading>& sequential() const noexcept { return sequential_; }
  /// The block, made by `load` when absent. Two threads may load the same block; one result is kept.
  [[nodiscard]] Block get(const Key& key, const std::function<std::vector<std::byte>()>& load);
  [[nodiscard]] std::size_t bytes() const;

 private:
  struct Entry {
    Key key;
    Block block;
  };
  Block find(const Key& key);
  std::optional<SequentialReading> sequential_;
  mutable std::mutex lock_;
  std::list<Entry> entries_;  ///< most recent first
  std::map<Key, std::list<Entry>::iterator> where_;
  std::size_t budget_bytes_;
  std::size_t bytes_ = 0;
};

/// The fastest reader that the dataset's layout allows. `cache` must outlive it. Throws Fault::data when the
/// elements are not numbers.
[[nodiscard]] std::unique_ptr<RowReader> make_row_reader(const Hdf5File& file, const std::string& dataset,
                                                         BlockCache& cache);

/// A reader whose only row is the whole dataset, which may be a scalar. Throws like make_row_reader().
[[nodiscard]] std::unique_ptr<RowReader> make_whole_reader(const Hdf5File& file, const std::string& dataset);

}  // namespace lockstep::data
