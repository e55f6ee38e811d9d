// The copies of a script's gathers (comm/copies), for python/lockstep/_run/calls/copies.py. These calls may
// block, so Python releases the GIL.
#include <bit>
#include <cstdlib>
#include <memory>

#include "api/collectives/script_object.h"
#include "comm/copies/copies.h"

using namespace lockstep;
using namespace lockstep::api;
namespace copies = lockstep::comm::copies;

namespace lockstep::api {
namespace {

using AbortJob = void (*)(const char* message, const char* hint, int status);

std::unique_ptr<copies::Copies> copies_on_gpu(const nlohmann::json& request, AbortJob abort_job) {
  auto courier = std::make_unique<copies::Courier>(request.at("to_keepers").get<std::vector<int>>(),
                                                   request.at("from_sources").get<std::vector<int>>());
  const auto handle = [](const nlohmann::json& number) {
    return std::bit_cast<void*>(number.get<std::uintptr_t>());
  };
  copies::GpuKernels kernels{};
  for (std::size_t i = 0; i < kernels.size(); ++i) kernels[i] = handle(request.at("kernels").at(i));
  const auto on_failure = [abort_job](const Error& error) {
    abort_job(error.what(), error.hint().c_str(), error.exit_code());
    std::abort();
  };
  return std::make_unique<copies::Copies>(copies::gpu_processor(kernels, handle(request.at("stream"))),
                                          request.at("kept"), request.at("room"), std::move(courier),
                                          on_failure);
}

}  // namespace
}  // namespace lockstep::api

extern "C" {

/// `json` has "kept" and "room". For a GPU, it also has the handles "kernels" and "stream", and the courier's
/// sockets "to_keepers" and "from_sources".
int lockstep_private_open_copies(const char* json, AbortJob abort_job, copies::Copies** opened) {
  return guarded([&] {
    const auto request = nlohmann::json::parse(json);
    auto own = request.contains("stream")
                   ? copies_on_gpu(request, abort_job)
                   : std::make_unique<copies::Copies>(copies::host_processor(), request.at("kept"),
                                                      request.at("room"));
    *opened = own.release();
  });
}

int lockstep_private_close_copies(copies::Copies* own) {
  return guarded([&] { const std::unique_ptr<copies::Copies> closed(own); });
}

void lockstep_private_end_copies(copies::Copies* own) { own->end(); }

/// Replaces the size of each source's part by the capacity of its message.
int lockstep_private_copies_capacities(copies::Copies* own, std::int64_t* sizes, int count) {
  return guarded([&] {
    for (std::size_t i = 0; i < static_cast<std::size_t>(count); ++i)
      if (sizes[i] > 0) sizes[i] = own->capacity(i, sizes[i]);
  });
}

/// Without an offer, it sends the last part again.
int lockstep_private_copies_send(copies::Copies* own, const copies::Offer* offer) {
  return guarded([&] { offer == nullptr ? own->resend() : own->send(*offer); });
}

int lockstep_private_copies_receive(copies::Copies* own, const copies::Part* parts, int count) {
  return guarded([&] { own->receive({parts, static_cast<std::size_t>(count)}); });
}

int lockstep_private_copies_is_damaged(const copies::Copies* own, int source) {
  return own->is_damaged(static_cast<std::size_t>(source)) ? 1 : 0;
}

int lockstep_private_copies_end_round(copies::Copies* own, int open_rounds, const copies::Budget* budget) {
  return guarded([&] { own->end_round(open_rounds, *budget); });
}

int lockstep_private_copies_usage(copies::Copies* own, const char** reply) {
  return guarded([&] {
    const copies::Usage usage = own->usage();
    auto slots = nlohmann::json::array();
    for (const copies::Slot& each : usage.slots)
      slots.push_back(
          {each.size, each.block.is_on_gpu, std::bit_cast<std::uintptr_t>(each.block.data.get())});
    send_reply({{"slots", slots},
                {"buffer_bytes", usage.buffer_bytes},
                {"spilled_bytes", usage.spilled_bytes},
                {"lacks_room", usage.lacks_room}},
               reply);
  });
}

}  // extern "C"
