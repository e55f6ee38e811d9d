// The functions of lockstep/collectives.h: argument checks and conversions.
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <atomic>
#include <set>

#include "api/call.h"
#include "api/collectives/gradient_exchange.h"
#include "comm/worlds.h"
#include "core/device/backends.h"
#include "core/random.h"
#include "job/frontend/abi.h"
#include "job/frontend/python.h"

struct lockstep_exchange {
  lockstep_comm* owner;
  lockstep::api::GradientExchange gradients;
};

struct lockstep_comm {
  lockstep::api::Communicator ranks;
  std::vector<std::unique_ptr<lockstep_exchange>> exchanges = {};
  int created = 0;
};

namespace lockstep::api {
namespace {

/// The communicators of lockstep_comm_create(). The last one reports the settings that none has used.
std::atomic<int> open_communicators{0};

template <class T>
T& pointee(T* argument, const char* name) {
  require_argument(static_cast<const void*>(argument), name);
  return *argument;
}

Device device_numbered(int gpu) { return gpu < 0 ? Device{} : Device{DeviceKind::cuda, gpu}; }

Dtype dtype_numbered(std::int32_t dtype) {
  if (dtype < LOCKSTEP_F64 || dtype > LOCKSTEP_U8)
    throw Error(Fault::config, "dtype is not a lockstep_dtype");
  return static_cast<Dtype>(dtype);
}

Shape shape_at(const std::int64_t* extents, std::int32_t ndim) {
  if (ndim > 0) require_argument(extents, "shape");
  if (ndim < 0 || std::any_of(extents, extents + ndim, [](std::int64_t extent) { return extent < 0; }))
    throw Error(Fault::config, "ndim or a dimension is negative");
  return Shape(std::vector<std::int64_t>(extents, extents + ndim));
}

FlatSpan buffer_span(const lockstep_buffer* buffer) {
  if (pointee(buffer, "buffer").count < 0) throw Error(Fault::config, "count is negative");
  if (buffer->count > 0) require_argument(buffer->data, "data");
  return {buffer->data, buffer->count, dtype_numbered(buffer->dtype), device_numbered(buffer->gpu)};
}

std::string tagged(const std::string& call, const char* tag) {
  return tag == nullptr ? call : fmt::format("{} ({})", tag, call);
}

std::string call_on(const std::string& name, FlatSpan data) {
  return fmt::format("{} of {} {} on {}", name, data.count, name_of(data.dtype),
                     backend_of(data.device).name);
}

void run_collective(lockstep_comm* handle, const std::string& name, FlatSpan data, const char* tag,
                    const Communicator::Work& work) {
  Communicator& ranks = pointee(handle, "comm").ranks;
  ranks.match(tagged(call_on(name, data), tag));
  if (data.count > 0) ranks.launch(data.device, work);
}

/// `counts` elements per rank, or equal shares if it is null. They must add up to `total`.
comm::Chunks chunks_with(const std::int64_t* counts, int ranks, std::int64_t total) {
  comm::Chunks chunks{comm::rank_order(ranks), {0}};
  for (int rank = 0; rank < ranks; ++rank) {
    const std::int64_t count = counts != nullptr ? counts[rank] : total / ranks;
    if (count < 0) throw Error(Fault::config, "a count is negative");
    chunks.bounds.push_back(chunks.bounds.back() + count);
  }
  if (chunks.bounds.back() != total)
    throw Error(Fault::config,
                fmt::format("the buffer has {} elements, but the parts of its {} ranks have {} in total",
                            total, ranks, chunks.bounds.back()));
  return chunks;
}

FlatSpan part_for_rank(FlatSpan data, const comm::Chunks& chunks, int rank) {
  const auto bounds = chunks.bounds.begin() + rank;
  return data.part(bounds[0], bounds[1] - bounds[0]);
}

/// Both ends of a message compute this, so the values of a consistent all-to-all cancel.
std::uint64_t message_hash(int from, int to, const FlatSpan& data) {
  return name_hash(fmt::format("{} {} {}", from, to, data.count));
}

void require_summable(const FlatSpan& data, const std::string& collective) {
  if (data.dtype == Dtype::u8 || data.dtype == Dtype::u16)
    throw Error(Fault::config, collective + " does not support unsigned integers", "convert them to I32");
}

SlotLayout gradient_layout(const lockstep_parameter* parameters, std::int64_t count) {
  require_argument(parameters, "parameters");
  std::vector<SlotSpec> specs;
  std::set<std::string> names;
  for (std::int64_t i = 0; i < count; ++i) {
    require_argument(parameters[i].name, "name");
    specs.push_back({.name = parameters[i].name, .shape = shape_at(parameters[i].shape, parameters[i].ndim)});
    if (!names.insert(specs.back().name).second || specs.back().shape.count() == 0)
      throw Error(Fault::config, "parameter '" + specs.back().name + "' is empty or listed twice");
  }
  if (specs.empty()) throw Error(Fault::config, "an exchange needs at least one parameter");
  return SlotLayout(std::move(specs));
}

std::uint64_t gradient_layout_hash(const SlotLayout& layout) {
  std::string text;
  for (const Slot& slot : layout.slots()) {
    text += ";" + slot.name;
    for (const std::int64_t extent : slot.shape.extents()) text += "," + std::to_string(extent);
  }
  return name_hash(text);
}

}  // namespace
}  // namespace lockstep::api

using namespace lockstep;
using namespace lockstep::api;

int lockstep_comm_create(lockstep_context* context, const char* const* settings, lockstep_comm** comm) {
  return guarded([&] {
    pointee(comm, "comm") = nullptr;
    *comm = new lockstep_comm{Communicator(*pointee(context, "context").world, settings)};
    ++open_communicators;
  });
}

int lockstep_comm_free(lockstep_comm* comm) {
  return guarded([&] {
    if (comm == nullptr) return;
    comm->ranks.match("shutdown or exit", Communicator::Timeout::none);
    for (const auto& exchange : comm->exchanges) exchange->gradients.cancel();
    if (--open_communicators == 0) comm->ranks.note_unused(comm->ranks.configure(nullptr));
    delete comm;
  });
}

/// Collective. For the Python package: a communicator of the ranks of `lockstep train`. It shares their
/// world, and so their detection of lost ranks.
extern "C" int lockstep_private_connect(const char* const* settings, lockstep_comm** comm) {
  return guarded([&] {
    pointee(comm, "comm") = nullptr;
    *comm = new lockstep_comm{Communicator(pointee(trainer::python_world(), "the run's world"), settings)};
  });
}

/// Unlike lockstep_comm_free(), this does not wait for the other ranks, which may have failed. Do not call it
/// after a communication error, because a thread may still be waiting for them.
extern "C" void lockstep_private_disconnect(lockstep_comm* comm) { delete comm; }

/// Collective. For the Python package: see Communicator::connect_host().
extern "C" int lockstep_private_connect_host(lockstep_comm* comm) {
  return guarded([&] { pointee(comm, "comm").ranks.connect_host(); });
}

/// For `lockstep run`: the communicator prints no notes.
extern "C" void lockstep_private_quiet(lockstep_comm* comm) { comm->ranks.set_quiet(); }

/// For `lockstep run`: see Communicator::start(). `started` belongs to the caller until it is finished.
extern "C" int lockstep_private_start_allreduce(lockstep_comm* comm, const lockstep_buffer* buffer,
                                                Communicator::Started** started) {
  return guarded([&] {
    const FlatSpan data = buffer_span(buffer);
    const auto sum = [&](comm::Collectives& ranks, Stream& stream) { ranks.sum(data, stream); };
    *started = new Communicator::Started(comm->ranks.start(call_on("all-reduce", data), sum));
  });
}

extern "C" int lockstep_private_finish(lockstep_comm* comm, Communicator::Started* started) {
  return guarded([&] { comm->ranks.finish(*std::unique_ptr<Communicator::Started>(started)); });
}

void lockstep_comm_abort(int exit_code) { comm::abort_job(exit_code); }

int lockstep_comm_check(const lockstep_comm* comm, const char* const* settings) {
  return guarded([&] { static_cast<void>(pointee(comm, "comm").ranks.configure(settings)); });
}

int lockstep_comm_stream(lockstep_comm* comm, int gpu, void** stream) {
  return guarded([&] {
    pointee(stream, "stream") = nullptr;
    if (is_built(DeviceKind::cuda))
      *stream = pointee(comm, "comm").ranks.stream(device_numbered(gpu)).native_handle();
  });
}

int lockstep_allreduce(lockstep_comm* comm, const lockstep_buffer* buffer, const char* tag) {
  return guarded([&] {
    const FlatSpan data = buffer_span(buffer);
    require_summable(data, "all-reduce");
    run_collective(comm, "all-reduce", data, tag,
                   [&](auto& ranks, Stream& stream) { ranks.sum(data, stream); });
  });
}

int lockstep_allgather(lockstep_comm* comm, const lockstep_buffer* buffer, void* all, const char* tag) {
  return guarded([&] {
    const FlatSpan data = buffer_span(buffer);
    if (data.count > 0) require_argument(all, "all");
    run_collective(comm, "all-gather", data, tag, [&](auto& ranks, Stream& stream) {
      ranks.gather(data, {all, data.count * ranks.size(), data.dtype, data.device}, stream);
    });
  });
}

int lockstep_broadcast(lockstep_comm* comm, const lockstep_buffer* buffer, int root, const char* tag) {
  return guarded([&] {
    const FlatSpan data = buffer_span(buffer);
    if (const int size = pointee(comm, "comm").ranks.size(); root < 0 || root >= size)
      throw Error(Fault::config, fmt::format("root rank {} is not between 0 and {}", root, size - 1));
    run_collective(comm, fmt::format("broadcast from rank {}", root), data, tag,
                   [&](auto& ranks, Stream& stream) { ranks.broadcast(data, root, stream); });
  });
}

int lockstep_reduce_scatter(lockstep_comm* comm, const lockstep_buffer* buffer, const int64_t* counts,
                            const char* tag) {
  return guarded([&] {
    const FlatSpan data = buffer_span(buffer);
    require_summable(data, "reduce-scatter");
    const comm::Chunks chunks = chunks_with(counts, pointee(comm, "comm").ranks.size(), data.count);
    const std::uint64_t parts = name_hash(fmt::format("{}", fmt::join(chunks.bounds, " ")));
    run_collective(comm, fmt::format("reduce-scatter with parts {:x}", parts), data, tag,
                   [&](auto& ranks, Stream& stream) { ranks.reduce_scatter(data, chunks, stream); });
  });
}

int lockstep_alltoall(lockstep_comm* comm, const lockstep_buffer* input, const int64_t* input_counts,
                      const lockstep_buffer* output, const int64_t* output_counts, const char* tag) {
  return guarded([&] {
    const FlatSpan source = buffer_span(input), target = buffer_span(output);
    if (source.dtype != target.dtype || source.device != target.device)
      throw Error(Fault::config, "the input and the output of an all-to-all differ in dtype or device");
    Communicator& ranks = pointee(comm, "comm").ranks;
    const comm::Chunks sent = chunks_with(input_counts, ranks.size(), source.count);
    const comm::Chunks received = chunks_with(output_counts, ranks.size(), target.count);
    std::vector<comm::Send> sends;
    std::vector<comm::Recv> receives;
    std::uint64_t messages = 0;
    for (int peer = 0; peer < ranks.size(); ++peer) {
      sends.push_back({peer, part_for_rank(source, sent, peer)});
      receives.push_back({peer, part_for_rank(target, received, peer)});
      messages ^= message_hash(ranks.rank(), peer, sends.back().data) ^
                  message_hash(peer, ranks.rank(), receives.back().data);
    }
    ranks.match(tagged(
        fmt::format("all-to-all of {} on {}", name_of(source.dtype), backend_of(source.device).name), tag));
    if (ranks.exclusive_or(messages) != 0)
      throw Error(Fault::config,
                  "mismatched collectives: the counts of an all-to-all differ between the ranks",
                  "each rank must expect as many elements from a peer as that peer sends to it");
    ranks.launch(source.device, [&](auto& all, Stream& stream) { all.exchange(sends, receives, stream); });
  });
}

int lockstep_barrier(lockstep_comm* comm, const char* tag) {
  return guarded([&] { pointee(comm, "comm").ranks.match(tagged("barrier", tag)); });
}

int lockstep_exchange_create(lockstep_comm* comm, const lockstep_parameter* parameters, int64_t count,
                             int gpu, const char* const* settings, lockstep_exchange** exchange) {
  return guarded([&] {
    pointee(exchange, "exchange") = nullptr;
    Communicator& ranks = pointee(comm, "comm").ranks;
    const Config config = ranks.configure(settings);
    const SlotLayout layout = gradient_layout(parameters, count);
    const Device device = device_numbered(gpu);
    ranks.match(fmt::format("a new exchange on {} with parameters {:x} and settings {:x}",
                            backend_of(device).name, gradient_layout_hash(layout), config.fingerprint()));
    ranks.in_order(device, [&] {
      std::unique_ptr<lockstep_exchange> created(
          new lockstep_exchange{comm, GradientExchange(ranks, comm->created++, layout, device, config)});
      *exchange = comm->exchanges.emplace_back(std::move(created)).get();
    });
  });
}

int lockstep_exchange_free(lockstep_exchange* exchange) {
  return guarded([&] {
    if (exchange == nullptr) return;
    exchange->gradients.cancel();
    lockstep_comm& owner = *exchange->owner;
    owner.ranks.in_order(exchange->gradients.device(), [&] {
      std::erase_if(owner.exchanges, [&](const auto& each) { return each.get() == exchange; });
    });
  });
}

const lockstep_exchange_info* lockstep_exchange_describe(const lockstep_exchange* exchange) {
  return &exchange->gradients.info();
}

int64_t lockstep_exchange_bytes_sent(const lockstep_exchange* exchange) {
  return exchange->gradients.bytes_sent();
}

int lockstep_exchange_ready(lockstep_exchange* exchange, int64_t count, float learning_rate) {
  return guarded([&] { pointee(exchange, "exchange").gradients.ready(count, learning_rate); });
}

int lockstep_exchange_finish(lockstep_exchange* exchange) {
  return guarded([&] { pointee(exchange, "exchange").gradients.finish(); });
}

int lockstep_exchange_cancel(lockstep_exchange* exchange) {
  return guarded([&] { pointee(exchange, "exchange").gradients.cancel(); });
}

int lockstep_exchange_save(lockstep_exchange* exchange,
                           int (*visit)(void* self, const lockstep_tensor* tensor), void* self) {
  return guarded([&] {
    if (visit == nullptr) throw Error(Fault::config, "visit is NULL");
    const StateMap state = pointee(exchange, "exchange").gradients.save();
    for (const auto& [name, entry] : state.entries) {
      const lockstep_tensor tensor{name.c_str(), static_cast<std::int32_t>(entry.dtype), entry.shape.rank(),
                                   entry.shape.extents().data(), entry.bytes.data()};
      trainer::run_callback("visit", [&] { return visit(self, &tensor); });
    }
  });
}

int lockstep_exchange_load(lockstep_exchange* exchange, const lockstep_tensor* tensors, int64_t count) {
  return guarded([&] {
    require_argument(tensors, "tensors");
    StateMap state;
    for (std::int64_t i = 0; i < count; ++i) {
      require_argument(tensors[i].name, "name");
      StateEntry& entry = state.entries[tensors[i].name];
      entry.dtype = dtype_numbered(tensors[i].dtype);
      entry.shape = shape_at(tensors[i].shape, tensors[i].ndim);
      const std::size_t bytes = static_cast<std::size_t>(entry.shape.count()) * size_of(entry.dtype);
      if (bytes > 0) require_argument(tensors[i].data, "data");
      const auto* first = static_cast<const std::byte*>(tensors[i].data);
      entry.bytes.assign(first, first + bytes);
    }
    pointee(exchange, "exchange").gradients.load(state);
  });
}
