// The operations of [NCCL, "Collective Communication Functions", "Point To Point Communication Functions" and
// "Group Calls"]. Each is work on its stream, which ends when the peers have taken part, and no sooner than
// the link allows. The bytes that a rank sends are those of the bus bandwidth in [NCCL tests].
#include <cuda_bf16.h>
#include <cuda_fp16.h>

#include <algorithm>
#include <chrono>
#include <cstring>
#include <map>
#include <thread>
#include <utility>

#include "communicator.h"
#include "tests/simulated_gpu/runtime/hardware.h"
#include "tests/simulated_gpu/runtime/streams.h"

namespace simulated_gpu {
namespace {

/// Calls `visit` with a value of the type, and one of the type in which it is reduced.
template <class Visit>
auto with_type(ncclDataType_t type, const Visit& visit) {
  if (type == ncclInt8) return visit(std::int8_t{}, std::int8_t{});
  if (type == ncclInt32) return visit(std::int32_t{}, std::int32_t{});
  if (type == ncclUint32) return visit(std::uint32_t{}, std::uint32_t{});
  if (type == ncclInt64) return visit(std::int64_t{}, std::int64_t{});
  if (type == ncclUint64) return visit(std::uint64_t{}, std::uint64_t{});
  if (type == ncclFloat16) return visit(__half{}, float{});
  if (type == ncclBfloat16) return visit(__nv_bfloat16{}, float{});
  if (type == ncclFloat32) return visit(float{}, float{});
  if (type == ncclFloat64) return visit(double{}, double{});
  return visit(std::uint8_t{}, std::uint8_t{});
}

std::size_t bytes_of(std::size_t count, ncclDataType_t type) {
  return count * with_type(type, [](auto value, auto) { return sizeof value; });
}

/// Reduces the contributions of all ranks in rank order, so all get the same bits. Like a ring, it rounds to
/// the data type after each one.
template <class T, class Wide>
void reduce(std::span<const T> all, std::span<T> result, ncclRedOp_t op) {
  const std::size_t count = result.size();
  for (std::size_t i = 0; i < count; ++i) {
    T value = all[i];
    for (std::size_t at = i + count; at < all.size(); at += count) {
      const auto a = static_cast<Wide>(value), b = static_cast<Wide>(all[at]);
      const auto sum = static_cast<Wide>(op == ncclProd ? a * b : a + b);
      value = static_cast<T>(op == ncclMax ? std::max(a, b) : op == ncclMin ? std::min(a, b) : sum);
    }
    const std::size_t ranks = all.size() / count;
    result[i] = op == ncclAvg ? static_cast<T>(static_cast<Wide>(value) / static_cast<Wide>(ranks)) : value;
  }
}

/// The transfers and the reduction that one rank performs in an operation.
struct Plan {
  std::vector<Transfer> transfers;
  std::size_t link_bytes = 0;
  std::span<std::byte> reduced;  ///< the result; each rank contributes one piece of this size
  ncclDataType_t type = ncclUint8;
  ncclRedOp_t op = ncclSum;

  void add(int peer, bool sends, const void* address, std::size_t offset, std::size_t bytes) {
    transfers.push_back({peer, sends, {static_cast<std::byte*>(const_cast<void*>(address)) + offset, bytes}});
  }
};

/// Waits until the peers have begun the operation. Each transfer and its match exchange one byte each way.
bool meet(const Plan& plan, Fabric& fabric) {
  std::byte ignored{};
  std::vector<Transfer> greetings;
  for (const Transfer& each : plan.transfers)
    for (const bool sends : {true, false}) greetings.push_back({each.peer, sends, {&ignored, 1}});
  return fabric.exchange(std::move(greetings));
}

void execute(Plan plan, Fabric& fabric) {
  const auto ranks = static_cast<std::size_t>(fabric.size), piece = plan.reduced.size();
  std::vector<std::byte> pieces(moves(piece) ? ranks * piece : 0);
  for (std::size_t peer = 0; piece > 0 && peer < ranks; ++peer)
    plan.add(static_cast<int>(peer), false, pieces.data(), pieces.empty() ? 0 : peer * piece, piece);
  if (!meet(plan, fabric)) return;
  const auto began = std::chrono::steady_clock::now();
  std::erase_if(plan.transfers, [](const Transfer& each) { return !moves(each.bytes.size()); });
  if (!fabric.exchange(std::move(plan.transfers))) return;
  if (!pieces.empty()) {
    with_type(plan.type, [&]<class T, class Wide>(T, Wide) {
      reduce<T, Wide>({reinterpret_cast<const T*>(pieces.data()), pieces.size() / sizeof(T)},
                      {reinterpret_cast<T*>(plan.reduced.data()), piece / sizeof(T)}, plan.op);
    });
  }
  const auto bytes = static_cast<std::int64_t>(plan.link_bytes);
  counters.bytes_sent += bytes;
  if (const std::int64_t mb_s = hardware.link_mb_s; mb_s > 0)
    std::this_thread::sleep_until(began + std::chrono::microseconds(bytes / mb_s));
}

/// Enqueues an operation on `stream`. The operations of a communicator run in the order of their calls, even
/// on different streams.
ncclResult_t launch(ncclComm_t comm, cudaStream_t stream, Plan plan) {
  if (hardware.nccl_call != 0) return static_cast<ncclResult_t>(hardware.nccl_call);
  if (std::cmp_greater_equal(static_cast<int>(plan.op), static_cast<int>(ncclNumOps)))
    return ncclInvalidArgument;
  const bool captured = resolve(stream).captured();
  if (!captured) cudaStreamWaitEvent(stream, comm->last_operation, 0);
  enqueue(stream, [plan = std::move(plan), fabric = comm->fabric] { execute(plan, *fabric); });
  if (!captured) cudaEventRecord(comm->last_operation, stream);
  return ncclSuccess;
}

thread_local int group_depth = 0;
thread_local std::map<std::pair<ncclComm_t, cudaStream_t>, Plan> grouped;

/// Adds a send or a receive to the current group, whose transfers progress together.
ncclResult_t point_to_point(const Transfer& transfer, ncclComm_t comm, cudaStream_t stream) {
  ncclGroupStart();
  Plan& plan = grouped[{comm, stream}];
  plan.transfers.push_back(transfer);
  if (transfer.sends && transfer.peer != comm->fabric->rank) plan.link_bytes += transfer.bytes.size();
  return ncclGroupEnd();
}

/// Returns a plan that sends `bytes` to each rank, from offsets that are `stride` apart.
Plan to_all(ncclComm_t comm, const void* from, std::size_t bytes, std::size_t stride) {
  Plan plan;
  const auto ranks = static_cast<std::size_t>(comm->fabric->size);
  for (std::size_t peer = 0; peer < ranks; ++peer)
    plan.add(static_cast<int>(peer), true, from, peer * stride, bytes);
  plan.link_bytes = (ranks - 1) * bytes;
  return plan;
}

Plan from_all(Plan plan, ncclComm_t comm, void* to, std::size_t bytes) {
  for (int peer = 0; peer < comm->fabric->size; ++peer)
    plan.add(peer, false, to, static_cast<std::size_t>(peer) * bytes, bytes);
  return plan;
}

Plan reducing(Plan plan, void* to, std::size_t bytes, ncclDataType_t type, ncclRedOp_t op) {
  plan.reduced = {static_cast<std::byte*>(to), bytes};
  plan.type = type;
  plan.op = op;
  return plan;
}

}  // namespace

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
extern "C" {

ncclResult_t ncclGroupStart() {
  ++group_depth;
  return ncclSuccess;
}
ncclResult_t ncclGroupEnd() {
  if (group_depth == 0) return ncclInvalidUsage;
  ncclResult_t result = ncclSuccess;
  if (--group_depth > 0) return result;
  for (auto& [where, plan] : std::exchange(grouped, {}))
    result = std::max(result, launch(where.first, where.second, std::move(plan)));
  return result;
}

ncclResult_t ncclSend(const void* from, std::size_t count, ncclDataType_t type, int peer, ncclComm_t comm,
                      cudaStream_t stream) {
  auto* const bytes = static_cast<std::byte*>(const_cast<void*>(from));
  return point_to_point({peer, true, {bytes, bytes_of(count, type)}}, comm, stream);
}
ncclResult_t ncclRecv(void* to, std::size_t count, ncclDataType_t type, int peer, ncclComm_t comm,
                      cudaStream_t stream) {
  return point_to_point({peer, false, {static_cast<std::byte*>(to), bytes_of(count, type)}}, comm, stream);
}

ncclResult_t ncclAllReduce(const void* from, void* to, std::size_t count, ncclDataType_t type, ncclRedOp_t op,
                           ncclComm_t comm, cudaStream_t stream) {
  const std::size_t bytes = bytes_of(count, type);
  Plan plan = to_all(comm, from, bytes, 0);
  plan.link_bytes = 2 * plan.link_bytes / static_cast<std::size_t>(comm->fabric->size);
  return launch(comm, stream, reducing(std::move(plan), to, bytes, type, op));
}
ncclResult_t ncclReduceScatter(const void* from, void* to, std::size_t count, ncclDataType_t type,
                               ncclRedOp_t op, ncclComm_t comm, cudaStream_t stream) {
  const std::size_t bytes = bytes_of(count, type);
  return launch(comm, stream, reducing(to_all(comm, from, bytes, bytes), to, bytes, type, op));
}
ncclResult_t ncclReduce(const void* from, void* to, std::size_t count, ncclDataType_t type, ncclRedOp_t op,
                        int root, ncclComm_t comm, cudaStream_t stream) {
  Plan plan;
  plan.link_bytes = bytes_of(count, type);
  plan.add(root, true, from, 0, plan.link_bytes);
  return launch(comm, stream, reducing(plan, to, comm->fabric->rank == root ? plan.link_bytes : 0, type, op));
}
ncclResult_t ncclAllGather(const void* from, void* to, std::size_t count, ncclDataType_t type,
                           ncclComm_t comm, cudaStream_t stream) {
  const std::size_t bytes = bytes_of(count, type);
  return launch(comm, stream, from_all(to_all(comm, from, bytes, 0), comm, to, bytes));
}
ncclResult_t ncclAlltoAll(const void* from, void* to, std::size_t count, ncclDataType_t type, ncclComm_t comm,
                          cudaStream_t stream) {
  const std::size_t bytes = bytes_of(count, type);
  return launch(comm, stream, from_all(to_all(comm, from, bytes, bytes), comm, to, bytes));
}
ncclResult_t ncclGather(const void* from, void* to, std::size_t count, ncclDataType_t type, int root,
                        ncclComm_t comm, cudaStream_t stream) {
  Plan plan;
  plan.link_bytes = bytes_of(count, type);
  plan.add(root, true, from, 0, plan.link_bytes);
  return launch(comm, stream, comm->fabric->rank == root ? from_all(plan, comm, to, plan.link_bytes) : plan);
}
ncclResult_t ncclBroadcast(const void* from, void* to, std::size_t count, ncclDataType_t type, int root,
                           ncclComm_t comm, cudaStream_t stream) {
  const std::size_t bytes = bytes_of(count, type);
  Plan plan = comm->fabric->rank == root ? to_all(comm, from, bytes, 0) : Plan();
  plan.add(root, false, to, 0, bytes);
  plan.link_bytes = bytes;
  return launch(comm, stream, std::move(plan));
}
ncclResult_t ncclBcast(void* buffer, std::size_t count, ncclDataType_t type, int root, ncclComm_t comm,
                       cudaStream_t stream) {
  return ncclBroadcast(buffer, buffer, count, type, root, comm, stream);
}

}  // extern "C"
// NOLINTEND(readability-inconsistent-declaration-parameter-name)

}  // namespace simulated_gpu
