// An NCCL that only counts calls, so that tests of those who call it need no GPU.
#pragma once

#include <nccl.h>

#include <array>
#include <atomic>
#include <functional>
#include <string>

namespace lockstep::comm {

struct FakeNccl {
  std::atomic<int> destroyed = 0, aborted = 0, deregistered = 0;
  std::atomic<int> created = 0, registered = 0, sent = 0, version = NCCL_VERSION_CODE;
  /// Calls of all-reduce, reduce-scatter and all-gather, by the colour of the communicator.
  std::array<std::atomic<int>, 4> collectives{};
  std::atomic<ncclResult_t> asynchronous_error = ncclSuccess;
  std::string last_error;
  std::function<void()> in_abort;  ///< runs in each call of ncclCommAbort, if any
};
/// Of the test that runs; it sets a new one up.
inline FakeNccl* fake_nccl = nullptr;
/// The calling thread's last argument of cudaSetDevice.
inline thread_local int selected_gpu = -1;

}  // namespace lockstep::comm
