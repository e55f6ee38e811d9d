// Codecs without blocks: bfloat16, IEEE half, and powers of two in 8 bits.
#if LOCKSTEP_TARGET_CLONES
#include <cpuid.h>
#include <immintrin.h>
#endif

#include "comm/compress/codes.h"
#include "comm/compress/cpu/casts.h"
#include "comm/compress/cpu/host_codec.h"
#include "comm/compress/payload.h"
#include "core/cpu_dispatch.h"
#include "core/vector/cpu/dtypes.h"

namespace lockstep::comm {
namespace {

template <class Half>
LOCKSTEP_HOT_LOOP void encode_half(const float* x, std::int64_t count, void* codes, std::uint32_t /*key*/,
                                   std::uint32_t /*element*/) {
  auto* halves = static_cast<Half*>(codes);
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < count; ++i) halves[i] = vector::rounded<Half>(x[i]);
}
template <class Half>
LOCKSTEP_HOT_LOOP void decode_half(const void* codes, std::int64_t count, float* out, bool add) {
  const auto* halves = static_cast<const Half*>(codes);
  if (add) {
    LOCKSTEP_IVDEP
    for (std::int64_t i = 0; i < count; ++i) out[i] += vector::widened(halves[i]);
  } else {
    LOCKSTEP_IVDEP
    for (std::int64_t i = 0; i < count; ++i) out[i] = vector::widened(halves[i]);
  }
}

#if LOCKSTEP_TARGET_CLONES
/// How many of `count` values the processor's own conversions take, which round like vector::rounded().
std::int64_t f16c_count(std::int64_t count) {
  static const bool supported = [] {
    unsigned eax = 0, ebx = 0, ecx = 0, edx = 0;
    return vector_set() != VectorSet::plain && __get_cpuid(1, &eax, &ebx, &ecx, &edx) != 0 &&
           (ecx & bit_F16C) != 0;
  }();
  return supported ? count / 8 * 8 : 0;
}
[[gnu::target("avx2,f16c")]] void encode_f16c(const float* x, std::int64_t count, F16* halves) {
  for (std::int64_t i = 0; i < count; i += 8) {
    _mm_storeu_si128(reinterpret_cast<__m128i*>(halves + i),
                     _mm256_cvtps_ph(_mm256_loadu_ps(x + i), _MM_FROUND_TO_NEAREST_INT));
  }
}
[[gnu::target("avx2,f16c")]] void decode_f16c(const F16* halves, std::int64_t count, float* out, bool add) {
  for (std::int64_t i = 0; i < count; i += 8) {
    const __m256 value = _mm256_cvtph_ps(_mm_loadu_si128(reinterpret_cast<const __m128i*>(halves + i)));
    _mm256_storeu_ps(out + i, add ? _mm256_loadu_ps(out + i) + value : value);
  }
}
#else
std::int64_t f16c_count(std::int64_t /*count*/) { return 0; }
void encode_f16c(const float* /*x*/, std::int64_t /*count*/, F16* /*halves*/) {}
void decode_f16c(const F16* /*halves*/, std::int64_t /*count*/, float* /*out*/, bool /*add*/) {}
#endif

void encode_fp16(const float* x, std::int64_t count, void* codes, std::uint32_t key, std::uint32_t element) {
  auto* halves = static_cast<F16*>(codes);
  const std::int64_t fast = f16c_count(count);
  if (fast > 0) encode_f16c(x, fast, halves);
  if (fast < count) vectorised<encode_half<F16>>(x + fast, count - fast, halves + fast, key, element);
}
void decode_fp16(const void* codes, std::int64_t count, float* out, bool add) {
  const auto* halves = static_cast<const F16*>(codes);
  const std::int64_t fast = f16c_count(count);
  if (fast > 0) decode_f16c(halves, fast, out, add);
  if (fast < count) vectorised<decode_half<F16>>(halves + fast, count - fast, out + fast, add);
}

LOCKSTEP_HOT_LOOP void encode_power(const float* x, std::int64_t count, void* codes, std::uint32_t key,
                                    std::uint32_t element) {
  auto* bytes = static_cast<std::uint8_t*>(codes);
  std::uint32_t place = element * kRandomStride;
  LOCKSTEP_IVDEP
  for (std::int64_t i = 0; i < count; ++i, place += kRandomStride)
    bytes[i] = static_cast<std::uint8_t>(power_code(x[i], random_bits_at(key, place)));
}
LOCKSTEP_HOT_LOOP void decode_power(const void* codes, std::int64_t count, float* out, bool add) {
  const auto* bytes = static_cast<const std::uint8_t*>(codes);
  if (add) {
    LOCKSTEP_IVDEP
    for (std::int64_t i = 0; i < count; ++i) out[i] += power_value(bytes[i]);
  } else {
    LOCKSTEP_IVDEP
    for (std::int64_t i = 0; i < count; ++i) out[i] = power_value(bytes[i]);
  }
}

class ElementCodec final : public HostCodec {
 public:
  explicit ElementCodec(const ElementLoops& loops) : loops_(loops) {}
  std::int64_t grain() const noexcept override { return kElementGrain; }
  std::int64_t payload(std::int64_t count) const noexcept override { return count * loops_.bytes; }
  void encode_part(const float* x, Range part, Payload wire, Draws draws) const override {
    loops_.encode(x, part.count, codes(wire, part), draws.key, static_cast<std::uint32_t>(draws.first));
  }
  void decode_part(Payload wire, Range part, float* out, Into into) const override {
    loops_.decode(codes(wire, part), part.count, out, into == Into::add);
  }

 private:
  [[nodiscard]] void* codes(Payload wire, Range part) const {
    return static_cast<std::uint8_t*>(wire.bytes) + payload(part.first);
  }

  ElementLoops loops_;
};

}  // namespace

const ElementLoops bf16_loops{2, vectorised<encode_half<Bf16>>, vectorised<decode_half<Bf16>>};
const ElementLoops fp16_loops{2, encode_fp16, decode_fp16};
const ElementLoops power_loops{1, vectorised<encode_power>, vectorised<decode_power>};

std::unique_ptr<Codec> make_element_codec(const ElementLoops& loops) {
  return std::make_unique<ElementCodec>(loops);
}

}  // namespace lockstep::comm
