#include "analysis/forecast/step_model.h"

#include <algorithm>
#include <cmath>

#include "analysis/forecast/routes.h"
#include "trainer/setup/synchronisation.h"
#include "trainer/step/step_reduction.h"
#include "trainer/sync/delta_mean.h"

namespace lockstep::forecast {

namespace {

using Route = trainer::SyncTransfer::Route;
using Content = trainer::SyncTransfer::Content;

std::int64_t parts_needed(std::int64_t whole, std::int64_t part) { return (whole + part - 1) / part; }

bool is_all_reduce(Route route) {
  return route == Route::all_reduce || route == Route::group_all_reduce || route == Route::cross_all_reduce;
}

/// The first `members` ranks, on the fabric of all.
comm::VirtualNetwork group_network(comm::VirtualNetwork all, int members) {
  std::vector<int> nodes(static_cast<std::size_t>(members));
  for (int rank = 0; rank < members; ++rank)
    nodes[static_cast<std::size_t>(rank)] = all.topology.node_of(rank);
  all.topology = comm::Topology(nodes).with_latency_bytes(all.topology.latency_bytes());
  return all;
}

/// One rank of each group. Unless these are all ranks, they are too few to load the fabric.
comm::VirtualNetwork cross_network(Machine machine, int ranks, int members) {
  if (members > 1) machine.fabric = "full";
  machine.ranks_per_node = std::max(1, machine.ranks_per_node / members);
  return machine.network(ranks / members);
}

/// Ranks take whole microbatches, which shrink if there are fewer than ranks.
std::int64_t busiest_batch(const StepLoad& load, int workers) {
  const std::int64_t unit =
      load.microbatch > 0 && load.batch / load.microbatch >= workers ? load.microbatch : 1;
  return parts_needed(load.batch / unit, workers) * unit;
}

ForecastRow work_of(const StepLoad& load, const Machine& machine, int ranks, int workers) {
  const bool strong = machine.scaling == Scaling::strong;
  ForecastRow row{.ranks = ranks,
                  .nodes = static_cast<int>(parts_needed(ranks, machine.ranks_per_node)),
                  .workers = workers,
                  .batch = strong ? load.batch : load.batch * workers,
                  .own_batch = strong ? busiest_batch(load, workers) : load.batch};
  const double share = machine.curve.points().empty()
                           ? static_cast<double>(row.own_batch) / static_cast<double>(load.batch)
                           : machine.curve.at(row.own_batch) / machine.curve.at(load.batch);
  const int sharing = std::min({ranks, machine.ranks_per_node, machine.contending});
  row.even_s = machine.compute_s * share *
               std::lerp(1.0, machine.contention, (sharing - 1.0) / (machine.contending - 1));
  row.even_s += machine.prediction_s;
  return row;
}

}  // namespace

StepModel::StepModel(const StepLoad& load, const Machine& machine, int ranks)
    : load_(load),
      machine_(machine),
      rule_(trainer::sync_options(*load.config, ranks).traits),
      members_(rule_.local() ? rule_.replica_ranks : 1),
      row_(work_of(load, machine, ranks, ranks - rule_.server_ranks)),
      all_(machine.network(ranks)),
      group_(group_network(all_.network(), members_)),
      cross_(cross_network(machine, ranks, members_)) {
  if (const auto found = machine.encode_s_per_byte.find(load.compressor);
      found != machine.encode_s_per_byte.end())
    encode_s_per_byte_ = found->second;
  else
    row_.encoding_unknown = !load.compressor.empty();
  row_.compute_s = slowest_s();
  for (const trainer::SyncTransfer& transfer : rule_.transfers)
    point_to_point_s_.push_back(point_to_point_s(transfer));
}

/// A group waits for its slowest rank in every step. Between two collectives of all groups, their times even
/// out.
double StepModel::slowest_s() const {
  double steps = HUGE_VAL;
  for (const trainer::SyncTransfer& transfer : rule_.transfers)
    if (transfer.route == Route::all_reduce || transfer.route == Route::cross_all_reduce)
      steps = std::min(steps, static_cast<double>(transfer.period + rule_.lead));
  const double in_group = expected_maximum(members_);
  return row_.even_s *
         (1 + machine_.jitter * (in_group + (expected_maximum(row_.workers) - in_group) / std::sqrt(steps)));
}

double StepModel::point_to_point_s(const trainer::SyncTransfer& transfer) {
  if (is_all_reduce(transfer.route)) return 0;
  const double exact = 4 * static_cast<double>(load_.layout.stored_count());
  const double bytes =
      load_.message.exact_bytes > 0 ? static_cast<double>(load_.message.compressed_bytes) : exact;
  const double encode_s = encode_s_per_byte_ * exact;
  if (transfer.route == Route::neighbours)
    return encode_s + neighbours_s(all_.network(), transfer.distances, bytes);
  if (transfer.route == Route::owners)
    return 2 * encode_s / members_ + owners_s(all_.network(), load_.layout, members_, bytes / exact);
  if (transfer.route == Route::doubling)
    return std::ceil(std::log2(row_.ranks)) * encode_s +
           all_.seconds("recursive_doubling", *comm::schedule_called("recursive_doubling"),
                        {.summed = bytes});
  const ServerTimes times = servers_s(all_.network(), load_.layout, rule_, bytes / exact);
  least_step_s_ = times.busy_s / static_cast<double>(transfer.period);
  return 2 * encode_s + times.alone_s;
}

/// `exact_bytes` of the result are those that are encoded.
std::vector<StepLoad::Sum> StepModel::sums_of(const trainer::SyncTransfer& transfer) const {
  if (transfer.content == Content::loss)
    return {{.wire = {.summed = trainer::kTailElements * sizeof(float)}}};
  if (transfer.content == Content::buffers)
    return std::vector<StepLoad::Sum>(load_.buffer_bytes > 0 ? 1 : 0,
                                      {.wire = {.summed = load_.buffer_bytes}});
  std::vector<StepLoad::Sum> sums = load_.sums;
  if (transfer.route == Route::group_all_reduce || transfer.content == Content::optimizer_state) {
    for (auto sum = sums.begin() + 1; sum != sums.end(); ++sum)
      *sum = {.ready = sum->ready,
              .wire = load_.compressor.empty() ? sum->wire : comm::WireShares{sum->exact_bytes}};
  } else if (transfer.content == Content::gradients && !load_.compressor.empty()) {
    sums.front().ready = 1;  // the loss also reports whether all gradients could be compressed
    std::ranges::rotate(sums, sums.begin() + 1);
  }
  if (transfer.content != Content::gradients) sums.erase(sums.begin());
  return sums;
}

/// Buckets are sent in turn, each once its gradients are complete: start(k) = max(ready(k), end(k - 1)). Time
/// 0 is the end of a backward pass of `backward_s`.
StepModel::Queue StepModel::all_reduce(const trainer::SyncTransfer& transfer, const ExchangeTimer& timer,
                                       double backward_s) {
  ExchangeTimes& times = transfer.route == Route::all_reduce         ? all_
                         : transfer.route == Route::group_all_reduce ? group_
                                                                     : cross_;
  const bool alone = times.network().topology.ranks() == 1;
  // A sharded optimizer all-gathers the parameters after the update: half of an all-reduce, which nothing
  // hides.
  const bool sharded =
      transfer.content == Content::gradients && !alone && load_.config->section("optimizer").boolean("shard");
  Queue queue{.end_s = -backward_s};
  double gather_s = 0;
  for (const StepLoad::Sum& sum : sums_of(transfer)) {
    double seconds =
        encode_s_per_byte_ * sum.exact_bytes + (alone ? 0 : machine_.collective_s + timer(times, sum.wire));
    if (sharded) {
      const bool exact = load_.compressor.empty() || transfer.route == Route::group_all_reduce;
      gather_s += (exact ? seconds : timer(times, {.summed = sum.exact_bytes})) / 2;
      if (exact) seconds /= 2;
    }
    queue = {std::max(queue.end_s, -backward_s * (1 - sum.ready)) + seconds, queue.busy_s + seconds};
  }
  return {std::max(0.0, queue.end_s) + gather_s, queue.busy_s + gather_s};
}

ForecastRow StepModel::row(const ExchangeTimer& timer) {
  ForecastRow row = row_;
  const std::int64_t microbatches = load_.microbatch > 0 ? parts_needed(row.own_batch, load_.microbatch) : 1;
  const double last_backward_s =
      row.compute_s * machine_.backward.value_or(1 - load_.forward) / static_cast<double>(microbatches);
  for (std::size_t i = 0; i < rule_.transfers.size(); ++i) {
    const trainer::SyncTransfer& transfer = rule_.transfers[i];
    const bool with_backward = transfer.content == Content::gradients && transfer.hidden_steps == 0;
    const Queue queue = is_all_reduce(transfer.route)
                            ? all_reduce(transfer, timer, with_backward ? last_backward_s : 0)
                            : Queue{point_to_point_s_[i], point_to_point_s_[i]};
    double per_step = transfer.arrays / static_cast<double>(transfer.period);
    if (transfer.content == Content::optimizer_state)
      per_step /= static_cast<double>(
          trainer::optimizer_interval(load_.message, transfer.arrays, load_.message.exact_steps));
    row.exposed_s += per_step * std::max(0.0, queue.end_s - transfer.hidden_steps * row.compute_s);
    row.communication_s += per_step * queue.busy_s;
  }
  row.exposed_s = std::max(row.exposed_s, least_step_s_ - row.compute_s);
  row.communication_s = std::max(row.communication_s, row.exposed_s);
  row.step_s = row.compute_s + row.exposed_s;
  row.speedup =
      static_cast<double>(row.batch) / static_cast<double>(load_.batch) * machine_.compute_s / row.step_s;
  row.efficiency = row.speedup / row.ranks;
  return row;
}

}  // namespace lockstep::forecast
