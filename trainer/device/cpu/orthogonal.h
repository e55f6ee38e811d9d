// Newton-Schulz orthogonalisation on the CPU: keeps the singular vectors and moves all singular values close
// to 1. Results are bitwise identical on all CPUs with AVX2 or wider, so replicas stay in sync.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

namespace lockstep::trainer {

class Orthogonal {
 public:
  /// Orthogonalises a row-major matrix in place; a zero matrix stays zero. Buffers are reused across calls.
  void apply(std::span<float> matrix, std::int64_t rows, std::int64_t columns, int iterations);

 private:
  void load(std::span<const float> matrix, std::int64_t rows, std::int64_t columns);
  void store(std::span<float> matrix, std::int64_t rows, std::int64_t columns) const;
  /// One iteration, from x_ to x_.
  void iterate();

  // x_ is stored as a tall matrix, with its rows zero-padded to a multiple of the vector width.
  std::int64_t down_ = 0, across_ = 0;
  std::vector<float> x_, next_, gram_, square_, strips_;
};

}  // namespace lockstep::trainer
