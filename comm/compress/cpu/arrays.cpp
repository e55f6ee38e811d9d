// The host's loops over packed arrays.
#include "comm/compress/cpu/cpu_kernels.h"
#include "comm/compress/cpu/inline.h"
#include "comm/compress/cpu/tiles.h"

namespace lockstep::comm {

void cpu_commit_or_restore(FlatSpan committed, FlatSpan current, FlatSpan accepted, Stream& stream) {
  stream.host([committed, current, accepted] {
    const bool kept = *static_cast<const std::int32_t*>(accepted.data) != 0;
    const FlatSpan from = kept ? current : committed;
    const FlatSpan to = kept ? committed : current;
    if (from.count > 0) std::memcpy(to.data, from.data, from.bytes());
  });
}

void cpu_accept(const std::int32_t* skip, FlatSpan accepted, Stream& stream) {
  stream.host([skip, accepted] { *static_cast<std::int32_t*>(accepted.data) = *skip == 0 ? 1 : 0; });
}

void cpu_add_residual(FlatSpan gradient, FlatSpan residual, FlatSpan values, float factor, FlatSpan accepted,
                      FlatSpan bad, Stream& stream) {
  if (factor == 0) {
    cpu_commit_or_restore(residual, values, accepted, stream);
    return;
  }
  stream.host([=] {
    const bool kept = *static_cast<const std::int32_t*>(accepted.data) != 0;
    float *const e = residual.as<float>().data(), *const p = values.as<float>().data();
    bad.as<std::int64_t>()[0] +=
        add_residual_tile(gradient.as<float>().data(), factor, kept ? p : e, e, p, gradient.count);
  });
}

void cpu_scaled(FlatSpan from, FlatSpan to, float factor, FlatSpan bad, Stream& stream) {
  stream.host([=] {
    const std::int64_t found = scale_tile(from.as<float>().data(), to.as<float>().data(), factor, from.count);
    if (bad.count == 1) *static_cast<std::int64_t*>(bad.data) += found;
  });
}

void cpu_clear_if(FlatSpan x, FlatSpan flag, Stream& stream) {
  stream.host([=] {
    if (*static_cast<const std::int64_t*>(flag.data) != 0) std::memset(x.data, 0, x.bytes());
  });
}

void cpu_pick(FlatSpan values, FlatSpan indices, FlatSpan picked, Stream& stream) {
  stream.host([=] {
    const float* x = values.as<float>().data();
    float* out = picked.as<float>().data();
    const auto places = indices.as<std::int32_t>();
    for (std::size_t j = 0; j < places.size(); ++j) out[j] = x[places[j]];
  });
}

void cpu_clear_at(FlatSpan values, FlatSpan indices, Stream& stream) {
  if (indices.count == 0) return;
  stream.host([=] {
    float* x = values.as<float>().data();
    for (const std::int32_t place : indices.as<std::int32_t>()) x[place] = 0;
  });
}

void cpu_place(FlatSpan placed, FlatSpan indices, FlatSpan values, Stream& stream) {
  stream.host([=] {
    float* x = values.as<float>().data();
    const float* from = placed.as<float>().data();
    const auto places = indices.as<std::int32_t>();
    for (std::size_t j = 0; j < places.size(); ++j) x[places[j]] = from[j];
  });
}

void cpu_draw(Runs runs, std::uint32_t key, FlatSpan indices, Stream& stream) {
  stream.host([runs = std::move(runs), key, indices] {
    std::int32_t* out = indices.as<std::int32_t>().data();
    for (const Selection& run : runs->list) {
      for (std::int64_t j = 0; j < run.keep; ++j) {
        const std::int64_t begin = run.count * j / run.keep;
        const std::int64_t length = run.count * (j + 1) / run.keep - begin;
        const std::uint64_t random = random_bits(key, static_cast<std::uint32_t>(run.first + begin));
        const auto step = static_cast<std::int64_t>(random * static_cast<std::uint64_t>(length) >> 32);
        *out++ = static_cast<std::int32_t>(run.first + begin + step);
      }
    }
  });
}

void cpu_add_at(FlatSpan picked, FlatSpan indices, FlatSpan values, float factor, Stream& stream) {
  stream.host([=] {
    float* x = values.as<float>().data();
    const float* add = picked.as<float>().data();
    const auto places = indices.as<std::int32_t>();
    for (std::size_t j = 0; j < places.size(); ++j) x[places[j]] += factor * add[j];
  });
}

}  // namespace lockstep::comm
