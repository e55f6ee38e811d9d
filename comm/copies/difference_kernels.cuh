// The code of difference_format.h on a GPU, with the jobs of piece_job.h. NVRTC compiles it at run time.
//
// A thread block is one warp, and takes one tile. Thread t has the lanes t and t + 32, and a ballot tells it
// where their words are in the stream. The old version of the tile is read once into shared memory, because
// it may be in the host's.
#pragma once

#include "comm/copies/piece_job.h"

namespace lockstep::comm::copies::gpu {

inline constexpr int kWarp = 32, kHalves = kLanes / kWarp;
inline constexpr unsigned kAllThreads = 0xFFFFFFFF;
static_assert(kPivots == kWarp);

struct SharedTile {
  std::uint64_t chunks[kTileBytes / 8];
  std::uint8_t has_changed[kMostRows], rows[kMostRows];
};

/// Where the words of this thread's lanes go, among those of all lanes that have one.
struct Places {
  int of[kHalves], count;
};

__device__ __forceinline__ int own_thread() { return static_cast<int>(threadIdx.x); }
__device__ __forceinline__ std::int64_t own_tile() { return blockIdx.x; }

template <class T>
__device__ __forceinline__ T warp_sum(T value) {
  for (int distance = kWarp / 2; distance > 0; distance /= 2)
    value += __shfl_xor_sync(kAllThreads, value, distance);
  return value;
}

__device__ __forceinline__ int warp_min(int value) {
  for (int distance = kWarp / 2; distance > 0; distance /= 2) {
    const int other = __shfl_xor_sync(kAllThreads, value, distance);
    value = other < value ? other : value;
  }
  return value;
}

__device__ __forceinline__ Places places_of(const bool (&has_word)[kHalves]) {
  const unsigned lower = __ballot_sync(kAllThreads, has_word[0]);
  const unsigned upper = __ballot_sync(kAllThreads, has_word[1]), earlier = (1U << own_thread()) - 1;
  return {{__popc(lower & earlier), __popc(lower) + __popc(upper & earlier)}, __popc(lower) + __popc(upper)};
}

__device__ __forceinline__ std::uint64_t* own_chunks(const std::uint8_t* array) {
  return reinterpret_cast<std::uint64_t*>(const_cast<std::uint8_t*>(array) + own_tile() * kTileBytes);
}

/// Calls visit(i) for this thread's chunks of so many bytes. Unrolling keeps several loads in flight.
template <class Visit>
__device__ __forceinline__ void each_chunk(int bytes, Visit visit) {
#pragma unroll 8
  for (int i = own_thread(); i < bytes / 8; i += kWarp) visit(i);
}

__device__ __forceinline__ void store_checksum(const std::uint64_t* chunks, int bytes, Job& job) {
  const auto first = static_cast<std::uint64_t>(own_tile() * kTileBytes / 8);
  std::uint64_t sum = 0;
  each_chunk(bytes, [&](int i) { sum += checksum_term(chunks[i], first + static_cast<unsigned>(i)); });
  sum = warp_sum(sum);
  if (own_thread() == 0) job.sums[own_tile()] = sum;
}

/// A code whose first bytes are in the message, and the others in the spill.
struct SplitCode {
  std::uint8_t *message, *spill;
  std::int64_t capacity;

  template <class T>
  __device__ __forceinline__ T& at(std::int64_t offset, std::int64_t index) const {
    offset += index * static_cast<std::int64_t>(sizeof(T));
    return *reinterpret_cast<T*>(offset < capacity ? message + offset : spill + (offset - capacity));
  }
};

/// Returns the sum of the first `tiles` entries of a directory.
__device__ __forceinline__ std::int64_t bytes_before(const SplitCode& code, std::int64_t tiles) {
  std::int64_t sum = 0;
  for (std::int64_t i = own_thread(); i < tiles; i += kWarp) sum += code.at<std::int32_t>(0, i);
  return warp_sum(sum);
}

/// Moves the old tile to shared memory, and puts the new one in its place. Returns the changed rows' number.
__device__ __forceinline__ int replace_copy(const std::uint64_t* __restrict__ now,
                                            std::uint64_t* __restrict__ copy, int bytes, int row_bytes,
                                            SharedTile& tile) {
  for (int row = own_thread(); row < kMostRows; row += kWarp) tile.has_changed[row] = 0;
  each_chunk(bytes, [&](int i) { tile.chunks[i] = copy[i]; });
  __syncwarp();
  each_chunk(bytes, [&](int i) {
    const std::uint64_t chunk = now[i];
    if (chunk == tile.chunks[i]) return;
    copy[i] = chunk;
    tile.has_changed[8 * i / row_bytes] = 1;
  });
  __syncwarp();
  int count = 0;
  for (int first = 0; first < kMostRows; first += kLanes) {
    const int row = first + own_thread();
    const bool has_changed[] = {tile.has_changed[row] != 0, tile.has_changed[row + kWarp] != 0};
    const Places places = places_of(has_changed);
    for (int half = 0; half < kHalves; ++half)
      if (has_changed[half])
        tile.rows[count + places.of[half]] = static_cast<std::uint8_t>(row + half * kWarp);
    count += places.count;
  }
  __syncwarp();
  return count;
}

template <class Code, class Word>
__device__ __forceinline__ int choose_pivot(const Word* now, const Word* old, int count,
                                            const SharedTile& tile) {
  __shared__ typename Code::Samples samples;
  for (int i = own_thread(); i < kSamples; i += kWarp)
    Code::take_sample(i, now, old, tile.rows, count, samples);
  __syncwarp();
  const int first = Code::first_pivot(samples);
  return first + warp_min(Code::ranked_cost(samples, first, own_thread())) % kPivots;
}

/// Adds a row to the states and to a stream of so many `words`, and returns their new number. It writes
/// nothing if the code would then have the tile's `bytes`.
template <class Code, class Word, class State>
__device__ __forceinline__ int encode_row(const Word* now, const Word* old, int pivot,
                                          State (&states)[kHalves], Word* stream, int words, int bytes) {
  Word lower[kHalves], fresh[kHalves];
  bool are_full[kHalves], are_escapes[kHalves];
  for (int half = 0; half < kHalves; ++half) {
    const int lane = own_thread() + half * kWarp;
    fresh[half] = now[lane];
    const Word plain = Code::plain_bits(static_cast<Word>(pivot), Code::exponent_of(old[lane]));
    const auto symbol = Code::symbol_of(Code::delta_of(fresh[half], old[lane]), plain);
    are_full[half] = Code::is_full(states[half], symbol.length);
    are_escapes[half] = symbol.is_escape;
    lower[half] = states[half].low;
    states[half] = Code::pushed(states[half], symbol);
  }
  const Places full = places_of(are_full), escapes = places_of(are_escapes);
  const int end = words + full.count + escapes.count;
  for (int half = 0; half < kHalves && Code::code_bytes(end) < bytes; ++half) {
    if (are_full[half]) stream[words + full.of[half]] = lower[half];
    if (are_escapes[half]) stream[words + full.count + escapes.of[half]] = fresh[half];
  }
  return end;
}

/// Writes the code of a tile and returns its size, or returns `bytes` if it would not be smaller.
template <class Code>
__device__ __forceinline__ int encode_tile(const std::uint64_t* values, std::uint64_t* copy, int bytes,
                                           std::uint64_t* code, SharedTile& tile) {
  using Word = typename Code::Word;
  const int count = replace_copy(values, copy, bytes, Code::kRowBytes, tile);
  if (count == 0) return 0;
  const auto *now = reinterpret_cast<const Word*>(values), *old = reinterpret_cast<const Word*>(tile.chunks);
  const int pivot = choose_pivot<Code>(now, old, count, tile);
  auto* const header = reinterpret_cast<typename Code::TileHeader*>(code);
  auto* const stream = reinterpret_cast<Word*>(header + 1);
  typename Code::State states[kHalves];
  int words = 0;
  for (int i = 0; i < count; ++i) {
    const int first = tile.rows[i] * kLanes;
    words = encode_row<Code>(now + first, old + first, pivot, states, stream, words, bytes);
    if (Code::code_bytes(words) >= bytes) return bytes;
  }
  for (int half = 0; half < kHalves; ++half) {
    header->low[own_thread() + half * kWarp] = states[half].low;
    header->high[own_thread() + half * kWarp] = states[half].high;
  }
  for (int i = 0; i < kMostRows / kWarp; ++i) {
    const unsigned rows = __ballot_sync(kAllThreads, tile.has_changed[i * kWarp + own_thread()]);
    if (own_thread() == 0) header->rows[i] = rows;
  }
  if (own_thread() == 0) {
    header->pivot = pivot;
    header->words = words;
    for (int i = words; i * sizeof(Word) % 8 != 0; ++i) stream[i] = 0;  // the padding
  }
  return Code::code_bytes(words);
}

/// The inverse of encode_row(). Returns the words that remain, or a negative number if there were too few.
template <class Code, class Word, class State>
__device__ __forceinline__ int decode_row(Word* weights, int pivot, State (&states)[kHalves],
                                          const SplitCode& code, std::int64_t stream, int words) {
  bool are_empty[kHalves], are_escapes[kHalves];
  for (int half = 0; half < kHalves; ++half) {
    Word& weight = weights[own_thread() + half * kWarp];
    const Word plain = Code::plain_bits(static_cast<Word>(pivot), Code::exponent_of(weight));
    const auto symbol = Code::read_symbol(states[half].low, plain);
    weight = Code::changed_by(symbol.bits, weight);
    states[half] = Code::popped(states[half], symbol.length);
    are_empty[half] = states[half].high == 0;
    are_escapes[half] = symbol.is_escape;
  }
  const Places empty = places_of(are_empty), escapes = places_of(are_escapes);
  words -= empty.count + escapes.count;
  for (int half = 0; half < kHalves && words >= 0; ++half) {
    if (are_empty[half])
      states[half] = Code::refilled(states[half], code.at<Word>(stream, words + empty.of[half]));
    if (are_escapes[half])
      weights[own_thread() + half * kWarp] = code.at<Word>(stream, words + empty.count + escapes.of[half]);
  }
  return words;
}

/// Turns the old version in shared memory into the new one. The tile's code begins at `offset`.
template <class Code>
__device__ __forceinline__ void decode_tile(const SplitCode& code, std::int64_t offset, int bytes,
                                            SharedTile& tile) {
  using Word = typename Code::Word;
  const std::int64_t stream = offset + static_cast<std::int64_t>(sizeof(typename Code::TileHeader));
  // The header may be split too, so its fields are read by their places.
  const int pivot = code.at<std::int32_t>(offset, 0);
  int words = code.at<std::int32_t>(offset, 1);
  for (int i = 0; i < kMostRows / kWarp; ++i)
    tile.has_changed[i * kWarp + own_thread()] = code.at<std::uint32_t>(offset, 2 + i) >> own_thread() & 1;
  typename Code::State states[kHalves];
  for (int half = 0; half < kHalves; ++half) {
    const int lane = own_thread() + half * kWarp;
    states[half] = {code.at<Word>(stream, lane - 2 * kLanes), code.at<Word>(stream, lane - kLanes)};
  }
  __syncwarp();
  auto* const weights = reinterpret_cast<Word*>(tile.chunks);
  for (int row = bytes / Code::kRowBytes - 1; row >= 0 && words >= 0; --row)
    if (tile.has_changed[row] != 0)
      words = decode_row<Code>(weights + row * kLanes, pivot, states, code, stream, words);
  __syncwarp();
}

/// Writes the job's sketch and sums.
extern "C" __global__ void lockstep_survey_part(const Launch launch) {
  store_checksum(own_chunks(launch.values), bytes_of_tile(own_tile(), launch.size), *launch.jobs);
  for (int i = own_thread(); i < kSketch && own_tile() == 0; i += kWarp)
    launch.jobs->sketch[i] = sketch_value(launch.values, launch.size, i);
}

/// Updates the copy. The scratch gets the directory, and the code of each tile in the place of that tile.
extern "C" __global__ void lockstep_encode_tiles(const Launch launch) {
  __shared__ SharedTile tile;
  const Job& job = *launch.jobs;
  const int bytes = bytes_of_tile(own_tile(), launch.size);
  const std::uint64_t* const values = own_chunks(launch.values);
  std::uint8_t *const scratch = job.scratch, *const copies = job.copy;
  int size = bytes;
  if (copies != nullptr && job.is_filled != 0) {
    std::uint64_t* const code = own_chunks(scratch + directory_bytes(launch.size));
    size = with_code(job.header.layout, [&](auto rice) {
      return encode_tile<decltype(rice)>(values, own_chunks(copies), bytes, code, tile);
    });
  } else if (copies != nullptr) {
    each_chunk(bytes, [&](int i) { own_chunks(copies)[i] = values[i]; });
  }
  if (own_thread() == 0) reinterpret_cast<std::int32_t*>(scratch)[own_tile()] = size;
}

/// Joins the codes of the tiles into the message and the spill, and writes the header.
extern "C" __global__ void lockstep_join_tiles(const Launch launch) {
  Job& job = *launch.jobs;
  const std::int64_t tiles = tiles_in(launch.size), directory = directory_bytes(launch.size);
  const SplitCode scratch{job.scratch, nullptr, longest_code(launch.size)};
  const SplitCode code{job.part.code, job.spill, job.part.capacity};
  const std::int64_t total = bytes_before(scratch, tiles), length = total == 0 ? 0 : directory + total;
  if (own_tile() == 0 && own_thread() == 0) {
    job.header.length = length;
    *job.part.header = job.header;
    if (length > 0 && 4 * tiles < directory) code.at<std::int32_t>(0, tiles) = 0;  // the padding
  }
  if (length == 0) return;
  const int size = scratch.at<std::int32_t>(0, own_tile());
  if (own_thread() == 0) code.at<std::int32_t>(0, own_tile()) = size;
  const std::int64_t offset = directory + bytes_before(scratch, own_tile());
  const bool is_whole = size == bytes_of_tile(own_tile(), launch.size);
  const std::uint64_t* const chunks = own_chunks(is_whole ? launch.values : scratch.message + directory);
  each_chunk(size, [&](int i) { code.at<std::uint64_t>(offset, i) = chunks[i]; });
}

/// Writes the values and the sums of job `blockIdx.y`, and updates its copy.
extern "C" __global__ void lockstep_decode_tiles(const Launch launch) {
  __shared__ SharedTile tile;
  Job& job = launch.jobs[blockIdx.y];
  const Part part = job.part;
  if (own_tile() >= tiles_in(part.size)) return;
  const SplitCode code{part.code, job.spill, part.capacity};
  const int bytes = bytes_of_tile(own_tile(), part.size);
  const int size = job.header.length == 0 ? 0 : code.at<std::int32_t>(0, own_tile());
  const std::int64_t offset = size == 0 ? 0 : directory_bytes(part.size) + bytes_before(code, own_tile());
  std::uint8_t* const copies = job.copy;
  std::uint64_t *const values = own_chunks(part.values), *const copy = copies ? own_chunks(copies) : values;
  if (size == bytes) {
    each_chunk(bytes, [&](int i) { tile.chunks[i] = code.at<std::uint64_t>(offset, i); });
  } else {
    each_chunk(bytes, [&](int i) { tile.chunks[i] = copy[i]; });
  }
  if (size > 0 && size < bytes)
    with_code(job.header.layout, [&](auto rice) { decode_tile<decltype(rice)>(code, offset, bytes, tile); });
  each_chunk(bytes, [&](int i) { values[i] = tile.chunks[i]; });
  if (size > 0 && copies != nullptr) each_chunk(bytes, [&](int i) { copy[i] = tile.chunks[i]; });
  store_checksum(tile.chunks, bytes, job);
}

}  // namespace lockstep::comm::copies::gpu
