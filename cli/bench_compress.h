// A row of the table of measurements.
#pragma once

#include <cxxopts.hpp>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cli/command.h"

namespace lockstep::cli {

int bench_compress(Context& context);

/// What training on such a device uses when nobody names a schedule.
[[nodiscard]] std::string usual_schedule(const comm::World& world, Device device);
/// The transport of --transport, or the one that --schedule mpi or nccl implies.
[[nodiscard]] std::string bench_transport(const cxxopts::ParseResult& given);
void add_link_options(cxxopts::Options& options);
/// Collective. The ranks of `world` on the simulated link of those options, or `world` itself.
[[nodiscard]] std::shared_ptr<comm::World> bench_network_of(comm::World& world,
                                                            const cxxopts::ParseResult& given);
/// Prints which of the compressors cannot follow an algorithm of --schedule.
void print_other_patterns(const cxxopts::ParseResult& given, const std::vector<std::string>& compressors);
/// "cpu", or "cuda": ranks of a node take its GPUs in turn. Throws Fault::config for another name.
[[nodiscard]] Device device_called(const std::string& name, const comm::World& world);

/// The words of a measurement. Throws as parse_words(), and when the file of --json cannot be written, which
/// is better known before the measurement than after it.
[[nodiscard]] std::optional<cxxopts::ParseResult> parse_bench(cxxopts::Options options,
                                                              const Context& context);
/// Throws Fault::config if `file`, the value of --json, cannot be written. It may be empty.
void check_json_file(const std::string& file);
/// The parts that an option names, repeated or as a list that commas separate; none without it.
[[nodiscard]] std::vector<std::string> parts_given(const cxxopts::ParseResult& given,
                                                   const std::string& option);

/// Writes `text` to `file`, unless that is empty. Throws Fault::config when it cannot.
void write_json(const std::string& file, const std::string& text);

}  // namespace lockstep::cli
