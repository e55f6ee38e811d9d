#include "trainer/setup/all_reduce_plan.h"

#include <spdlog/fmt/fmt.h>

#include "comm/compress/patterns/pattern.h"
#include "job/settings/network.h"
#include "trainer/setup/schema.h"

namespace lockstep::trainer {
namespace {

/// Adds notes where another algorithm than the named one does some of the work.
void note_substitutes(const Config& config, const RunSite& site, RunPlan& plan) {
  const std::string name = config.untracked().part_name("allreduce");
  const bool sends = site.ranks != 1;
  if (config.section("optimizer").boolean("shard") && sends && name != kDefaultSchedule && name != "library")
    plan.notes.push_back(
        "the reduce-scatter and all-gather of optimizer.shard use recursive halving and doubling; "
        "allreduce.name '" +
        name + "' applies to the remaining all-reduces");
  if (plan.all_reduce->shared() && plan.algorithm != "auto" && sends &&
      (!site.one_node || link_simulation(config.untracked()).delays(site.ranks.value_or(0))))
    plan.notes.push_back(
        fmt::format("allreduce.name '{}' runs as halving_doubling between nodes", plan.algorithm));
  else if (plan.algorithm == "peer" && site.device == DeviceKind::cpu)
    plan.notes.emplace_back("allreduce.name 'peer' runs as 'shared' on CPUs, without its settings for GPUs");
}

/// Selects the algorithms of the releases before all-reduces had stages, whose bits a resumed run repeats.
void keep_unstaged(const Config& config, const RunSite& site, const comm::CompressionOptions& compression,
                   RunPlan& plan) {
  plan.compressed_by = comm::schedule_called("two_shot");
  if (compression.algorithm && comm::follows_plans(compression))
    plan.notes.emplace_back(
        "compression: the run keeps the two-shot exchange with which it began, instead of allreduce.name");
  if (plan.algorithm != "hierarchical" || config.untracked().part_name("allreduce") != kDefaultSchedule)
    return;
  const bool is_pair = site.ranks == 2 && !site.one_node && site.device == DeviceKind::cpu;
  plan.algorithm = is_pair ? "recursive_doubling" : "halving_doubling";
  plan.all_reduce = comm::schedule_called(plan.algorithm);
}

}  // namespace

void plan_all_reduce(const Config& config, const RunSite& site, const comm::CompressionOptions& compression,
                     RunPlan& plan) {
  const Config of_ranks = config.used_if(site.ranks != 1, "a single rank sends nothing");
  const Device device{site.device.value_or(DeviceKind::cuda)};
  const int ranks = site.ranks.value_or(0);
  if (site.resumed && site.resumed->placement && site.resumed->placement->ranks() == ranks)
    plan.placement = site.resumed->placement;
  const bool one_node = plan.placement ? plan.placement->nodes() == 1 : site.one_node;
  plan.algorithm = schedule_name(of_ranks, device, one_node, ranks);
  plan.all_reduce = make_schedule(of_ranks, device, one_node, ranks);
  try {
    if (site.ranks) static_cast<void>(plan.all_reduce->plan(0, ranks, 1));
  } catch (const Error& error) {
    if (!site.resumed) throw;
    plan.all_reduce = comm::schedule_called(plan.algorithm);
    plan.notes.push_back(fmt::format("{}; resuming with the algorithm's default settings", error.what()));
  }
  note_substitutes(config, site, plan);
  if (compression.algorithm) plan.compressed_by = plan.all_reduce;
  plan.unstaged = site.resumed && site.ranks == site.resumed->unstaged_ranks;
  if (plan.unstaged) return keep_unstaged(config, site, compression, plan);
  for (const std::string& note : comm::other_pattern_notes(compression))
    if (site.ranks != 1) plan.notes.push_back("compression: " + note);
}

}  // namespace lockstep::trainer
