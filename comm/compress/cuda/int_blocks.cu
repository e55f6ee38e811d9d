// Codecs of integers in blocks of 256 with one scale each, on the GPU.
#include "comm/compress/cuda/int_blocks.cuh"
#include "comm/compress/cuda/normalised.cuh"

namespace lockstep::comm {
namespace {

using namespace gpu;

template <int kBits, class T>
__global__ void __launch_bounds__(kBlockThreads)
    encode_kernel(const T* x, std::int64_t count, BlockShape::Places wire, float* residual,
                  BlockFormat format, std::uint32_t key) {
  each_seat(count, [&](const Seat& seat, bool mine) {
    float v[kRows];
    seat.load(x, count, v);
    if (format.rotate) rotate(v, seat.column);
    const std::uint16_t scale = scale_for(format.length ? length(v) : largest(v), format.levels());
    const float step = scale_value(scale);
    std::int32_t q[kRows];
    quantise(v, inverse_of(step), seat, format, key, q);
    if (mine && seat.column == 0) wire.scales[seat.block] = scale;
    store_codes<kBits>(q, seat, mine, wire.codes);
    if (residual != nullptr) store_residual(q, step, seat, format.rotate, x, residual, count);
  });
}

using Payloads = CudaPayloads<BlockShape::Places>;

template <int kBits>
__global__ void __launch_bounds__(kBlockThreads)
    decode_kernel(const __grid_constant__ Payloads wires, float* out, std::int64_t count, bool rotated) {
  each_seat(count, [&](const Seat& seat, bool mine) {
    float sums[kRows];
    for (int w = 0; w < wires.count; ++w) {
      float v[kRows];
      decode_block<kBits>(wires.of[w], seat, mine, rotated, v);
#pragma unroll
      for (int row = 0; row < kRows; ++row) {
        const std::int64_t i = seat.first + seat.place(row);
        if (w == 0 && wires.add) sums[row] = i < count ? out[i] : 0.0f;
        sums[row] = w == 0 && !wires.add ? v[row] : sums[row] + v[row];
      }
    }
#pragma unroll
    for (int row = 0; row < kRows; ++row) {
      const std::int64_t i = seat.first + seat.place(row);
      if (i < count) out[i] = wires.factor * sums[row];
    }
  });
}

template <int kBits>
void encode(FlatSpan values, BlockShape::Places wire, FlatSpan residual, const BlockFormat& format,
            std::uint32_t key, Stream& stream) {
  with_values(values, [&](const auto* x) {
    encode_kernel<kBits><<<grid_for(values.count, stream.device()), kBlockThreads, 0, native(stream)>>>(
        x, values.count, wire, residual.count > 0 ? floats_of(residual) : nullptr, format, key);
  });
  check_launch("encode integers");
}

template <int kBits>
void decode(const Payloads& wires, FlatSpan out, const BlockFormat& format, Stream& stream) {
  decode_kernel<kBits><<<grid_for(out.count, stream.device()), kBlockThreads, 0, native(stream)>>>(
      wires, floats_of(out), out.count, format.rotate);
  check_launch("decode integers");
}

/// Calls visit(seat, inside, block, x, squares) for each block of `values`. Beyond the end, it is the first.
template <class Visit>
__global__ void __launch_bounds__(kBlockThreads)
    normalised_kernel(const float* values, std::int64_t count, bool loads, NormalisedBlocks all,
                      Visit visit) {
  each_seat(count, [&](const Seat& seat, bool mine) {
    const NormalisedBlocks block = all.from(mine ? seat.first : 0);
    Column x;
    Squares squares;
    seat.load(values, loads ? count : 0, x);
    load_squares(block.squares, squares);
    visit(seat, mine, block, x, squares);
  });
}

/// Launches normalised_kernel. Unless `loads` is set, `values` only gives the count, and x is zero.
template <class Visit>
void each_normalised(FlatSpan values, bool loads, NormalisedBlocks all, Stream& stream, Visit visit) {
  if (values.count == 0) return;
  normalised_kernel<<<grid_for(values.count, stream.device()), kBlockThreads, 0, native(stream)>>>(
      floats_of(values), values.count, loads, all, visit);
  check_launch("normalised integers");
}

}  // namespace

void cuda_encode_normalised(FlatSpan values, NormalisedBlocks blocks, Stream& stream) {
  each_normalised(
      values, true, blocks, stream,
      [] __device__(const Seat& seat, bool mine, NormalisedBlocks block, Column& x, Squares& squares) {
        const std::uint16_t scale = encode_column(x, squares, block.bits, mine ? block.words : nullptr);
        if (mine && seat.column == 0) *block.scales = scale;
      });
}

void cuda_decode_normalised(NormalisedBlocks blocks, FlatSpan out, Codec::Into into, Stream& stream) {
  const bool adds = into == Codec::Into::add;
  float* const to = floats_of(out);
  const std::int64_t count = out.count;
  each_normalised(
      out, adds, blocks, stream,
      [=] __device__(const Seat& seat, bool, NormalisedBlocks block, Column& x, Squares& squares) {
        decode_column(block.words, *block.scales, block.bits, squares, adds, x);
#pragma unroll
        for (int row = 0; row < kRows; ++row)
          if (seat.first + seat.place(row) < count) to[seat.first + seat.place(row)] = x[row];
      });
}

void cuda_update_squares(FlatSpan sums, std::uint16_t* squares, std::int32_t age, Stream& stream) {
  // The payload is not used, so `squares` and 2 bits only fill its fields with valid values.
  each_normalised(sums, true, {squares, squares, 2, squares}, stream,
                  [=] __device__(const Seat& seat, bool mine, NormalisedBlocks, Column& x, Squares& old) {
                    update_column(x, old, age, mine ? squares + seat.first : nullptr);
                  });
}

const CudaBlockLoops cuda_int8_loops{kInt8Shape, encode<8>, decode<8>, push_int8, reduce_chunk_int8};
const CudaBlockLoops cuda_int4_loops{kInt4Shape, encode<4>, decode<4>};

}  // namespace lockstep::comm
