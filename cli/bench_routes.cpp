// The options of `lockstep bench` that decide which way the measured bytes take.
#include <cstdio>

#include "cli/bench_compress.h"
#include "comm/allreduce/schedule.h"
#include "comm/compress/patterns/pattern.h"
#include "comm/named.h"
#include "comm/transport/simulated_link.h"

namespace lockstep::cli {

std::string bench_transport(const cxxopts::ParseResult& given) {
  std::string transport = given["transport"].as<std::string>();
  for (const std::string& text : parts_given(given, "schedule")) {
    for (const RowAlias& each : comm::schedules().aliases()) {
      if (each.alias != text || each.implied.empty()) continue;
      const std::string name = comm::named_part("transport", transport).name;
      if (name != "auto" && name != each.implied)
        throw Error(Fault::config,
                    "the algorithm '" + text + "' does not run on the transport '" + name + "'",
                    "measure it in a command of its own, without --transport");
      if (name == "auto") transport = each.implied;
    }
  }
  return transport;
}

void add_link_options(cxxopts::Options& options) {
  options.add_options()  //
      ("link", "simulate this network link between the ranks of one host, e.g. 1Gbit,50us",
       cxxopts::value<std::string>()->default_value(""))  //
      ("ranks-per-node", "ranks that share one simulated link", cxxopts::value<int>()->default_value("1"));
}

std::shared_ptr<comm::World> bench_network_of(comm::World& world, const cxxopts::ParseResult& given) {
  constexpr double kDeadline_s = 60;
  const comm::LinkSimulation simulation{given["link"].as<std::string>(), given["ranks-per-node"].as<int>()};
  if (simulation.ranks_per_node < 1 || (given.count("ranks-per-node") > 0 && simulation.link.empty()))
    throw Error(Fault::config, "--ranks-per-node needs --link, and a value of at least 1",
                "for example, pass --link 1Gbit,50us --ranks-per-node 2");
  if (!simulation.link.empty() && !simulation.delays(world.size()) && world.rank() == 0)
    std::fputs("note: --link has no effect, because all ranks are on one simulated node\n", stderr);
  return comm::simulate_link(world, simulation, kDeadline_s);
}

void print_other_patterns(const cxxopts::ParseResult& given, const std::vector<std::string>& compressors) {
  for (const std::string& schedule : parts_given(given, "schedule")) {
    for (const std::string& compressor : compressors) {
      const comm::CompressionOptions options{.name = comm::named_part("compress", compressor).name,
                                             .algorithm = comm::schedule_called(schedule)};
      for (const std::string& note : comm::other_pattern_notes(options)) std::printf("# %s\n", note.c_str());
    }
  }
}

}  // namespace lockstep::cli
