// Newton and Schulz's iteration toward orthogonal matrices, as three batched products for all matrices of one
// shape.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "core/device/device.h"
#include "core/device/memory.h"
#include "core/device/stream.h"
#include "core/dtype.h"
#include "models/ops/cuda/product.h"

namespace lockstep::trainer::cuda {

/// Equal matrices, one after another in scratch memory, from element `place` on.
struct EqualMatrices {
  std::int64_t rows = 0, columns = 0, place = 0, count = 0;
};

/// Elements from row to row: whole 16 bytes of bf16, as products like them.
[[nodiscard]] std::int64_t padded_row(std::int64_t columns);

class NewtonSchulz {
 public:
  /// Allocates; not while a step is recorded.
  NewtonSchulz(const std::vector<EqualMatrices>& shapes, Dtype dtype, Device device);
  /// Enqueues `iterations` on all matrices in x, each of norm 1 at most. Leaves the results in x, smaller by
  /// kSchulzA to the power of iterations; `next` is scratch memory of the same size. What pads rows stays
  /// zero.
  void run(Memory& x, Memory& next, int iterations, Stream& stream);

 private:
  struct Shape {
    EqualMatrices matrices;
    models::cuda::Product gram, square, apply;
  };
  /// Small products leave most of a GPU idle, so shapes take turns on a few streams.
  struct Lane {
    Memory gram, square, workspace;
    std::unique_ptr<Stream> stream;  ///< null: the one that the step runs on
  };
  [[nodiscard]] Shape planned(const EqualMatrices& matrices) const;
  void make_lanes();
  void iterate(const Shape& shape, const Lane& lane, const Memory& x, const Memory& next, int iterations,
               Stream& stream) const;

  Dtype dtype_;
  Device device_;
  std::vector<Shape> shapes_;
  std::vector<Lane> lanes_;
};

}  // namespace lockstep::trainer::cuda
