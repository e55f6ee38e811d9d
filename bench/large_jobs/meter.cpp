#include "bench/large_jobs/meter.h"

#include <dlfcn.h>
#include <mpi.h>
#include <pthread.h>

#include <cstddef>
#include <cstdlib>
#include <functional>
#include <new>
#include <utility>

namespace lockstep::large_jobs {

namespace {

Meter process_meter;
thread_local Meter* thread_meter = &process_meter;

/// Precedes every allocation.
struct alignas(std::max_align_t) Allocation {
  Meter* owner;
  std::int64_t bytes;
};

class MeteredTransport final : public comm::Transport {
 public:
  explicit MeteredTransport(std::unique_ptr<Transport> inner) : inner_(std::move(inner)) {}
  /// The first rank to make a transport allocates the mailboxes of all. They stand for the network and do not
  /// count.
  static std::unique_ptr<Transport> around(const std::function<std::unique_ptr<Transport>()>& make) {
    Meter* const own = std::exchange(thread_meter, &process_meter);
    auto inner = make();
    thread_meter = own;
    return std::make_unique<MeteredTransport>(std::move(inner));
  }
  int rank() const noexcept override { return inner_->rank(); }
  int size() const noexcept override { return inner_->size(); }
  comm::Topology topology() const override { return inner_->topology(); }
  comm::Traffic traffic() const noexcept override { return inner_->traffic(); }
  std::unique_ptr<Transport> duplicate() override {
    return around([&] { return inner_->duplicate(); });
  }
  void transfer(std::span<const comm::Send> sends, std::span<const comm::Recv> receives,
                const comm::Operation& operation, Stream& stream) override {
    for (const comm::Send& send : sends)
      if (send.data.count > 0) current_meter().count_message(send.data.bytes());
    inner_->transfer(sends, receives, operation, stream);
  }

 private:
  std::unique_ptr<Transport> inner_;
};

class MeteredWorld final : public comm::World {
 public:
  explicit MeteredWorld(World& inner) : inner_(inner) {}
  int rank() const noexcept override { return inner_.rank(); }
  int size() const noexcept override { return inner_.size(); }
  int local_rank() const noexcept override { return inner_.local_rank(); }
  int local_size() const noexcept override { return inner_.local_size(); }
  int processors() const noexcept override { return inner_.processors(); }
  std::string host() const override { return inner_.host(); }
  std::string description() const override { return inner_.description(); }
  std::unique_ptr<comm::Transport> transport(double deadline_s) override {
    return MeteredTransport::around([&] { return inner_.transport(deadline_s); });
  }

 private:
  World& inner_;
};

}  // namespace

Meter& current_meter() { return *thread_meter; }
void start_new_meter() { thread_meter = new Meter; }  // never freed: allocations can outlive their thread
std::unique_ptr<comm::World> metered(comm::World& world) { return std::make_unique<MeteredWorld>(world); }

}  // namespace lockstep::large_jobs

using namespace lockstep::large_jobs;

// NOLINTBEGIN(readability-inconsistent-declaration-parameter-name)
void* operator new(std::size_t bytes) {
  auto* header = static_cast<Allocation*>(std::malloc(sizeof(Allocation) + bytes));
  if (header == nullptr) throw std::bad_alloc();
  *header = {thread_meter, static_cast<std::int64_t>(bytes)};
  const std::int64_t held = thread_meter->heap_bytes += header->bytes;
  std::int64_t peak = thread_meter->peak_heap_bytes;
  while (peak < held && !thread_meter->peak_heap_bytes.compare_exchange_weak(peak, held)) {
  }
  return header + 1;
}

[[gnu::noinline]] void operator delete(void* memory) noexcept {
  if (memory == nullptr) return;
  Allocation* header = static_cast<Allocation*>(memory) - 1;
  header->owner->heap_bytes -= header->bytes;
  std::free(header);
}

void operator delete(void* memory, std::size_t /*bytes*/) noexcept { operator delete(memory); }

extern "C" int pthread_create(pthread_t* thread, const pthread_attr_t* attributes, void* (*body)(void*),
                              void* argument) noexcept {
  struct Start {
    void* (*body)(void*);
    void* argument;
    Meter* meter;
  };
  const auto run = [](void* pointer) {
    const Start start = *std::unique_ptr<Start>(static_cast<Start*>(pointer));
    thread_meter = start.meter;
    return start.body(start.argument);
  };
  const auto create = reinterpret_cast<decltype(&pthread_create)>(dlsym(RTLD_NEXT, "pthread_create"));
  return create(thread, attributes, run, new (std::nothrow) Start{body, argument, thread_meter});
}

/// Lockstep sends all point-to-point messages with this call, as MPI_BYTE.
extern "C" int MPI_Isend(const void* data, int count, MPI_Datatype type, int to, int tag, MPI_Comm comm,
                         MPI_Request* request) {
  thread_meter->count_message(static_cast<std::size_t>(count));
  return PMPI_Isend(data, count, type, to, tag, comm, request);
}
// NOLINTEND(readability-inconsistent-declaration-parameter-name)
