// NCCL as a transport: a transfer is one group of sends and receives, so every schedule's rounds run over it;
// the library's own all-reduce is ncclAllReduce. On one node, memory that this transport lends is a
// symmetric window, which lets ncclAllReduce read peers directly. Groups of ranks have their own
// communicators.
#include <algorithm>
#include <atomic>
#include <bit>
#include <cstdlib>
#include <optional>
#include <set>
#include <tuple>
#include <utility>
#include <vector>

#include "comm/collectives.h"
#include "comm/nccl/communicator.h"
#include "comm/nccl/watch.h"
#include "comm/rank_group.h"
#include "comm/worlds.h"
#include "core/cuda/cuda.h"
#include "core/device/backends.h"
#include "core/error.h"
#include "core/random.h"

namespace lockstep::comm {

namespace {

using lockstep::cuda::native;

std::optional<ncclDataType_t> nccl_type(Dtype dtype) {
  switch (dtype) {
    case Dtype::f64:
      return ncclFloat64;
    case Dtype::f32:
      return ncclFloat32;
    case Dtype::bf16:
      return ncclBfloat16;
    case Dtype::f16:
      return ncclFloat16;
    case Dtype::i64:
      return ncclInt64;
    case Dtype::i32:
      return ncclInt32;
    case Dtype::u8:
      return ncclUint8;
    default:
      return std::nullopt;
  }
}

/// Whether NCCL's symmetric kernels, which read registered memory of peers, beat its rings: measured on two
/// GPUs joined by NVLink (docs/benchmarks/gpus.md).
bool worth_symmetric(std::size_t bytes) {
  return bytes <= 32 << 10 || (bytes > 2 << 20 && bytes <= 32 << 20);
}

/// What a transport has in common with its duplicates and groups.
struct NcclJob {
  World& world;
  Topology topology;
  TransportSite site;
  CommunicatorOptions options;
  std::shared_ptr<CommunicatorFamily> family = std::make_shared<CommunicatorFamily>();
};

class NcclTransport final : public Transport, public ChunkLibrary, public Splittable {
 public:
  using MakeCommunicator = std::function<std::shared_ptr<Communicator>()>;

  /// Collective over the world, of whose ranks `members` are in this transport.
  NcclTransport(std::shared_ptr<NcclJob> job, std::vector<int> members, int rank, MakeCommunicator make)
      : job_(std::move(job)),
        members_(std::move(members)),
        rank_(rank),
        post_(job_->world.watchpost()),
        communicator_(connected("initialisation", std::move(make))),
        watch_(communicator_, job_->family, post_, job_->world.rank(), job_->site) {}

  [[nodiscard]] int rank() const noexcept override { return rank_; }
  [[nodiscard]] int size() const noexcept override { return static_cast<int>(members_.size()); }
  [[nodiscard]] Topology topology() const override { return topology_of(members_, job_->topology); }
  [[nodiscard]] bool capturable() const noexcept override { return true; }
  [[nodiscard]] Traffic traffic() const noexcept override { return {messages_.load(), bytes_.load()}; }

  void transfer(std::span<const Send> sends, std::span<const Recv> receives, const Operation& operation,
                Stream& stream) override {
    std::vector<Send> outgoing;
    std::vector<Recv> incoming;
    bool first = false;
    for (const Send& send : sends) {
      if (send.data.count == 0) continue;
      outgoing.push_back(send);
      first |= first_use(Use::send, send.to, send.data);
      ++messages_;
      bytes_ += static_cast<std::int64_t>(send.data.bytes());
    }
    for (const Recv& receive : receives) {
      if (receive.data.count == 0) continue;
      incoming.push_back(receive);
      first |= first_use(Use::receive, receive.from, receive.data);
    }
    watched(
        operation, stream, communicator_, first,
        [outgoing = std::move(outgoing), incoming = std::move(incoming)](ncclComm_t comm, cudaStream_t on) {
          check_nccl(ncclGroupStart(), "ncclGroupStart");
          for (const auto& [to, data] : outgoing)
            check_nccl(ncclSend(data.data, data.bytes(), ncclUint8, to, comm, on), "ncclSend");
          for (const auto& [from, data] : incoming)
            check_nccl(ncclRecv(data.data, data.bytes(), ncclUint8, from, comm, on), "ncclRecv");
          check_nccl(ncclGroupEnd(), "ncclGroupEnd");
        });
  }

  bool library_sum(FlatSpan data, const Operation& operation, Stream& stream) override {
    const std::optional<ncclDataType_t> type = nccl_type(data.dtype);
    if (!type) return false;
    // NCCL reads registered memory directly wherever its communicator knows it, also where rings are faster.
    const bool ring = plain_ != nullptr && !worth_symmetric(data.bytes());
    const bool first = first_use(ring ? Use::plain_sum : Use::sum, 0, data);
    watched(operation, stream, ring ? plain_ : communicator_, first,
            [data, type](ncclComm_t sums, cudaStream_t on) {
              check_nccl(ncclAllReduce(data.data, data.data, static_cast<std::size_t>(data.count), *type,
                                       ncclSum, sums, on),
                         "ncclAllReduce", sums);
            });
    return true;
  }

  [[nodiscard]] ChunkLibrary* chunk_library() noexcept override { return this; }

  bool reduce_scatter(FlatSpan data, const Operation& operation, Stream& stream) override {
    const std::optional<ncclDataType_t> type = nccl_type(data.dtype);
    if (!type) return false;
    watched(operation, stream, plain_ != nullptr ? plain_ : communicator_,
            first_use(Use::reduce_scatter, 0, data),
            [data, own = own_chunk(data), type = *type](ncclComm_t comm, cudaStream_t on) {
              check_nccl(ncclReduceScatter(data.data, own.data, static_cast<std::size_t>(own.count), type,
                                           ncclSum, comm, on),
                         "ncclReduceScatter", comm);
            });
    return true;
  }

  bool all_gather(FlatSpan data, const Operation& operation, Stream& stream) override {
    const std::optional<ncclDataType_t> type = nccl_type(data.dtype);
    if (!type) return false;
    watched(
        operation, stream, plain_ != nullptr ? plain_ : communicator_, first_use(Use::all_gather, 0, data),
        [data, own = own_chunk(data), type = *type](ncclComm_t comm, cudaStream_t on) {
          check_nccl(ncclAllGather(own.data, data.data, static_cast<std::size_t>(own.count), type, comm, on),
                     "ncclAllGather", comm);
        });
    return true;
  }

  void watch(const Operation& operation, const Event& begin, const Event& end, Stream& stream) override {
    watch_.add(of_group(operation), begin, end, stream);
  }

  [[nodiscard]] Memory shared_memory(std::size_t bytes) override {
    if (!job_->options.register_memory || bytes == 0) return {};
    if (plain_ == nullptr && size() > 1) {
      plain_ = connected("initialisation", split_by(0));
      watch_.add(plain_);
    }
    return connected<Memory>("buffer registration",
                             [owner = communicator_, bytes, device = job_->site.device] {
                               return owner->allocate_window(bytes, device);
                             });
  }

  [[nodiscard]] std::unique_ptr<Transport> duplicate() override { return split(rank_order(size()), rank_); }

  [[nodiscard]] std::unique_ptr<Transport> split(std::vector<int> ranks, int rank) override {
    const int colour = ranks.front();
    for (int& each : ranks) each = members_[static_cast<std::size_t>(each)];
    return std::make_unique<NcclTransport>(job_, std::move(ranks), rank, split_by(colour));
  }

 private:
  enum class Use : std::uint8_t { send, receive, sum, plain_sum, reduce_scatter, all_gather };

  [[nodiscard]] FlatSpan own_chunk(FlatSpan data) const {
    const std::int64_t count = data.count / size();
    return data.part(rank() * count, count);
  }

  /// NCCL connects lazily, in the first call that needs a peer or an algorithm. It selects the latter by
  /// dtype and size.
  bool first_use(Use use, int peer, const FlatSpan& data) {
    const bool message = use == Use::send || use == Use::receive;  // their sizes may vary in every step
    return used_.emplace(use, peer, data.dtype, message ? std::bit_ceil(data.bytes()) : data.bytes()).second;
  }

  [[nodiscard]] MakeCommunicator split_by(int colour) const {
    return [parent = communicator_, colour, options = job_->options] {
      return std::make_shared<Communicator>(*parent, colour, options);
    };
  }

  /// The result of a call in which NCCL waits for other ranks.
  template <class Result>
  Result connected(std::string_view name, std::function<Result()> call) {
    const auto result = std::make_shared<Result>();
    job_->family->connect({.name = name}, job_->site, post_.get(),
                          [result, call = std::move(call)] { *result = call(); });
    return std::move(*result);
  }

  /// The report of a timeout then blames only members.
  [[nodiscard]] Operation of_group(Operation operation) const {
    if (size() < job_->world.size()) operation.group = members_;
    return operation;
  }

  /// Captured work has no events of its own: whoever launches the graph tells watch() of the whole.
  template <class Enqueue>
  void watched(const Operation& operation, Stream& stream, const std::shared_ptr<Communicator>& communicator,
               bool connects, Enqueue enqueue) {
    CommunicatorFamily& family = *job_->family;
    family.failure().propagate_to(cuda::stream_failure(stream));
    if (const auto error = family.failure().get()) throw Error(*error);
    const cudaStream_t on = native(stream);
    cudaStreamCaptureStatus capturing = cudaStreamCaptureStatusNone;
    cuda::check(cudaStreamIsCapturing(on, &capturing), "cudaStreamIsCapturing");
    const bool eager = capturing == cudaStreamCaptureStatusNone;
    const Event begin = eager ? stream.record() : Event();
    auto call = [communicator, enqueue = std::move(enqueue), on] {
      communicator->use([&](ncclComm_t comm) { enqueue(comm, on); });
    };
    if (connects) {
      family.connect(of_group(operation), job_->site, post_.get(), std::move(call));
    } else {
      call();
    }
    if (eager) watch(operation, begin, stream.record(), stream);
  }

  std::shared_ptr<NcclJob> job_;
  std::vector<int> members_;  ///< their ranks in the world
  int rank_;
  std::shared_ptr<Watchpost> post_;
  std::shared_ptr<Communicator> communicator_;
  std::shared_ptr<Communicator> plain_;  ///< knows no registered memory; null until some was lent
  std::set<std::tuple<Use, int, Dtype, std::size_t>> used_;
  std::atomic<std::int64_t> messages_{0};
  std::atomic<std::int64_t> bytes_{0};
  NcclWatch watch_;  // dies first: its operations refer to members_
};

/// Collective. Whether any two ranks use the same GPU.
bool ranks_share_gpu(const World& world, Device device, Control& control) {
  const std::string gpu = backend_of(device).identity(device) + " on " + world.host();
  std::vector<std::int64_t> gpus = control.gather(static_cast<std::int64_t>(name_hash(gpu)));
  std::ranges::sort(gpus);
  return std::ranges::adjacent_find(gpus) != gpus.end();
}

/// NCCL accepts several ranks on one GPU only if it takes them for different hosts. It reads these variables
/// once, in its first call.
void pose_as_separate_host(const World& world) {
  ::setenv("NCCL_HOSTID", (world.host() + "-rank-" + std::to_string(world.rank())).c_str(), 1);
  if (world.local_size() < world.size()) return;
  ::setenv("NCCL_NET", "Socket", 0);
  ::setenv("NCCL_SOCKET_IFNAME", "lo", 0);
}

/// Rank 0's id on every rank.
ncclUniqueId shared_id(Control& control) {
  ncclUniqueId id{};
  if (control.rank() == 0) check_nccl(ncclGetUniqueId(&id), "ncclGetUniqueId");
  const std::string text = control.broadcast(std::string(id.internal, sizeof id.internal));
  std::copy(text.begin(), text.end(), id.internal);
  return id;
}

}  // namespace

std::unique_ptr<Transport> make_nccl_transport(const Options& options, World& world,
                                               const TransportSite& site) {
  if (site.device.kind != DeviceKind::cuda)
    throw Error(Fault::config, "transport 'nccl' requires a GPU, but the device is the CPU",
                "set transport: auto, or device: cuda");
  cuda::use(site.device);
  std::unique_ptr<Transport> host = world.transport(site.deadline_s);
  const Topology topology = host->topology();
  Control control(std::move(host));
  const bool shared = ranks_share_gpu(world, site.device, control);
  if (shared) pose_as_separate_host(world);
  // NCCL has no symmetric all-reduce across hosts, so a window and its second communicator would be wasted.
  const bool windows = options.boolean("register") && topology.nodes() == 1 && !shared && nccl_has_windows();
  const CommunicatorOptions wanted{static_cast<int>(options.integer("min_ctas")),
                                   static_cast<int>(options.integer("max_ctas")), windows};
  return std::make_unique<NcclTransport>(
      std::make_shared<NcclJob>(NcclJob{world, topology, site, wanted}), rank_order(world.size()),
      world.rank(), [id = shared_id(control), rank = world.rank(), ranks = world.size(), wanted] {
        return std::make_shared<Communicator>(id, rank, ranks, wanted);
      });
}

}  // namespace lockstep::comm
