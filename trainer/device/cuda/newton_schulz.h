// Newton-Schulz orthogonalisation as three batched GEMMs over all matrices of the same shape.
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

/// Matrices of the same shape, contiguous in scratch memory from element `place`.
struct MatrixBatch {
  std::int64_t rows = 0, columns = 0, place = 0, count = 0;
};

/// The row stride in elements: a multiple of 16 bytes in bf16, for efficient GEMMs.
[[nodiscard]] std::int64_t padded_row(std::int64_t columns);

class NewtonSchulz {
 public:
  /// Allocates, so do not call during CUDA graph capture.
  NewtonSchulz(const std::vector<MatrixBatch>& shapes, Dtype dtype, Device device);
  /// Enqueues `iterations` iterations on all matrices in x, whose norms must be at most 1. Leaves the results
  /// in x, divided by kSchulzA^iterations. `next` is scratch memory of the same size. Row padding stays zero.
  void run(Memory& x, Memory& next, int iterations, Stream& stream);

 private:
  struct Shape {
    MatrixBatch matrices;
    models::cuda::Product gram, square, apply;
  };
  /// Small GEMMs leave most of a GPU idle, so shapes are distributed over a few streams.
  struct Lane {
    Memory gram, square, workspace;
    std::unique_ptr<Stream> stream;  ///< null: use the step's stream
  };
  [[nodiscard]] Shape planned(const MatrixBatch& matrices) const;
  void make_lanes();
  void iterate(const Shape& shape, const Lane& lane, const Memory& x, const Memory& next, int iterations,
               Stream& stream) const;

  Dtype dtype_;
  Device device_;
  std::vector<Shape> shapes_;
  std::vector<Lane> lanes_;
};

}  // namespace lockstep::trainer::cuda
