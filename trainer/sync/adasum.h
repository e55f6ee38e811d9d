// The Adasum of two gradients or parameter deltas: Maleki et al., "Scaling Distributed Training with Adaptive
// Summation", MLSys 2021.
#pragma once

#include <span>

namespace lockstep::trainer {

/// sum = (1 - a.b / 2|a|^2) a + (1 - a.b / 2|b|^2) b: the mean if they are parallel, the sum if orthogonal.
/// `sum` may alias a or b. Bitwise commutative.
void add_adaptively(std::span<const float> a, std::span<const float> b, std::span<float> sum);

}  // namespace lockstep::trainer
