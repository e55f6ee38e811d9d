// The table of all-reduce schedules, and which one is used when the user names none.
#include "comm/allreduce/rows.h"
#include "comm/named.h"

namespace lockstep::comm {
namespace {

// It sends the fewest bytes (2(p-1)/p of the array, like the ring) in a few rounds on any number of ranks,
// and its bits do not depend on the buckets. docs/benchmarks/simulation.md compares it with the others.
constexpr std::string_view kDefault = "hierarchical";
// CPU ranks of one node read each other's memory: the same bits in a half to a fifth of the time from 1 MiB
// up (docs/benchmarks/communication.md). Reproducible mode keeps to messages, which every transport has.
constexpr std::string_view kOnOneNode = "shared";
// NCCL's own, which also crosses nodes well. On two GPUs of one node `peer` is faster still
// (docs/benchmarks/gpus.md), but not all GPUs reach each other.
constexpr std::string_view kOnGpus = "library";

constexpr std::span<const Setting> kNoSettings{};
constexpr RowAlias kAliases[] = {{"tree", "double_tree"},
                                 {"mpi", "library", "transport", "mpi"},
                                 {"nccl", "library", "transport", "nccl"}};

}  // namespace

const Registry<Schedule>& schedules() {
  using Row = Registry<Schedule>::Row;
  static const Row rows[] = {
      {"auto", "autotuning: selects the algorithm and the bucket size by measurement at start-up",
       auto_settings(), make_auto},
      {"library", "the built-in all-reduce of MPI or NCCL; not allowed in reproducible mode", kNoSettings,
       make_library},
      {"shared",
       "in-place all-reduce in the shared memory of one node; otherwise falls back to halving-doubling",
       shared_memory_settings(), make_shared_memory},
      {"ring", "ring all-reduce: bandwidth-optimal for any number of ranks p, 2(p-1) rounds", ring_settings(),
       make_ring},
      {"recursive_doubling", "latency-optimal; sends the full array in every round, so best for small arrays",
       kNoSettings, make_recursive_doubling},
      {"halving_doubling",
       "bandwidth-optimal in 2 log2(p) rounds; the result is bitwise independent of the bucket size",
       kNoSettings, make_halving_doubling},
      {"swing", "variant of halving-doubling that keeps peers close on a ring or torus network", kNoSettings,
       make_swing},
      {"double_tree", "two pipelined binary trees; each rank sends at most twice the array size",
       double_tree_settings(), make_double_tree},
      {"torus2d", "rings along the rows and columns of a grid: same traffic as ring in fewer rounds",
       torus2d_settings(), make_torus2d},
      {"hierarchical",
       "reduces in stages, within nodes and then between them: bandwidth-optimal for large arrays on any "
       "number of ranks, few rounds for small ones",
       kNoSettings, make_hierarchical},
      {"bruck", "all-gather in ceil(log2 p) rounds, then a local reduction; for very small arrays",
       kNoSettings, make_bruck},
      {"one_shot", "every rank sends its full array to all others in one round; for small arrays or 2 ranks",
       kNoSettings, make_one_shot},
      {"two_shot", "direct reduce-scatter and all-gather: same traffic as ring in two rounds", kNoSettings,
       make_two_shot},
      {"peer", "peer-to-peer loads and stores over NVLink between the GPUs of one node", peer_settings(),
       make_peer},
  };
  static const Registry<Schedule> table("allreduce", rows, kAliases);
  return table;
}

std::unique_ptr<Schedule> schedule_called(const std::string& text) {
  const auto [name, settings] = part_called(schedules(), text);
  return schedules().create(name, settings);
}

std::string_view default_schedule(const SchedulePlace& place) noexcept {
  if (place.reproducible) return kDefault;
  if (!place.host) return kOnGpus;
  return place.one_node ? kOnOneNode : kDefault;
}

}  // namespace lockstep::comm
