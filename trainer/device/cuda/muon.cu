#include "trainer/device/cuda/muon.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "core/cuda/element.cuh"
#include "core/cuda/on_device.h"

namespace lockstep::trainer::cuda {

namespace {

using namespace lockstep::cuda;

/// `used` is UpdateArrays::used, or null.
__device__ __forceinline__ bool is_unused(const MuonMatrix& matrix, const float* used) {
  return used != nullptr && used[matrix.slot] == 0;
}

/// Momentum moves; the squares of what is to be made orthogonal are summed by tile. An unused matrix
/// gets the sum 0, so the iteration runs on zeros.
template <class Gradient>
__global__ void momentum_kernel(const Tile* tiles, const MuonMatrix* matrices, const float* used,
                                float* momenta, const Gradient* gradients, double* squares, MuonRule rule,
                                const StepScalars* scalars, bool commits) {
  if (scalars->skip != kSkipNone) return;
  __shared__ double room[32];
  const Tile tile = tiles[blockIdx.x];
  const MuonNumbers numbers = muon_numbers(rule, *scalars, false);
  double sum = 0;
  const int count = is_unused(matrices[tile.slot], used) ? 0 : tile.count;
  for (int i = static_cast<int>(threadIdx.x); i < count; i += static_cast<int>(blockDim.x)) {
    float momentum = momenta[tile.first + i];
    const double u = muon_direction(to_float(gradients[tile.first + i]), momentum, numbers);
    if (commits) momenta[tile.first + i] = momentum;
    sum += u * u;
  }
  sum = block_sum(sum, room);
  if (threadIdx.x == 0) squares[blockIdx.x] = sum;
}

/// scales[matrix] = 1 / its norm; a warp per matrix, tiles in a fixed order.
__global__ void scales_kernel(const MuonMatrix* matrices, const double* squares, float* scales) {
  const MuonMatrix& matrix = matrices[blockIdx.x];
  double sum = 0;
  for (int i = static_cast<int>(threadIdx.x); i < matrix.tiles; i += 32)
    sum += squares[matrix.first_tile + i];
  sum = warp_sum(sum);
  if (threadIdx.x == 0) scales[blockIdx.x] = sum > 0 ? static_cast<float>(1 / sqrt(sum)) : 0.0f;
}

/// Where element `i` of the flat array lies in scratch memory.
__device__ __forceinline__ std::int64_t place_of(const MuonMatrix& matrix, std::int64_t i) {
  const auto own = static_cast<std::int32_t>(i - matrix.first);
  const std::int32_t row = own / matrix.columns;
  return matrix.place + static_cast<std::int64_t>(row) * matrix.step + (own - row * matrix.columns);
}

template <class Element, class Gradient>
__global__ void load_kernel(const Tile* tiles, const MuonMatrix* matrices, const float* momenta,
                            const Gradient* gradients, const float* scales, Element* x, MuonRule rule,
                            const StepScalars* scalars, bool commits) {
  if (scalars->skip != kSkipNone) return;
  const Tile tile = tiles[blockIdx.x];
  const MuonMatrix matrix = matrices[tile.slot];
  const MuonNumbers numbers = muon_numbers(rule, *scalars, false);
  const float scale = scales[tile.slot];
  for (int k = static_cast<int>(threadIdx.x); k < tile.count; k += static_cast<int>(blockDim.x)) {
    const std::int64_t i = tile.first + k;
    const float gradient = to_float(gradients[i]);
    float momentum = momenta[i];
    const float u =
        commits ? muon_look(gradient, momentum, numbers) : muon_direction(gradient, momentum, numbers);
    x[place_of(matrix, i)] = from_float<Element>(u * scale);
  }
}

/// `Working` is float where there is no working copy.
template <class Element, class Working>
__global__ void move_kernel(const Tile* tiles, const MuonMatrix* matrices, const float* used, float* values,
                            Working* working, const Element* x, MuonRule rule, const StepScalars* scalars) {
  if (scalars->skip != kSkipNone) return;
  const Tile tile = tiles[blockIdx.x];
  const MuonMatrix matrix = matrices[tile.slot];
  if (is_unused(matrix, used)) return;
  const MuonNumbers numbers = with_factors(muon_numbers(rule, *scalars, true), matrix.factor, matrix.decay);
  for (int k = static_cast<int>(threadIdx.x); k < tile.count; k += static_cast<int>(blockDim.x)) {
    const std::int64_t i = tile.first + k;
    const float w = values[i];
    const float moved =
        w - numbers.rate * (matrix.reach * to_float(x[place_of(matrix, i)]) + numbers.decay * w);
    values[i] = moved;
    if constexpr (!std::is_same_v<Working, float>) working[i] = from_float<Working>(moved);
  }
}

template <class T>
T* at(const Memory& memory) {
  return static_cast<T*>(memory.data());
}

/// The matrices of the slots that move.
std::vector<MuonMatrix> matrices_of(const SlotLayout& layout, const RateFactors& factors,
                                    const MuonRule& rule) {
  std::vector<MuonMatrix> matrices;
  for (std::size_t s = 0; s < layout.slots().size(); ++s) {
    const Slot& slot = layout.slots()[s];
    const float factor = factors.empty() ? 1.0f : factors[s];
    for (int i = 0; factor != 0 && i < slot.matrices; ++i) {
      const std::int64_t rows = slot.shape[0] / slot.matrices, columns = slot.shape.count() / slot.shape[0];
      // Each iteration leaves out a factor kSchulzA.
      const float left_out = std::pow(kSchulzA, static_cast<float>(rule.iterations));
      matrices.push_back(
          {.first = slot.offset + i * rows * columns,
           .rows = static_cast<std::int32_t>(rows),
           .columns = static_cast<std::int32_t>(columns),
           .step = static_cast<std::int32_t>(padded_row(columns)),
           .slot = static_cast<std::int32_t>(s),
           .factor = factor,
           .decay = slot.decays ? slot.decay_factor : 0.0f,
           .reach = left_out * muon_reach(rule, rows, columns, [](float x) { return std::sqrt(x); })});
    }
  }
  std::ranges::stable_sort(matrices, {}, [](const MuonMatrix& m) { return std::pair(m.rows, m.columns); });
  return matrices;
}

}  // namespace

MuonMatrices::MuonMatrices(const SlotLayout& layout, Device device, const RateFactors& factors,
                           const MuonRule& rule, bool single)
    : device_(device),
      dtype_(single || lockstep::cuda::compute_capability(device) < lockstep::cuda::kAmpere ? Dtype::f32
                                                                                            : Dtype::bf16) {
  std::vector<MuonMatrix> matrices = matrices_of(layout, factors, rule);
  if (matrices.empty()) return;
  iteration_.emplace(place(matrices), dtype_, device_);
  make_tiles(matrices);
  matrix_count_ = static_cast<int>(matrices.size());
  matrices_ = on_device(matrices, device_);
  scales_ = allocate(device_, matrices.size() * sizeof(float));
}

std::vector<MatrixBatch> MuonMatrices::place(std::vector<MuonMatrix>& matrices) {
  std::vector<MatrixBatch> shapes;
  std::int64_t elements = 0;
  for (MuonMatrix& matrix : matrices) {
    if (shapes.empty() || shapes.back().rows != matrix.rows || shapes.back().columns != matrix.columns)
      shapes.push_back({.rows = matrix.rows, .columns = matrix.columns, .place = elements});
    ++shapes.back().count;
    matrix.place = elements;
    elements += static_cast<std::int64_t>(matrix.rows) * matrix.step;
  }
  const std::size_t bytes = static_cast<std::size_t>(elements) * size_of(dtype_);
  x_ = allocate(device_, bytes);  // zeroed: what pads rows stays so
  next_ = allocate(device_, bytes);
  return shapes;
}

void MuonMatrices::make_tiles(std::vector<MuonMatrix>& matrices) {
  std::vector<Tile> tiles;
  for (std::size_t m = 0; m < matrices.size(); ++m) {
    MuonMatrix& matrix = matrices[m];
    const std::int64_t size = static_cast<std::int64_t>(matrix.rows) * matrix.columns;
    matrix.first_tile = static_cast<std::int32_t>(tiles.size());
    for (std::int64_t done = 0; done < size; done += kTileElements)
      tiles.push_back({matrix.first + done, static_cast<std::int32_t>(std::min(size - done, kTileElements)),
                       static_cast<std::int32_t>(m)});
    matrix.tiles = static_cast<std::int32_t>(tiles.size()) - matrix.first_tile;
  }
  tile_count_ = static_cast<int>(tiles.size());
  tiles_ = on_device(tiles, device_);
  squares_ = allocate(device_, tiles.size() * sizeof(double));
}

template <class Element, class Gradient>
void MuonMatrices::load(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars,
                        Stream& stream) {
  const cudaStream_t on = native(stream);
  auto* const momenta = static_cast<float*>(arrays.first.data);
  const auto* const gradients = static_cast<const Gradient*>(arrays.gradients.data);
  momentum_kernel<<<tile_count_, kBlockThreads, 0, on>>>(
      at<Tile>(tiles_), at<MuonMatrix>(matrices_), static_cast<const float*>(arrays.used.data), momenta,
      gradients, at<double>(squares_), rule, scalars, arrays.commits);
  scales_kernel<<<matrix_count_, 32, 0, on>>>(at<MuonMatrix>(matrices_), at<double>(squares_),
                                              at<float>(scales_));
  load_kernel<<<tile_count_, kBlockThreads, 0, on>>>(at<Tile>(tiles_), at<MuonMatrix>(matrices_), momenta,
                                                     gradients, at<float>(scales_), at<Element>(x_), rule,
                                                     scalars, arrays.commits);
  check_launch("Muon's momentum");
}

void MuonMatrices::step(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars,
                        Stream& stream) {
  if (matrix_count_ == 0) return;
  const auto run = [&]<class Element>(Element*) {
    if (arrays.gradients.dtype == Dtype::bf16)
      load<Element, __nv_bfloat16>(arrays, rule, scalars, stream);
    else
      load<Element, float>(arrays, rule, scalars, stream);
    iteration_->run(x_, next_, rule.iterations, stream);
    const auto move = [&]<class Working>(Working*) {
      move_kernel<<<tile_count_, kBlockThreads, 0, native(stream)>>>(
          at<Tile>(tiles_), at<MuonMatrix>(matrices_), static_cast<const float*>(arrays.used.data),
          static_cast<float*>(arrays.values.data), static_cast<Working*>(arrays.working.data),
          at<Element>(x_), rule, scalars);
    };
    if (arrays.working.count == 0) return move(static_cast<float*>(nullptr));
    if (arrays.working.dtype == Dtype::bf16) return move(static_cast<__nv_bfloat16*>(nullptr));
    move(static_cast<__half*>(nullptr));
  };
  if (dtype_ == Dtype::f32)
    run(static_cast<float*>(nullptr));
  else
    run(static_cast<__nv_bfloat16*>(nullptr));
  check_launch("Muon's update");
}

}  // namespace lockstep::trainer::cuda
