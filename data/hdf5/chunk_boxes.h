// Reads datasets whose chunks divide a row, such as [46, 1, 48, 72] of [1460, 16, 768, 1152]. A layer is the
// set of chunks that hold the same rows: 2.6 GB in this example.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/rows.h"

namespace lockstep::data {

/// Whether decode_chunk() supports the dataset's type and filters.
[[nodiscard]] bool can_decode_chunks(const Hdf5Storage& storage);

/// The chunk that starts at `corner`, decompressed in the calling thread; empty if it was never written.
/// Throws Fault::data if it is corrupt.
[[nodiscard]] std::vector<std::byte> decode_chunk(const Hdf5Array& array,
                                                  const std::vector<std::int64_t>& corner);

/// Like Hdf5Array::read_rows() in the stored dtype, but decompresses whole layers without the library's lock.
void read_layers(const Hdf5Array& array, std::int64_t first, std::int64_t count, std::byte* into);

/// A reader that decompresses the current layer into an unlinked file in the directory of `output`, so that
/// reading the rows in order decompresses each chunk once, in bounded memory. Reading throws Fault::data if
/// the disk is full.
[[nodiscard]] std::unique_ptr<RowReader> make_spilling_reader(Hdf5Array array, const std::string& output,
                                                              std::size_t memory_bytes);

}  // namespace lockstep::data
