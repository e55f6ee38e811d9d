// A program that ends badly, for job_end_test: ranks sum in a loop until the last one alone does what argv[1]
// says. Errors end as in the real program: print, flush, abort_job with the fault's exit code. argv[2]: the
// deadline in seconds; argv[3]: the schedule; argv[4]: a folder for flight records.
#include <unistd.h>
#include <chrono>
#include <csignal>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <thread>
#include <vector>

#include "comm/collectives.h"
#include "comm/flight_records.h"
#include "comm/transport/mpi_options.h"
#include "comm/worlds.h"
#include "core/error.h"
#include "core/system/launcher.h"
#include "tests/support/slow_machine.h"

namespace lockstep::comm {
namespace {

constexpr int kSteps = 6;

/// Reports name it, so it stays a function of its own.
__attribute__((noinline)) void misbehave(const std::string& how) {
  if (how == "kill") std::raise(SIGKILL);
  if (how == "stop") std::raise(SIGSTOP);
  if (how == "exit") std::_Exit(0);
  if (how == "late") std::this_thread::sleep_for(std::chrono::seconds(kNever_s));
  if (how == "pause") std::this_thread::sleep_for(std::chrono::seconds(4));
  if (how == "throw") throw Error(Fault::data, "label 12 is out of range", "use 12 classes");
}

/// Calls something else than the other ranks, if `how` is such a way.
bool misuse(const std::string& how, Collectives& collectives, std::vector<float>& data, Stream& stream) {
  if (how == "count") {
    collectives.sum(flat(std::span(data)).part(0, 90'000), stream, 0);
  } else if (how == "type") {
    std::vector<std::int32_t> integers(data.size(), 1);
    collectives.sum(flat(std::span(integers)), stream, 0);
    stream.synchronize();
  } else if (how == "call") {
    collectives.broadcast(flat(std::span(data)), 0, stream);
  } else if (how == "barrier") {
    collectives.barrier(stream);
  } else {
    return false;
  }
  return true;
}

__attribute__((noinline)) void sum_steps(World& world, const std::string& how, double deadline_s,
                                         const std::string& schedule) {
  const bool last = world.rank() == world.size() - 1;
  if (how == "absent" && last) std::this_thread::sleep_for(std::chrono::seconds(kNever_s));
  const auto collectives =
      make_collectives(world.transport(deadline_s),
                       schedules().create(schedule, Options::of(schedules().row(schedule).settings)));
  const auto stream = make_stream(Device{}, {.name = "comm"});
  std::vector<float> data(100'000, 1);
  for (int step = 1; step <= kSteps; ++step) {
    if (step == kSteps && how == "stop_several" && world.rank() % 3 == 0) misbehave("stop");
    if (step == kSteps && last) misbehave(how);
    if (step != kSteps || !last || !misuse(how, *collectives, data, *stream))
      collectives->sum(flat(std::span(data)), *stream, 0);
    stream->synchronize();
  }
}

}  // namespace
}  // namespace lockstep::comm

int main(int argc, char** argv) {
  using namespace lockstep;
  const std::string how = argc > 1 ? argv[1] : "";
  const double deadline_s = argc > 2 ? std::atof(argv[2]) : 30;
  const std::string schedule = argc > 3 ? argv[3] : "ring";
  if (argc > 4) comm::enable_flight_records(argv[4]);
  int rank = -1;
  if (how == "unborn" && read_launch().rank == 1) std::this_thread::sleep_for(std::chrono::seconds(kNever_s));
  try {
    const auto world = comm::make_mpi_world(
        &argc, &argv, {.farewell_s = deadline_s, .start_s = how == "unborn" ? 4.0 : 300.0});
    rank = world->rank();
    comm::sum_steps(*world, how, deadline_s, schedule);
    if (how == "linger" && rank == 0) std::this_thread::sleep_for(std::chrono::seconds(kNever_s));
    if (how == "refuse" && rank == 0) throw Error(Fault::config, "no such setting", "see the manual");
    if (rank == 0) std::printf("all steps done\n");
  } catch (const Error& error) {
    std::fprintf(stderr, "rank %d: %s error: %s; %s\n", rank, fault_name(error.fault()), error.what(),
                 error.hint().c_str());
    // Long enough for the others to say something.
    if (how == "refuse") std::this_thread::sleep_for(std::chrono::milliseconds(300));
    comm::abort_job(error.exit_code());
  }
  return 0;
}
