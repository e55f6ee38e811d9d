#include "comm/nccl/communicator.h"

#include <spdlog/fmt/fmt.h>

#include "core/cuda/cuda.h"
#include "core/error.h"

namespace lockstep::comm {

namespace {

constexpr int kMostCtas = 64;  // NCCL's MAXCHANNELS

ncclConfig_t config_of(const CommunicatorOptions& options) {
  ncclConfig_t config = NCCL_CONFIG_INITIALIZER;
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
                    "rerun with NCCL_DEBUG=INFO for details; NCCL does not support two ranks on one GPU");
  throw cuda::library_error(error);
}

Communicator::Communicator(const ncclUniqueId& id, int rank, int ranks, const CommunicatorOptions& options) {
  ncclConfig_t config = config_of(options);
  check_nccl(ncclCommInitRankConfig(&comm_, ranks, id, rank, &config), "ncclCommInitRank");
}

Communicator::Communicator(ncclComm_t parent, const CommunicatorOptions& options) {
  ncclConfig_t config = config_of(options);
  int rank = 0;
  check_nccl(ncclCommUserRank(parent, &rank), "ncclCommUserRank");
  check_nccl(ncclCommSplit(parent, 0, rank, &comm_, &config), "ncclCommSplit", parent);
}

Communicator::~Communicator() {
  const std::lock_guard lock(mutex_);
  if (!aborted_ && !abandoned_ && comm_ != nullptr) ncclCommDestroy(comm_);
}

ncclComm_t Communicator::get() const {
  if (aborted_)
    throw Error(Fault::communication, "the NCCL communicator was aborted after a timeout or an error");
  return comm_;
}

void Communicator::deregister(ncclWindow_t window) noexcept {
  if (!aborted_ && !abandoned_) static_cast<void>(ncclCommWindowDeregister(comm_, window));
}

void Communicator::abort() noexcept {
  if (aborted_.exchange(true)) return;
  const std::lock_guard lock(mutex_);
  ncclCommAbort(comm_);
}

ncclResult_t Communicator::asynchronous_error() const noexcept {
  const std::unique_lock lock(mutex_, std::try_to_lock);
  if (!lock.owns_lock() || aborted_) return ncclSuccess;
  ncclResult_t error = ncclSuccess;
  if (ncclCommGetAsyncError(comm_, &error) != ncclSuccess) return ncclInternalError;
  return error == ncclInProgress ? ncclSuccess : error;
}

std::string nccl_version() {
  int version = 0;
  if (ncclGetVersion(&version) != ncclSuccess) return "unknown";
  return fmt::format("{}.{}.{}", version / 10000, version / 100 % 100, version % 100);
}

}  // namespace lockstep::comm
