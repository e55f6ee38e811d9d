// lockstep bench COLLECTIVE|compress|network|step|training ...
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <optional>
#include <system_error>

#include "analysis/bench/bench_step.h"
#include "analysis/forecast/calibration.h"
#include "cli/bench/collectives.h"
#include "cli/bench_compress.h"
#include "cli/bench_training.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/ranks/ranks_option.h"
#include "comm/bench/bench_allreduce.h"
#include "comm/named.h"
#include "core/config/setting_value.h"
#include "core/device/memory.h"
#include "core/device/step_scalars.h"
#include "core/vector/vector.h"
#include "data/hdf5/output_file.h"
#include "models/zoo/model.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/optim/optimizer.h"
#include "trainer/optim/parameter_rates.h"
#include "trainer/setup/placement.h"

namespace lockstep::cli {

namespace {

Error no_json(const std::string& file) {
  return {Fault::config, "cannot write '" + file + "': " + std::generic_category().message(errno),
          "choose another path for --json"};
}

cxxopts::Options step_usage() {
  cxxopts::Options options(
      "lockstep bench step",
      "Benchmarks a training step (forward, backward, optimizer update) and each of its operations,\n"
      "compared with peak GEMM throughput.\n");
  options.positional_help("CONFIG.yaml").show_positional_help();
  options.add_options()                                                                               //
      ("config", "config that defines the model and the dataset", cxxopts::value<std::string>())      //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())  //
      ("n,rounds", "number of timing rounds; the median is reported",
       cxxopts::value<int>()->default_value("7"))  //
      ("processor-time",
       "measure CPU time of the compute thread instead of wall time (for busy machines)")  //
      ("sustain", "also run each kernel family for this many seconds and compare it with its hardware limit",
       cxxopts::value<double>()->default_value("0"))  //
      ("json", "also write the results to this JSON file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("h,help", "show this help");
  options.parse_positional({"config"});
  return options;
}

/// What a step does after backward: the gradient's norm, then the optimizer that the config names.
bench::StepUpdate update_of(const Config& config) {
  struct Parts {
    std::unique_ptr<trainer::Optimizer> optimizer;
    FlatArray squares, scalars;
  };
  return [&config, parts = std::make_shared<Parts>()](ParameterStore& store, Stream& stream) {
    if (!parts->optimizer) {
      const Device device = store.values().device;
      parts->optimizer = trainer::make_optimizer(config, store.all_parameters(), store.layout(), device);
      parts->optimizer->allocate_state(trainer::whole_of(store.layout()));
      parts->squares = make_array(device, Dtype::f64, 1);
      parts->scalars = make_array(device, Dtype::u8, sizeof(StepScalars));
      const StepScalars scalars{.rate = 1e-6f};
      copy_from_host(&scalars, parts->scalars.span);
    }
    vector::sum_of_squares(store.gradients(), parts->squares.span, stream);
    parts->optimizer->step(store.values(), store.gradients(),
                           static_cast<const StepScalars*>(parts->scalars.span.data), stream);
  };
}

/// What the measured microbatch is of a rank's step, where that has several; the update comes once.
std::string step_note(const bench::StepBench& bench, std::int64_t microbatches) {
  if (microbatches < 2) return "";
  const double step_s = static_cast<double>(microbatches) * (bench.step_s - bench.update_s) + bench.update_s;
  return fmt::format(
      "this is one of {} microbatches (gradient accumulation): a full step on one rank takes about {:.4g} "
      "ms\n",
      microbatches, 1e3 * step_s);
}

int bench_step(Context& context) {
  const auto words = parse_bench(step_usage(), context);
  if (!words) return 0;
  const Config config = load_config(*words);
  static_cast<void>(trainer::configured_model(config));
  if (const std::string made = trainer::generate_missing_data(config, *comm::make_self_world());
      !made.empty())
    std::printf("%s\n", made.c_str());
  const auto dataset = trainer::open_dataset(config);
  const trainer::BatchPlan plan = trainer::plan_of(config, *dataset, 0, 1);
  const models::ModuleOptions options =
      trainer::module_options(config, trainer::lone_device(config), plan.microbatch, true);
  const data::LoaderSpec samples = data::describe_samples(*dataset, config.section("data"), true);
  const models::Graph graph = trainer::graph_of(config, samples, options);
  const auto backend = models::make_backend(options.backend, options.backend_options);
  const bench::StepBench bench = bench::bench_step(graph, *backend,
                                                   {.compute = options.backend_options.compute,
                                                    .threads = options.backend_options.threads,
                                                    .rounds = (*words)["rounds"].as<int>(),
                                                    .processor_time = words->count("processor-time") > 0,
                                                    .sustain_s = (*words)["sustain"].as<double>(),
                                                    .update = update_of(config)});
  std::printf("%s%s", bench::table_of(bench).c_str(),
              step_note(bench, plan.global / plan.microbatch).c_str());
  write_json(path_word(*words, "json"), bench::json_of(bench));
  return 0;
}

int bench_links(Context& context) {
  cxxopts::Options options(
      "lockstep bench network",
      "Measures latency and bandwidth within and between nodes, on the device and transport of a config.\n"
      "Run it with -n, mpirun or srun. `lockstep scale` uses it to calibrate its forecast.\n");
  add_ranks_option(options);
  options.positional_help("CONFIG.yaml").show_positional_help();
  options.add_options()                                                                               //
      ("config", "config that defines the device and transport", cxxopts::value<std::string>())       //
      ("s,set", "override a config setting (KEY=VALUE)", cxxopts::value<std::vector<std::string>>())  //
      ("json", "also write the results to this JSON file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("h,help", "show this help");
  options.parse_positional({"config"});
  const auto words = parse_bench(options, context);
  if (!words) return 0;
  if (const auto code = start_ranks(context, requested_ranks(*words))) return *code;
  const Config config = load_config(*words);
  const bench::NetworkTimes times = bench::bench_network(config, context.world(config));
  if (context.rank() != 0) return 0;
  if (const comm::LinkSimulation link = trainer::link_simulation(config); link.delays(times.ranks))
    std::printf("simulated link: %s\n", link.text().c_str());
  std::printf("%d rank(s) on %d node(s); all-reduce of 16 bytes: %.1f us\n", times.ranks, times.nodes,
              1e6 * times.all_reduce_s);
  for (const auto& [name, link] : {std::pair{"within a node", times.inside}, {"between nodes", times.across}})
    if (!link.swaps.empty())
      std::printf("%s: %s\n", name, forecast::describe_link(forecast::fit_link(link).line).c_str());
  for (const auto& [name, s_per_byte] : times.encode_s_per_byte)
    std::printf("encoding and decoding with %s: %.3g GB/s\n", name.c_str(), 1e-9 / s_per_byte);
  write_json(path_word(*words, "json"), trainer::JsonFields::write(times).dump(2));
  return 0;
}

template <comm::BenchedCall::Kind kKind>
int bench_of(Context& context) {
  return bench_collective(context, kKind);
}

const Command kBenches[] = {
    {"allreduce", "benchmark and verify all-reduce algorithms",
     bench_of<comm::BenchedCall::Kind::all_reduce>},
    {"allgather", "the same for the all-gather", bench_of<comm::BenchedCall::Kind::all_gather>},
    {"reducescatter", "the same for the reduce-scatter", bench_of<comm::BenchedCall::Kind::reduce_scatter>},
    {"broadcast", "the same for the broadcast", bench_of<comm::BenchedCall::Kind::broadcast>},
    {"alltoall", "the same for the all-to-all", bench_of<comm::BenchedCall::Kind::all_to_all>},
    {"compress", "benchmark gradient compression", bench_compress},
    {"network", "measure latency and bandwidth within and between nodes", bench_links},
    {"step", "profile a training step per operation", bench_step},
    {"training", "compare torchrun and `lockstep run` on this machine or cluster", bench_training},
};

void print_benches() {
  std::printf("usage: lockstep bench NAME ...\n");
  for (const Command& bench : kBenches) {
    std::printf("  %-14s %s\n", std::string(bench.name).c_str(), std::string(bench.summary).c_str());
  }
  std::printf(
      "\nRun `lockstep bench NAME --help` for options. Examples:\n"
      "  lockstep bench training\n"
      "  lockstep bench -n 4 allreduce --max 64M\n"
      "  mpirun -n 2 lockstep bench compress --gradients gpt\n"
      "  lockstep bench step quickstart\n");
}

/// Turns `bench -n 4 NAME` into `bench NAME --ranks 4`.
void move_name_before_ranks(const Context& context) {
  static std::string long_name = "--ranks";
  char** const argv = context.argv();
  if (context.argc() < 4 || (argv[1] != std::string_view("-n") && argv[1] != long_name)) return;
  argv[1] = long_name.data();
  std::rotate(argv + 1, argv + 3, argv + 4);
}

int run_bench(Context& context) {
  move_name_before_ranks(context);
  const std::string name = context.argc() > 1 ? context.argv()[1] : "--help";
  if (name == "--help" || name == "-h") {
    print_benches();
    return 0;
  }
  std::vector<std::string> names;
  for (const Command& bench : kBenches) {
    if (bench.name == name) {
      context.shift();
      return bench.run(context);
    }
    names.emplace_back(bench.name);
  }
  throw unknown_name("bench", name, names);
}

}  // namespace

std::string usual_schedule(const comm::World& world, Device device) {
  return std::string(
      comm::default_schedule({.host = device.kind == DeviceKind::cpu || !world.simulated_link().empty(),
                              .one_node = trainer::on_one_node(world)}));
}

Device device_called(const std::string& name, const comm::World& world) {
  if (name == "cpu") return {};
  if (name == "cuda") return {DeviceKind::cuda, world.local_rank()};
  throw unknown_name("device", name, {"cpu", "cuda"});
}

std::optional<cxxopts::ParseResult> parse_bench(cxxopts::Options options, const Context& context) {
  auto words = parse_words(std::move(options), context);
  if (!words || context.rank() != 0) return words;
  const bool alone = words->count("ranks") == 0 && !has_outer_launcher();
  if (alone && words->count("iterations") > 0 && (*words)["iterations"].as<int>() > 1)
    std::fputs("note: this runs on one rank; `lockstep bench -n N NAME` starts N ranks\n", stderr);
  check_json_file(path_word(*words, "json"));
  return words;
}

void check_json_file(const std::string& file) {
  if (file.empty()) return;
  data::check_extension(file, "JSON", {".json", ".txt", ".yaml"});
  std::error_code unknown;  // a device or a pipe takes JSON as well
  if (std::filesystem::is_regular_file(file, unknown)) data::check_output(file, Fault::config);
  if (!std::ofstream(file, std::ios::app)) throw no_json(file);
}

std::vector<std::string> parts_given(const cxxopts::ParseResult& given, const std::string& option) {
  std::vector<std::string> parts;
  if (given.count(option) == 0) return parts;
  for (const std::string& list : given[option].as<std::vector<std::string>>())
    std::ranges::move(comm::split_parts(list), std::back_inserter(parts));
  return parts;
}

void write_json(const std::string& file, const std::string& text) {
  if (file.empty()) return;
  std::ofstream out(file);
  if (!(out << text << "\n").flush()) throw no_json(file);
}

const Command kBench{"bench", "benchmark collectives, gradient compression or training", run_bench};

}  // namespace lockstep::cli
