#include "job/settings/network.h"

#include "comm/allreduce/schedule.h"
#include "comm/device_transport.h"

namespace lockstep::trainer {

KindSchema allreduce_kind() {
  KindSchema kind = comm::schedules().schema(kDefaultSchedule);
  kind.rows.insert(kind.rows.begin(),
                   {kDefaultSchedule,
                    "select the all-reduce algorithm automatically: `library` on GPUs, `shared` for CPU "
                    "ranks on a single node, and `hierarchical` otherwise or with train.reproducible",
                    {}});
  return kind;
}

std::string schedule_name(const Config& config, Device device, bool one_node, int ranks) {
  std::string name = config.part_name("allreduce");
  if (name != kDefaultSchedule) return name;
  // On a simulated link, the gradients of GPUs pass through the host as well.
  const bool simulated = link_simulation(config.untracked()).delays(ranks);
  return std::string(
      comm::default_schedule({.host = device.kind != DeviceKind::cuda || simulated,
                              .one_node = one_node && !simulated,
                              .reproducible = config.section("train").boolean("reproducible")}));
}

std::unique_ptr<comm::Schedule> make_schedule(const Config& config, Device device, bool one_node, int ranks) {
  const std::string name = schedule_name(config, device, one_node, ranks);
  if (name == "hierarchical" && config.section("train").boolean("reproducible"))
    return comm::reproducible_hierarchical();
  const Options settings = config.part("allreduce", name);
  const bool is_idle = name == "shared" && !one_node;
  return comm::schedules().create(name, settings.used_if(!is_idle, "the ranks are on several nodes"));
}

comm::LinkSimulation link_simulation(const Config& config) {
  const Options debug = config.section("debug");
  const std::string link = debug.text("link");
  return {link,
          static_cast<int>(debug.used_if(!link.empty(), "debug.link is not set").integer("ranks_per_node"))};
}

std::shared_ptr<comm::World> network_of(const Config& config, comm::World& world) {
  std::shared_ptr<comm::World> network = comm::simulate_link(world, link_simulation(config.untracked()),
                                                             config.section("run").real("deadline_s"));
  const bool is_simulated = network.get() != &world || link_simulation(config.untracked()).link.empty();
  static_cast<void>(link_simulation(config.used_if(is_simulated, "all ranks are on one simulated node")));
  return network;
}

bool on_one_node(const comm::World& world) { return world.local_size() == world.size(); }

std::unique_ptr<comm::Collectives> connect(const Config& config, comm::World& world, Device device,
                                           std::shared_ptr<const comm::Schedule> schedule) {
  auto transport = comm::connect(config.part_name("transport"), config.part("transport"), *schedule, world,
                                 {device, config.section("run").real("deadline_s")});
  return comm::make_collectives(std::move(transport), std::move(schedule));
}

std::unique_ptr<comm::Collectives> host_collectives(const Config& config, comm::World& world) {
  return comm::make_collectives(world.transport(config.section("run").real("deadline_s")),
                                comm::schedules().create("recursive_doubling", {}));
}

}  // namespace lockstep::trainer
