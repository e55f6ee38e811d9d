// Updates on the GPU: one launch over the whole flat array in packs of four elements, which also writes the
// working copy, so that no pass over the parameters is spent on a cast. LARS and LAMB find the norms of slots
// first (norms.cu). Gaps between slots hold zeros and stay zero.
#include <optional>
#include <type_traits>
#include <variant>

#include "core/cuda/element.cuh"
#include "core/error.h"
#include "trainer/device/cuda/kernels.h"
#include "trainer/device/cuda/muon.h"
#include "trainer/device/cuda/slot_tables.h"
#include "trainer/device/cuda/update_rules.cuh"

namespace lockstep::trainer {

namespace {

using namespace lockstep::cuda;
using namespace lockstep::trainer::cuda;

/// Four values in the working dtype.
template <class Working>
__device__ __forceinline__ void store_working(Working* working, std::int64_t quad, const float (&w)[4]) {
  union {
    Working values[4];
    uint2 bits;
  } out;
#pragma unroll
  for (int k = 0; k < 4; ++k) out.values[k] = from_float<Working>(w[k]);
  reinterpret_cast<uint2*>(working)[quad] = out.bits;
}

__device__ __forceinline__ void load(const float* from, std::int64_t quad, float (&x)[4]) {
  *reinterpret_cast<float4*>(x) = reinterpret_cast<const float4*>(from)[quad];
}
__device__ __forceinline__ void store(float* to, std::int64_t quad, const float (&x)[4]) {
  reinterpret_cast<float4*>(to)[quad] = *reinterpret_cast<const float4*>(x);
}

__device__ __forceinline__ void load(const __nv_bfloat16* from, std::int64_t quad, float (&x)[4]) {
  union {
    uint2 bits;
    __nv_bfloat16 values[4];
  } in;
  in.bits = reinterpret_cast<const uint2*>(from)[quad];
#pragma unroll
  for (int k = 0; k < 4; ++k) x[k] = to_float(in.values[k]);
}

struct Pointers {
  float* values;
  const void* gradients;
  float *first, *second;
  void* working;
  bool commits;
};

/// `Working` is float where there is no working copy.
template <class Working, class Gradient, bool kTwoMoments, bool kMovesMoments, class Rule>
__global__ void __launch_bounds__(kBlockThreads)
    update_kernel(Pointers arrays, const std::int32_t* codes, std::int64_t quads, const StepScalars* scalars,
                  Rule rule) {
  if (scalars->skip != kSkipNone) return;
  __shared__ alignas(typename Rule::Shared) unsigned char room[sizeof(typename Rule::Shared)];
  auto& shared = *reinterpret_cast<typename Rule::Shared*>(room);
  if (threadIdx.x == 0) shared = rule.prepare(*scalars);
  __syncthreads();
  for (std::int64_t i = first_item(); i < quads; i += stride()) {
    const auto& numbers = rule.numbers_of(shared, codes[i / (kSlotAlignment / 4)]);
    if constexpr (requires { numbers.frozen; }) {
      if (numbers.frozen) continue;
    }
    alignas(16) float w[4], g[4] = {}, m[4], v[4] = {};
    load(arrays.values, i, w);
    if constexpr (kMovesMoments) load(static_cast<const Gradient*>(arrays.gradients), i, g);
    load(arrays.first, i, m);
    if constexpr (kTwoMoments) load(arrays.second, i, v);
#pragma unroll
    for (int k = 0; k < 4; ++k) w[k] = rule.element(w[k], g[k], m[k], v[k], numbers);
    store(arrays.values, i, w);
    if (kMovesMoments && arrays.commits) store(arrays.first, i, m);
    if (kMovesMoments && kTwoMoments && arrays.commits) store(arrays.second, i, v);
    if constexpr (!std::is_same_v<Working, float>) store_working(static_cast<Working*>(arrays.working), i, w);
  }
}

/// LAMB's first half: moves the moments and sums the squares of values and direction by tile.
template <class Gradient>
__global__ void moments_kernel(Pointers arrays, const Tile* tiles, const SlotTiles* slots, Squares* partial,
                               AdamRule rule, const StepScalars* scalars) {
  const Tile tile = tiles[blockIdx.x];
  if (scalars->skip != kSkipNone || slots[tile.slot].skipped()) return;  // its sum is not used
  __shared__ double room[32];
  __shared__ AdamNumbers numbers;
  if (threadIdx.x == 0) numbers = adam_numbers_of(rule, *scalars, slots[tile.slot]);
  __syncthreads();
  Squares sum;
  for (int i = static_cast<int>(threadIdx.x); i < tile.count / 4; i += static_cast<int>(blockDim.x)) {
    const std::int64_t quad = tile.first / 4 + i;
    alignas(16) float w[4], g[4], m[4], v[4];
    load(arrays.values, quad, w);
    load(static_cast<const Gradient*>(arrays.gradients), quad, g);
    load(arrays.first, quad, m);
    load(arrays.second, quad, v);
#pragma unroll
    for (int k = 0; k < 4; ++k) {
      adam_moments(w[k], g[k], m[k], v[k], numbers);
      const double direction = adam_direction(w[k], m[k], v[k], numbers, Root{});
      sum.first += static_cast<double>(w[k]) * w[k];
      sum.second += direction * direction;
    }
    if (!arrays.commits) continue;
    store(arrays.first, quad, m);
    store(arrays.second, quad, v);
  }
  sum.first = block_sum(sum.first, room);
  sum.second = block_sum(sum.second, room);
  if (threadIdx.x == 0) partial[blockIdx.x] = sum;
}

Pointers pointers_of(const UpdateArrays& arrays) {
  return {
      static_cast<float*>(arrays.values.data), arrays.gradients.data, static_cast<float*>(arrays.first.data),
      static_cast<float*>(arrays.second.data), arrays.working.data,   arrays.commits};
}

template <bool kTwoMoments, bool kMovesMoments, class Rule>
void launch_as_is(const UpdateArrays& arrays, const SlotTables& tables, const Rule& rule,
                  const StepScalars* scalars, cudaStream_t on) {
  const std::int64_t quads = arrays.values.count / 4;
  if (quads == 0) return;
  const auto run = [&]<class Working, class Gradient = float>(Working*, Gradient* = nullptr) {
    update_kernel<Working, Gradient, kTwoMoments, kMovesMoments>
        <<<blocks_for(quads, arrays.values.device), kBlockThreads, 0, on>>>(
            pointers_of(arrays), tables.codes(), quads, scalars, rule);
  };
  if (arrays.gradients.dtype == Dtype::bf16) {
    run(static_cast<__nv_bfloat16*>(nullptr), static_cast<__nv_bfloat16*>(nullptr));
  } else if (arrays.working.count == 0) {
    run(static_cast<float*>(nullptr));
  } else if (arrays.working.dtype == Dtype::bf16) {
    run(static_cast<__nv_bfloat16*>(nullptr));
  } else if (arrays.working.dtype == Dtype::f16) {
    run(static_cast<__half*>(nullptr));
  } else {
    throw Error(Fault::internal, "unsupported dtype for the mixed-precision copy of the weights: " +
                                     std::string(name_of(arrays.working.dtype)));
  }
  check_launch("optimizer update");
}

/// Without factors a kernel looks none up.
template <bool kTwoMoments, bool kMovesMoments = true, class Rule>
void launch(const UpdateArrays& arrays, const SlotTables& tables, const Rule& rule,
            const StepScalars* scalars, cudaStream_t on) {
  if (tables.scaled()) {
    launch_as_is<kTwoMoments, kMovesMoments>(arrays, tables, Scaled<Rule>{rule, tables.slots()}, scalars, on);
  } else {
    launch_as_is<kTwoMoments, kMovesMoments>(arrays, tables, rule, scalars, on);
  }
}

class CudaUpdater final : public Updater {
 public:
  CudaUpdater(const SlotLayout& layout, Device device, const RateFactors& factors, const MissedSteps& missed)
      : layout_(layout),
        device_(device),
        factors_(factors),
        missed_(missed),
        tables_(layout, device, factors, missed) {}

  void sgd(const UpdateArrays& arrays, const SgdRule& rule, const StepScalars* scalars,
           Stream& stream) override {
    tables_.apply_usage(arrays, scalars, native(stream));
    launch<false>(arrays, tables_, SgdUpdate{rule}, scalars, native(stream));
  }

  void adam(const UpdateArrays& arrays, const AdamRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    tables_.apply_usage(arrays, scalars, native(stream));
    launch<true>(arrays, tables_, AdamUpdate{rule}, scalars, native(stream));
  }

  void lars(const UpdateArrays& arrays, const LarsRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    const cudaStream_t on = native(stream);
    const Pointers pointers = pointers_of(arrays);
    tables_.apply_usage(arrays, scalars, on);
    if (arrays.pass != NormPass::apply) tile_norms(tables_, pointers.values, arrays.gradients, scalars, on);
    if (arrays.pass == NormPass::measure) return add_slot_squares(tables_, arrays.squares, scalars, on);
    lars_ratios(tables_, arrays.squares, rule, scalars, on);
    launch<false>(arrays, tables_, LarsUpdate{rule, tables_.ratios()}, scalars, on);
  }

  void lamb(const UpdateArrays& arrays, const AdamRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    if (tables_.tile_count() == 0) return;
    const cudaStream_t on = native(stream);
    tables_.apply_usage(arrays, scalars, on);
    const auto move = [&]<class Gradient>(Gradient*) {
      if (arrays.pass == NormPass::apply) return;
      moments_kernel<Gradient><<<tables_.tile_count(), kBlockThreads, 0, on>>>(
          pointers_of(arrays), tables_.tiles(), tables_.slots(), tables_.partial(), rule, scalars);
    };
    if (arrays.gradients.dtype == Dtype::bf16)
      move(static_cast<__nv_bfloat16*>(nullptr));
    else
      move(static_cast<float*>(nullptr));
    check_launch("moments");
    if (arrays.pass == NormPass::measure) return add_slot_squares(tables_, arrays.squares, scalars, on);
    lamb_ratios(tables_, arrays.squares, scalars, on);
    const LambUpdate descent{rule, tables_.ratios(), arrays.commits};
    if (arrays.commits) return launch<true, false>(arrays, tables_, descent, scalars, on);
    launch<true>(arrays, tables_, descent, scalars, on);
  }

  void muon(const UpdateArrays& arrays, const MuonRule& rule, const StepScalars* scalars,
            Stream& stream) override {
    if (!matrices_) {
      matrices_.emplace(layout_, device_, factors_, rule, arrays.working.count == 0);
      others_.emplace(layout_, device_, factors_beside_matrices(), missed_);
    }
    others_->apply_usage(arrays, scalars, native(stream));
    matrices_->step(arrays, rule, scalars, stream);
    if (const auto* adam = std::get_if<AdamRule>(&rule.others))
      launch<true>(arrays, *others_, AdamUpdate{*adam}, scalars, native(stream));
    else
      launch<false>(arrays, *others_, SgdUpdate{std::get<SgdRule>(rule.others)}, scalars, native(stream));
  }

 private:
  [[nodiscard]] RateFactors factors_beside_matrices() const {
    RateFactors factors = factors_;
    factors.resize(layout_.slots().size(), 1.0f);
    for (std::size_t i = 0; i < factors.size(); ++i)
      if (layout_.slots()[i].matrices > 0) factors[i] = 0;
    return factors;
  }

  const SlotLayout& layout_;
  Device device_;
  RateFactors factors_;
  MissedSteps missed_;
  SlotTables tables_;
  // Of muon(), made by its first step.
  std::optional<MuonMatrices> matrices_;
  std::optional<SlotTables> others_;
};

}  // namespace

std::unique_ptr<Updater> make_cuda_updater(const SlotLayout& layout, Device device,
                                           const RateFactors& factors, const MissedSteps& missed) {
  return std::make_unique<CudaUpdater>(layout, device, factors, missed);
}

}  // namespace lockstep::trainer
