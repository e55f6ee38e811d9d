// surviving_ranks DIRECTORY SETTING...: the last rank stalls until the others have timed out and aborted,
// then continues with whatever they left in its buffers. Every rank must still hold the last complete step.
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <thread>

#include "comm/worlds.h"
#include "tests/trainer/cuda/gpu_steps.h"
#include "tests/trainer/stall_report.h"

namespace lockstep::trainer {
namespace {

namespace fs = std::filesystem;
constexpr int kGood = 4;

/// Ranks signal through files, because their transports have failed.
void await_ranks(const fs::path& directory, int ranks) {
  for (int rank = 0; rank < ranks; ++rank)
    while (!fs::exists(directory / std::to_string(rank)))
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
}

bool survives(comm::World& world, const fs::path& directory, const Overrides& overrides, StallReport& stall) {
  const ScratchDirectory scratch;
  const Config config = gpu_steps_config(scratch, overrides);
  const Memory starts_cuda = allocate(kGpu, 1);
  stall.enter("connecting");
  // Never destroyed: the last rank may still use this rank's memory.
  comm::Collectives& ranks = *connect(config, world, kGpu, make_schedule(config, kGpu, true)).release();
  const GpuSteps good = run_gpu_steps(config, ranks, kGood, [&](int step) {
    stall.enter("step " + std::to_string(step) + " of the first run");
  });
  if (good.error) throw Error(*good.error);
  const GpuSteps failed = run_gpu_steps(config, ranks, kGood + 3, [&](int step) {
    stall.enter("step " + std::to_string(step) + " of the second run");
    if (step == kGood && world.rank() == world.size() - 1) await_ranks(directory, world.size() - 1);
  });
  std::fprintf(stderr, "rank %d, %d steps: %s\n", world.rank(), failed.collected,
               failed.error ? failed.error->what() : "no error");
  return failed.collected == kGood && failed.state == good.state &&
         failed.error->fault() == Fault::communication;
}

}  // namespace
}  // namespace lockstep::trainer

// NOLINTNEXTLINE(bugprone-exception-escape): an exception should abort this rank, and so fail the test
int main(int argc, char** argv) {
  using namespace lockstep;
  const auto world = comm::make_mpi_world(&argc, &argv);
  if (std::string why; visible_devices(DeviceKind::cuda, why) == 0) {
    std::printf("skipped: %s\n", why.c_str());
    return 0;
  }
  const std::string rank = std::to_string(world->rank());
  trainer::StallReport stall(world->rank(), std::chrono::seconds(60));
  const std::filesystem::path directory = argv[1];
  std::filesystem::create_directories(directory);
  std::filesystem::remove(directory / rank);
  if (!trainer::survives(*world, directory, {argv + 2, argv + argc}, stall)) comm::abort_job(1);
  std::ofstream(directory / rank).put('\n');
  stall.enter("waiting for the other ranks to finish");
  trainer::await_ranks(directory, world->size());
  std::puts("all ranks kept the last complete step");
  comm::abort_job(0);
}
