#include "data/hdf5/hdf5_filters.h"

#include <algorithm>
#include <cstring>
#include <new>
#include <string>
#include <utility>

#include <zlib.h>
#include <zstd.h>
#ifdef LOCKSTEP_HDF5_LZF
extern "C" {
#include <lzf.h>
}
#endif

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {
namespace {

constexpr int kLzfFilter = 32000, kZstdFilter = 32015;
constexpr std::size_t kMaxChunkBytes = 0xffffffff;  ///< the limit of the HDF5 1.x file format

struct ChunkCodec {
  int filter;
  std::size_t max_ratio;  ///< the format cannot expand its input by more
  /// Returns the decoded size; 0 if the input is damaged or the output does not fit.
  std::size_t (*decode)(std::span<const std::byte> stored, std::span<std::byte> into);
};

constexpr ChunkCodec kChunkCodecs[] = {
    {H5Z_FILTER_DEFLATE, 1100,
     [](std::span<const std::byte> stored, std::span<std::byte> into) -> std::size_t {
       uLongf size = into.size();
       const int status = ::uncompress(reinterpret_cast<Bytef*>(into.data()), &size,
                                       reinterpret_cast<const Bytef*>(stored.data()), stored.size());
       return status == Z_OK ? size : 0;
     }},
#ifdef LOCKSTEP_HDF5_LZF
    {kLzfFilter, 100,
     [](std::span<const std::byte> stored, std::span<std::byte> into) -> std::size_t {
       return ::lzf_decompress(stored.data(), static_cast<unsigned>(stored.size()), into.data(),
                               static_cast<unsigned>(into.size()));
     }},
#endif
    {kZstdFilter, 33000,
     [](std::span<const std::byte> stored, std::span<std::byte> into) -> std::size_t {
       const std::size_t size = ::ZSTD_decompress(into.data(), into.size(), stored.data(), stored.size());
       return ::ZSTD_isError(size) != 0 ? 0 : size;
     }},
};

const ChunkCodec* chunk_codec(int filter) {
  const auto* found = std::ranges::find(kChunkCodecs, filter, &ChunkCodec::filter);
  return found == std::end(kChunkCodecs) ? nullptr : found;
}

/// HDF5 does not pass the decoded size to filters: h5py stores it as a parameter of lzf, zstd in its frame.
std::size_t decoded_size_bound(int filter, std::span<const unsigned> parameters,
                               std::span<const std::byte> stored) {
  constexpr std::size_t kHeaders = 64;  // earlier filters may add a checksum or a header
  if (filter == kLzfFilter && parameters.size() > 2 && parameters[2] > 0)
    return 2 * std::size_t{parameters[2]} + kHeaders;  // strings take 16 bytes where h5py counts 8
  if (filter == kZstdFilter) {
    const auto size = ::ZSTD_getFrameContentSize(stored.data(), stored.size());
    return size <= kMaxChunkBytes ? size : 0;
  }
  return kMaxChunkBytes;
}

/// An H5Z_func_t: replaces `*buffer` by the decoded chunk and returns its size, or 0 on failure.
template <int kFilter>
std::size_t decode_for_hdf5(unsigned flags, std::size_t count, const unsigned* parameters, std::size_t bytes,
                            std::size_t* capacity, void** buffer) {
  if ((flags & H5Z_FLAG_REVERSE) == 0) return 0;  // HDF5 then stores the chunk uncompressed
  const std::span stored(static_cast<const std::byte*>(*buffer), bytes);
  try {
    const auto chunk =
        decompress_chunk(kFilter, stored, decoded_size_bound(kFilter, {parameters, count}, stored));
    void* const copy = chunk.empty() ? nullptr : H5allocate_memory(chunk.size(), false);
    if (copy == nullptr) return 0;
    std::memcpy(copy, chunk.data(), chunk.size());
    H5free_memory(std::exchange(*buffer, copy));
    *capacity = chunk.size();
    return chunk.size();
  } catch (const std::bad_alloc&) {  // must not unwind through C
    return 0;
  }
}

template <int kFilter>
void register_decoder(const char* name) {
  const H5Z_class2_t filter{H5Z_CLASS_T_VERS,        kFilter, 1, 1, name, nullptr, nullptr,
                            decode_for_hdf5<kFilter>};
  if (can_decompress(kFilter)) H5Zregister(&filter);
}

/// Files need not store the name of a filter.
struct KnownFilter {
  int id;
  const char* name;
  const char* remedy;
};
constexpr KnownFilter kKnownFilters[] = {
    {307, "bzip2", "install hdf5-filter-plugin, or "},
    {kLzfFilter, "lzf", "rebuild with liblzf-dev installed, or "},
    {32001, "blosc", "install hdf5-filter-plugin-blosc-serial, or "},
    {32004, "lz4", "install hdf5-filter-plugin, or "},
    {32008, "bitshuffle", ""},
    {32013, "zfp", "install hdf5-filter-plugin-zfp-serial, or "},
    {32026, "blosc2", ""},
};

}  // namespace

bool can_decompress(int filter) { return chunk_codec(filter) != nullptr; }

std::vector<std::byte> decompress_chunk(int filter, std::span<const std::byte> stored,
                                        std::size_t max_bytes) {
  const ChunkCodec& codec = *chunk_codec(filter);
  std::vector<std::byte> chunk(std::min({max_bytes, kMaxChunkBytes, codec.max_ratio * stored.size()}));
  if (!chunk.empty()) chunk.resize(codec.decode(stored, chunk));
  return chunk;
}

void register_filters() {
  const Hdf5Guard guard;
  static bool registered = false;
  if (std::exchange(registered, true)) return;
  register_decoder<kLzfFilter>("lzf");
  register_decoder<kZstdFilter>("zstd");
}

void require_filters(const Hdf5Array& array) {
  const Hdf5Guard guard;
  for (const Hdf5Filter& filter : array.storage().filters) {
    if (H5Zfilter_avail(filter.id) > 0) continue;
    const auto* known = std::ranges::find(kKnownFilters, filter.id, &KnownFilter::id);
    const bool listed = known != std::end(kKnownFilters);
    throw Error(
        Fault::data,
        fmt::format("{} needs the HDF5 filter '{}' (id {}), which is not installed", array.where(),
                    listed ? std::string(known->name) : excerpt(filter.name), filter.id),
        fmt::format("{}set HDF5_PLUGIN_PATH to the directory of its plugin, or rewrite the file with gzip",
                    listed ? known->remedy : ""));
  }
}

}  // namespace lockstep::data
