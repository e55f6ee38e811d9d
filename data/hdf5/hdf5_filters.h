// Compression filters of HDF5 chunks. deflate, lzf and zstd are decoded by linked system libraries, in the
// calling thread; HDF5 loads all others as plugins. lzf and zstd do not rely on plugins because Debian 12
// has none for zstd, and its lzf plugin is not linked against liblzf.
#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

/// Whether decompress_chunk() supports the filter with this registered HDF5 identifier.
[[nodiscard]] bool can_decompress(int filter);

/// The decoded chunk; empty if it is corrupt or larger than `max_bytes`. Thread-safe.
[[nodiscard]] std::vector<std::byte> decompress_chunk(int filter, std::span<const std::byte> stored,
                                                      std::size_t max_bytes);

/// Makes the linked decoders available to the HDF5 library. Later calls do nothing.
void register_filters();

/// Throws Fault::data, naming the filter and how to install it, if the dataset needs one that is missing.
void require_filters(const Hdf5Array& array);

}  // namespace lockstep::data
