#include "analysis/doctor/allreduce.h"

#include <spdlog/fmt/fmt.h>

#include <utility>

#include "analysis/doctor/gpus.h"
#include "comm/collectives.h"
#include "comm/device_transport.h"
#include "core/device/memory.h"

namespace lockstep::doctor {

void verify_allreduce(comm::Collectives& collectives, Device device) {
  constexpr std::size_t kElements = 1 << 20, kPeriod = 251;  // exact in f32 for 65,536 ranks
  const int ranks = collectives.size(), odd_ranks = ranks / 2;
  std::vector<float> values(kElements);
  for (std::size_t i = 0; i < kElements; ++i)
    values[i] = static_cast<float>(static_cast<int>(i % kPeriod) + collectives.rank() % 2);
  const FlatArray array = make_array(device, Dtype::f32, kElements);
  copy_from_host(values.data(), array.span);
  const auto stream = make_stream(device, {.name = "doctor"});
  collectives.sum(array.span, *stream);
  stream->synchronize();
  copy_to_host(array.span, values.data());
  for (std::size_t i = 0; i < kElements; ++i) {
    const auto expected = static_cast<float>(static_cast<int>(i % kPeriod) * ranks + odd_ranks);
    if (values[i] != expected)
      throw Error(
          Fault::communication,
          fmt::format("element {} of an all-reduce is {} instead of {}", i, values[i], expected),
          "a GPU or a link corrupts data: try NCCL_P2P_DISABLE=1, and report it to the administrators");
  }
}

Finding check_allreduce(Job& job) {
  const Device device = own_device(job);
  if (job.control.any(device.kind != DeviceKind::cuda) || job.world.size() == 1)
    return {.value = "not checked: this needs several ranks, all on GPUs"};
  const double deadline_s = job.time_limit_s / 2;
  // A rank that fails at once must outwait those that run into the deadline.
  comm::Control control(job.world.transport(job.time_limit_s));
  Finding found{.limit = fmt::format("an exact result within {:.0f} s", deadline_s)};
  try {
    control.run_on_all([&] {
      const std::string name = job.config.part_name("transport");
      const Options options = job.config.part("transport");
      found.value =
          fmt::format("{} GPUs over {}", job.world.size(), comm::gpu_messages_text(name, options, job.world));
      auto schedule =
          comm::schedules().create("library", Options::of(comm::schedules().row("library").settings));
      auto transport = comm::connect(name, options, *schedule, job.world, {device, deadline_s});
      verify_allreduce(*comm::make_collectives(std::move(transport), std::move(schedule)), device);
    });
  } catch (const comm::SharedError& error) {
    ++timed_out_calls;  // a thread may still be in NCCL
    found.state = State::bad;
    found.value = error.origin() + ": " + error.what();
    found.cure = error.hint();
  }
  return found;
}

}  // namespace lockstep::doctor
