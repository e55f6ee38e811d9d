#include "comm/nccl/communicator.h"

#include <spdlog/fmt/fmt.h>

#include <chrono>

#include "core/cuda/cuda.h"
#include "core/error.h"
#include "core/round_up.h"

// Missing in older versions of NCCL, beside which this library must still load: see nccl_has_windows().
#pragma weak ncclMemAlloc
#pragma weak ncclMemFree
#pragma weak ncclCommWindowRegister
#pragma weak ncclCommWindowDeregister

namespace lockstep::comm {

namespace {

constexpr int kMostCtas = 64;  // NCCL's MAXCHANNELS
/// An enqueue takes microseconds. A call that takes this long waits for a peer, and only an abort can end it.
constexpr auto kStuckCall = std::chrono::seconds(2);

ncclConfig_t config_of(const CommunicatorOptions& options) {
  ncclConfig_t config = NCCL_CONFIG_INITIALIZER;  // an older NCCL reads only the fields that it knows
  config.blocking = 1;
  if (options.min_ctas > 0) {
    config.minCTAs = options.min_ctas;
    config.maxCTAs = kMostCtas;  // NCCL compares the two before it fills in its defaults
  }
  if (options.max_ctas > 0) config.maxCTAs = options.max_ctas;
  if (config.minCTAs > config.maxCTAs)
    throw Error(Fault::config,
                fmt::format("the transport's min_ctas ({}) exceeds its max_ctas ({})", options.min_ctas,
                            options.max_ctas),
                "lower min_ctas, or set max_ctas to 0");
  return config;
}

}  // namespace

void check_nccl(ncclResult_t result, const char* call, ncclComm_t comm) {
  if (result == ncclSuccess || result == ncclInProgress) return;
  const char* more = ncclGetLastError(comm);
  const Error error(Fault::communication,
                    fmt::format("{} failed: {}{}{}", call, ncclGetErrorString(result),
                                more != nullptr && *more != 0 ? ": " : "", more != nullptr ? more : ""),
                    "rerun with NCCL_DEBUG=INFO for details");
  throw cuda::library_error(error);
}

Communicator::Communicator(const ncclUniqueId& id, int rank, int ranks, const CommunicatorOptions& options) {
  ncclConfig_t config = config_of(options);
  check_nccl(ncclCommInitRankConfig(&comm_, ranks, id, rank, &config), "ncclCommInitRank");
}

Communicator::Communicator(Communicator& parent, int colour, const CommunicatorOptions& options) {
  ncclConfig_t config = config_of(options);
  parent.use([&](ncclComm_t whole) {
    int rank = 0;
    check_nccl(ncclCommUserRank(whole, &rank), "ncclCommUserRank");
    check_nccl(ncclCommSplit(whole, colour, rank, &comm_, &config), "ncclCommSplit", whole);
  });
}

Communicator::~Communicator() {
  if (!aborted_ && !abandoned_ && comm_ != nullptr) ncclCommDestroy(comm_);
}

void Communicator::use(const std::function<void(ncclComm_t)>& call) {
  const std::lock_guard lock(mutex_);
  if (aborted_)
    throw Error(Fault::communication, "the NCCL communicator was aborted after a timeout or an error");
  call(comm_);
}

Memory Communicator::allocate_window(std::size_t bytes, Device device) {
  constexpr std::size_t kPage = 4096;  // windows are whole pages
  const std::size_t whole = round_up(bytes, kPage);
  void* data = nullptr;
  check_nccl(ncclMemAlloc(&data, whole), "ncclMemAlloc");
  cuda::check(cudaMemset(data, 0, whole), "cudaMemset");
  cuda::check(cudaDeviceSynchronize(), "cudaMemset");
  ncclWindow_t window = nullptr;
  use([&](ncclComm_t comm) {
    check_nccl(ncclCommWindowRegister(comm, data, whole, &window, NCCL_WIN_COLL_SYMMETRIC),
               "ncclCommWindowRegister (disabled by the transport's setting register: false)");
  });
  return Memory(data, bytes, device, [self = shared_from_this(), window](void* block) {
    if (window != nullptr) self->deregister(window);
    static_cast<void>(ncclMemFree(block));
  });
}

/// An abort has removed all windows. After abandon(), a call that is stuck may hold the lock.
void Communicator::deregister(ncclWindow_t window) noexcept {
  if (aborted_ || abandoned_) return;
  const std::lock_guard lock(mutex_);
  if (!aborted_) static_cast<void>(ncclCommWindowDeregister(comm_, window));
}

void Communicator::abort() noexcept {
  if (aborted_.exchange(true)) return;
  // No thread may be inside NCCL while it frees the communicator. Whoever takes the lock later sees the flag.
  if (mutex_.try_lock_for(kStuckCall)) mutex_.unlock();
  ncclCommAbort(comm_);
}

ncclResult_t Communicator::asynchronous_error() const noexcept {
  const std::unique_lock lock(mutex_, std::try_to_lock);
  if (!lock.owns_lock() || aborted_) return ncclSuccess;
  ncclResult_t error = ncclSuccess;
  if (ncclCommGetAsyncError(comm_, &error) != ncclSuccess) return ncclInternalError;
  return error == ncclInProgress ? ncclSuccess : error;
}

bool nccl_has_windows() {
  int version = 0;
  return ncclGetVersion(&version) == ncclSuccess && version >= NCCL_VERSION(2, 27, 0);
}

std::string nccl_version() {
  int version = 0;
  if (ncclGetVersion(&version) != ncclSuccess) return "unknown";
  return fmt::format("{}.{}.{}", version / 10000, version / 100 % 100, version % 100);
}

}  // namespace lockstep::comm
