// A hand-written DataSource with two inputs and two targets, each partly masked in its own pattern.
#pragma once

#include <cmath>
#include <cstdint>

#include "data/source.h"

namespace lockstep::trainer {

/// A number in [-1, 1].
inline float wave(std::int64_t i) { return static_cast<float>(i * 37 % 23 - 11) / 11; }

class TwoInputs final : public data::IndexedSource {
 public:
  explicit TwoInputs(std::int64_t samples, std::int64_t classes = 3)
      : IndexedSource({.name = "waves",
                       .samples = samples,
                       .features = {{"a", Dtype::f32, {3}},
                                    {"b", Dtype::f32, {2}},
                                    {"label", Dtype::i32, {}, classes},
                                    {"value", Dtype::f32, {1}}}}) {}

  void read(const data::Pick& pick, const data::LoaderOptions&,
            std::span<std::byte* const> tensors) const override {
    auto* a = reinterpret_cast<float*>(tensors[0]);
    auto* b = reinterpret_cast<float*>(tensors[1]);
    auto* label = reinterpret_cast<std::int32_t*>(tensors[2]);
    auto* value = reinterpret_cast<float*>(tensors[3]);
    for (const std::int64_t i : pick.samples) {
      for (std::int64_t k = 0; k < 3; ++k) a[k] = wave(i * i + 5 * k);
      for (std::int64_t k = 0; k < 2; ++k) b[k] = wave(3 * i + 7 * k);
      *label++ = i % 5 == 0 ? -100 : (a[0] > 0 ? 1 : 0) + (b[0] > 0 ? 1 : 0);
      *value++ = i % 3 == 0 ? NAN : a[1] - b[1];
      a += 3;
      b += 2;
    }
  }
};

}  // namespace lockstep::trainer
