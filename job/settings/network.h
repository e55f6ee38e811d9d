// Connects the ranks as the settings allreduce.*, transport.* and debug.link say.
#pragma once

#include <memory>
#include <string>

#include "comm/collectives.h"
#include "comm/transport.h"
#include "comm/transport/simulated_link.h"
#include "core/config/options.h"

namespace lockstep::trainer {

/// `allreduce.name` when nobody names one; a name for the config alone: schedule_name() says what it stands
/// for.
inline constexpr std::string_view kDefaultSchedule = "by_place";
/// The choices of `allreduce.name`.
[[nodiscard]] KindSchema allreduce_kind();

/// The schedule that the config names; for `by_place` the one that suits the device, the mode, and whether
/// all ranks are on one node. `ranks` is 0 if unknown.
[[nodiscard]] std::string schedule_name(const Config& config, Device device, bool one_node, int ranks = 0);
[[nodiscard]] std::unique_ptr<comm::Schedule> make_schedule(const Config& config, Device device,
                                                            bool one_node, int ranks = 0);
/// The simulated link of the section `debug`.
[[nodiscard]] comm::LinkSimulation link_simulation(const Config& config);
/// Collective. The ranks of `world` on that link, or `world` itself. See comm::simulate_link().
[[nodiscard]] std::shared_ptr<comm::World> network_of(const Config& config, comm::World& world);
/// The same on every rank.
[[nodiscard]] bool on_one_node(const comm::World& world);

/// Collective. Sums of buffers on `device` by `schedule`, over the transport that the config names.
[[nodiscard]] std::unique_ptr<comm::Collectives> connect(const Config& config, comm::World& world,
                                                         Device device,
                                                         std::shared_ptr<const comm::Schedule> schedule);

/// Collective. Sums and messages of host memory, for control.
[[nodiscard]] std::unique_ptr<comm::Collectives> host_collectives(const Config& config, comm::World& world);

}  // namespace lockstep::trainer
