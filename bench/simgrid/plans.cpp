// Runs Lockstep's all-reduce plans over SimGrid's MPI (SMPI), and prints one line of JSON for each: its
// simulated time, and Lockstep's forecast for the same network. study.py builds and starts it.
//
//   plans FABRIC BYTES_PER_S LATENCY_S GAP_S BYTES:ALGORITHM...
//
// ALGORITHM is a name, NAME+int8 for the messages of int8 payloads, NAME+check to verify the sum,
// NAME+forecast to simulate nothing, or `mpi` for SMPI's MPI_Allreduce. Additions and codecs take no
// simulated time.
#include <mpi.h>
#include <simgrid/s4u/Actor.hpp>

#include <algorithm>
#include <array>
#include <cstdio>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "comm/allreduce/rows.h"
#include "comm/compress/payload.h"
#include "comm/forecast/virtual_time.h"
#include "comm/named.h"

// SimGrid exports this class, but does not install its header.
class simgrid::smpi::ActorExt {
 public:
  static xbt::Extension<s4u::Actor, ActorExt> EXTENSION_ID;  // NOLINT(readability-identifier-naming)
  void set_replaying(bool value);
};

namespace lockstep::comm {
namespace {

/// Longer than any case, so that all ranks can start the next one at the same moment.
constexpr double kCaseInterval_s = 100;
constexpr std::int64_t kLargestMessage = std::int64_t{1} << 30;

int own_rank() {
  int rank = 0;
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  return rank;
}

/// Sends the plan's messages out of and into `memory`, whose contents SMPI does not copy.
void run_messages(const Plan& plan, bool int8, void* memory) {
  const auto bytes = [&](Range range) {
    return static_cast<int>(int8 ? kInt8Shape.payload(range.count * kInt8Shape.block) : 4 * range.count);
  };
  for (const Round& round : plan.rounds) {
    std::vector<MPI_Request> requests;
    for (const RangeFrom& each : round.receives)
      MPI_Irecv(memory, bytes(each.range), MPI_BYTE, each.from, 0, MPI_COMM_WORLD, &requests.emplace_back());
    for (const RangeTo& each : round.sends)
      MPI_Isend(memory, bytes(each.range), MPI_BYTE, each.to, 0, MPI_COMM_WORLD, &requests.emplace_back());
    MPI_Waitall(static_cast<int>(requests.size()), requests.data(), MPI_STATUSES_IGNORE);
  }
}

void combine(const float* from, float* to, std::int64_t count, Arrival arrival) {
  for (std::int64_t i = 0; i < count; ++i) to[i] = arrival == Arrival::replace ? from[i] : to[i] + from[i];
}

/// Runs the plan on small integers, and returns how many sums are wrong.
double count_wrong(const Plan& plan, std::int64_t count, int ranks) {
  constexpr int kPeriod = 7;
  std::vector<float> array(static_cast<std::size_t>(count + plan.workspace));
  float* const values = array.data();
  for (std::int64_t i = 0; i < count; ++i) values[i] = static_cast<float>(own_rank() + i % kPeriod);
  for (const Round& round : plan.rounds) {
    std::vector<MPI_Request> requests;
    std::vector<std::vector<float>> arrivals;
    for (const RangeFrom& each : round.receives)
      MPI_Irecv(arrivals.emplace_back(each.range.count).data(), static_cast<int>(each.range.count), MPI_FLOAT,
                each.from, 0, MPI_COMM_WORLD, &requests.emplace_back());
    for (const RangeTo& each : round.sends)
      MPI_Isend(values + each.range.first, static_cast<int>(each.range.count), MPI_FLOAT, each.to, 0,
                MPI_COMM_WORLD, &requests.emplace_back());
    MPI_Waitall(static_cast<int>(requests.size()), requests.data(), MPI_STATUSES_IGNORE);
    for (std::size_t i = 0; i < arrivals.size(); ++i) {
      const RangeFrom& each = round.receives[i];
      combine(arrivals[i].data(), values + each.range.first, each.range.count, each.arrival);
    }
    for (const Local& each : round.locals)
      combine(values + each.from.first, values + each.to.first, each.to.count, each.arrival);
  }
  const std::int64_t sum_of_ranks = std::int64_t{ranks} * (ranks - 1) / 2;
  double wrong = 0;
  for (std::int64_t i = 0; i < count; ++i)
    if (values[i] != static_cast<float>(sum_of_ranks + ranks * (i % kPeriod))) ++wrong;
  return wrong;
}

/// All ranks are coroutines of one process, so they share the schedules and what those keep.
const Schedule& shared_schedule(const std::string& name) {
  static std::map<std::string, std::unique_ptr<Schedule>> made;
  std::unique_ptr<Schedule>& schedule = made[name];
  if (!schedule) schedule = schedule_called(name);
  return *schedule;
}

VirtualNetwork network_of(const std::vector<std::string>& arguments, int ranks) {
  const auto [fabric, settings] = part_called(fabrics(), arguments.at(0));
  const Line link{std::stod(arguments.at(2)), 1 / std::stod(arguments.at(1))};
  return {.topology = Topology::in_blocks(ranks, 1),
          .inside = link,
          .across = link,
          .fabric = fabrics().create(fabric, settings, ranks),
          .across_costs = {.gap_s = std::stod(arguments.at(3))}};
}

/// In replay mode, SMPI's collectives neither copy data nor allocate temporary arrays for each rank.
void library_sum(std::int64_t count, void* memory) {
  auto* const process = simgrid::s4u::Actor::self()->extension<simgrid::smpi::ActorExt>();
  process->set_replaying(true);
  MPI_Allreduce(memory, static_cast<float*>(memory) + count, static_cast<int>(count), MPI_FLOAT, MPI_SUM,
                MPI_COMM_WORLD);
  process->set_replaying(false);
}

void run_case(const std::string& text, const VirtualNetwork& network, double start_s, void* memory) {
  const std::int64_t count = std::stoll(text) / 4, block = kInt8Shape.block;
  const std::string algorithm = text.substr(text.find(':') + 1);
  const bool int8 = algorithm.ends_with("+int8"), checks = algorithm.ends_with("+check");
  const Schedule* const schedule =
      algorithm == "mpi" ? nullptr : &shared_schedule(algorithm.substr(0, algorithm.find('+')));
  Plan plan;
  if (int8) plan = schedule->block_plan(own_rank(), network.topology, blocks_in(count, block), block);
  if (!int8 && schedule != nullptr && !algorithm.ends_with("+forecast"))
    plan = schedule->plan(own_rank(), network.topology, count);

  simgrid::s4u::this_actor::sleep_until(start_s);
  double wrong = 0;
  if (schedule == nullptr)
    library_sum(count, memory);
  else if (checks)
    wrong = count_wrong(plan, count, network.topology.ranks());
  else
    run_messages(plan, int8, memory);
  const std::array<double, 2> own{MPI_Wtime() - start_s, wrong};
  simgrid::s4u::this_actor::sleep_until(start_s + kCaseInterval_s / 2);
  std::array<double, 2> worst{};
  MPI_Reduce(own.data(), worst.data(), 2, MPI_DOUBLE, MPI_MAX, 0, MPI_COMM_WORLD);
  if (own_rank() != 0) return;
  const double forecast_s = schedule == nullptr || int8 ? 0 : sum_s(*schedule, network, count);
  const Cost cost = schedule == nullptr ? Cost{} : schedule->stated_cost(1, network.topology, count);
  std::printf("{\"seconds\": %.6g, \"forecast_s\": %.6g, \"wrong\": %.0f, \"messages\": %lld}\n", worst[0],
              forecast_s, worst[1], static_cast<long long>(cost.messages));
}

}  // namespace
}  // namespace lockstep::comm

int main(int argc, char** argv) {
  using namespace lockstep::comm;
  constexpr std::size_t kFirstCase = 4;
  MPI_Init(&argc, &argv);
  int ranks = 0;
  MPI_Comm_size(MPI_COMM_WORLD, &ranks);
  const std::vector<std::string> arguments(argv + 1, argv + argc);
  static const VirtualNetwork network = network_of(arguments, ranks);
  static void* const memory = SMPI_SHARED_MALLOC(kLargestMessage);
  for (std::size_t i = kFirstCase; i < arguments.size(); ++i)
    run_case(arguments[i], network, kCaseInterval_s * static_cast<double>(i), memory);
  MPI_Finalize();
}
