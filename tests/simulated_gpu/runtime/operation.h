// The kernels of a library are machine code for a GPU, so they are skipped. values.cpp computes their results
// instead, for one operator of PyTorch at a time. An Operation records for values.cpp what the operator has
// done.
#pragma once

namespace simulated_gpu {

struct Operation {
  bool launched = false;   ///< a kernel was skipped, so the operator's later transfers move meaningless bytes
  bool read_back = false;  ///< the host has copied such bytes, typically the size of a result
};

/// The innermost operator that this thread is in, or null.
extern thread_local constinit Operation* operation;

}  // namespace simulated_gpu
