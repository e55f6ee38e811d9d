// NCCL as a transport: a transfer is one group of sends and receives, so every schedule's rounds run over it;
// the library's own all-reduce is ncclAllReduce. Memory that this transport lends is allocated by NCCL and
// registered as a symmetric window, which lets ncclAllReduce read peers directly.
#include <atomic>
#include <bit>
#include <optional>
#include <set>
#include <tuple>
#include <utility>
#include <vector>

#include "comm/collectives.h"
#include "comm/nccl/communicator.h"
#include "comm/nccl/watch.h"
#include "comm/worlds.h"
#include "core/cuda/cuda.h"
#include "core/error.h"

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
/// GPUs joined by NVLink (docs/benchmarks-communication.md).
bool worth_symmetric(std::size_t bytes) {
  return bytes <= 32 << 10 || (bytes > 2 << 20 && bytes <= 32 << 20);
}

class NcclTransport final : public Transport, public ChunkLibrary {
 public:
  /// Collective. `origin` is the arguments of a Communicator, without its options.
  template <class... Origin>
  NcclTransport(std::shared_ptr<CommunicatorFamily> family, World& world, const Topology& topology,
                const TransportSite& site, const CommunicatorOptions& options, Origin... origin)
      : family_(std::move(family)),
        world_(world),
        site_(site),
        options_(options),
        topology_(topology),
        post_(world.watchpost()),
        communicator_(make_communicator(origin...)),
        watch_(*communicator_, family_, post_, world.rank(), site.deadline_s) {}

  [[nodiscard]] int rank() const noexcept override { return world_.rank(); }
  [[nodiscard]] int size() const noexcept override { return world_.size(); }
  [[nodiscard]] Topology topology() const override { return topology_; }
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
        operation, stream, *communicator_, first,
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
    watched(operation, stream, ring ? *plain_ : *communicator_, first,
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
    watched(operation, stream, plain_ != nullptr ? *plain_ : *communicator_,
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
        operation, stream, plain_ != nullptr ? *plain_ : *communicator_, first_use(Use::all_gather, 0, data),
        [data, own = own_chunk(data), type = *type](ncclComm_t comm, cudaStream_t on) {
          check_nccl(ncclAllGather(own.data, data.data, static_cast<std::size_t>(own.count), type, comm, on),
                     "ncclAllGather", comm);
        });
    return true;
  }

  void watch(const Operation& operation, const Event& begin, const Event& end, Stream& stream) override {
    watch_.add(operation, begin, end, stream);
  }

  [[nodiscard]] Memory shared_memory(std::size_t bytes) override;

  [[nodiscard]] std::unique_ptr<Transport> duplicate() override {
    return std::make_unique<NcclTransport>(family_, world_, topology_, site_, options_, communicator_->get());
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

  template <class... Origin>
  std::unique_ptr<Communicator> make_communicator(Origin... origin) {
    const auto made = std::make_shared<std::unique_ptr<Communicator>>();
    family_->connect({.name = "initialisation"}, site_, post_.get(), [made, origin..., options = options_] {
      *made = std::make_unique<Communicator>(origin..., options);
    });
    return std::move(*made);
  }

  /// Captured work has no events of its own: whoever launches the graph tells watch() of the whole.
  template <class Enqueue>
  void watched(const Operation& operation, Stream& stream, const Communicator& communicator, bool connects,
               const Enqueue& enqueue) {
    family_->failure().propagate_to(cuda::stream_failure(stream));
    if (const auto error = family_->failure().get()) throw Error(*error);
    const ncclComm_t comm = communicator.get();
    const cudaStream_t on = native(stream);
    cudaStreamCaptureStatus capturing = cudaStreamCaptureStatusNone;
    cuda::check(cudaStreamIsCapturing(on, &capturing), "cudaStreamIsCapturing");
    const bool eager = capturing == cudaStreamCaptureStatusNone;
    Event begin = eager ? stream.record() : Event();
    if (connects) {
      family_->connect(operation, site_, post_.get(), [enqueue, comm, on] { enqueue(comm, on); });
    } else {
      enqueue(comm, on);
    }
    if (eager) watch_.add(operation, std::move(begin), stream.record(), stream);
  }

  std::shared_ptr<CommunicatorFamily> family_;
  World& world_;
  TransportSite site_;
  CommunicatorOptions options_;
  Topology topology_;
  std::shared_ptr<Watchpost> post_;
  std::unique_ptr<Communicator> communicator_;
  std::unique_ptr<Communicator> plain_;  ///< knows no registered memory; null until some was lent
  std::set<std::tuple<Use, int, Dtype, std::size_t>> used_;
  std::atomic<std::int64_t> messages_{0};
  std::atomic<std::int64_t> bytes_{0};
  NcclWatch watch_;  // dies first: it looks at the communicators
};

Memory NcclTransport::shared_memory(std::size_t bytes) {
  if (!options_.register_memory || bytes == 0) return {};
  if (plain_ == nullptr && size() > 1) {
    plain_ = make_communicator(communicator_->get());
    watch_.add(*plain_);
  }
  constexpr std::size_t kWindow = 4096;  // windows are whole pages
  const std::size_t whole = (bytes + kWindow - 1) / kWindow * kWindow;
  void* data = nullptr;
  check_nccl(ncclMemAlloc(&data, whole), "ncclMemAlloc");
  cuda::check(cudaMemset(data, 0, whole), "cudaMemset");
  cuda::check(cudaDeviceSynchronize(), "cudaMemset");
  const auto registered = std::make_shared<ncclWindow_t>();
  family_->connect({.name = "buffer registration"}, site_, post_.get(),
                   [comm = communicator_->get(), data, whole, registered] {
                     check_nccl(
                         ncclCommWindowRegister(comm, data, whole, registered.get(), NCCL_WIN_COLL_SYMMETRIC),
                         "ncclCommWindowRegister");
                   });
  const ncclWindow_t window = *registered;
  return Memory(data, bytes, site_.device, [communicator = communicator_.get(), window](void* block) {
    if (window != nullptr) communicator->deregister(window);
    static_cast<void>(ncclMemFree(block));
  });
}

/// Rank 0's id on every rank.
ncclUniqueId shared_id(std::unique_ptr<Transport> host) {
  ncclUniqueId id{};
  if (host->rank() == 0) check_nccl(ncclGetUniqueId(&id), "ncclGetUniqueId");
  const auto& row = schedules().row(default_schedule({.host = false}));
  Control control(make_collectives(std::move(host), schedules().create(row.name, Options::of(row.settings))));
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
  const CommunicatorOptions wanted{static_cast<int>(options.integer("min_ctas")),
                                   static_cast<int>(options.integer("max_ctas")),
                                   options.boolean("register")};
  std::unique_ptr<Transport> host = world.transport(site.deadline_s);
  const Topology topology = host->topology();
  return std::make_unique<NcclTransport>(std::make_shared<CommunicatorFamily>(), world, topology, site,
                                         wanted, shared_id(std::move(host)), world.rank(), world.size());
}

}  // namespace lockstep::comm
