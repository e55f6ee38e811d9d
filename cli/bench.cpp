// lockstep bench allreduce|compress|network|step|training ...
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <optional>
#include <system_error>

#include "analysis/bench/bench_averaging.h"
#include "analysis/bench/bench_step.h"
#include "analysis/forecast/calibration.h"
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

/// "64K", "16M", "1G" or plain bytes.
std::int64_t bytes_of(const std::string& text) {
  constexpr double kMost = 1LL << 60;
  const std::size_t end = std::min(text.find_first_not_of("0123456789."), text.size());
  const std::optional<double> value = read_real(text.substr(0, end));
  const std::string unit = text.substr(end);
  for (int power = 0; const char* name : {"", "K", "M", "G"}) {
    const double bytes = value.value_or(kMost) * static_cast<double>(1LL << (10 * power++));
    if (bytes < kMost && (unit == name || unit == std::string(name) + "iB"))
      return static_cast<std::int64_t>(bytes);
  }
  throw Error(Fault::config, "'" + text + "' is not a size",
              "give a number of bytes, optionally with the suffix K, M or G");
}

cxxopts::Options allreduce_usage() {
  cxxopts::Options options(
      "lockstep bench allreduce",
      "Benchmarks and verifies all-reduce algorithms, with the output columns of nccl-tests.\n"
      "Run it with --ranks, mpirun or srun.\n");
  add_ranks_option(options, false);
  options.add_options()                                                                                    //
      ("b,min", "minimum message size in bytes", cxxopts::value<std::string>()->default_value("8"))        //
      ("e,max", "maximum message size in bytes", cxxopts::value<std::string>()->default_value("32M"))      //
      ("f,factor", "multiplication factor between sizes", cxxopts::value<int>()->default_value("4"))       //
      ("n,iterations", "timed iterations per size", cxxopts::value<int>()->default_value("10"))            //
      ("w,warmup", "warm-up iterations per size", cxxopts::value<int>()->default_value("2"))               //
      ("d,type", "data type: f32, f64, bf16 or i32", cxxopts::value<std::string>()->default_value("f32"))  //
      ("schedule", "all-reduce algorithms to run, e.g. ring,double_tree:segment=4096",
       cxxopts::value<std::vector<std::string>>())  //
      ("device", "device of the buffers: cpu or cuda",
       cxxopts::value<std::string>()->default_value("cpu"))  //
      ("transport", "transport: auto, mpi or nccl, with optional settings, e.g. mpi:gpu_messages=staged",
       cxxopts::value<std::string>()->default_value("auto"))  //
      ("beside",
       "also time baselines, interleaved with the algorithms: the MPI library's own collectives (on GPUs: "
       "NCCL's, on ordinary memory) and a memory copy of the same size")  //
      ("compress",
       "compare these gradient compressors (e.g. int8,int4:rotate=false,powersgd) with the uncompressed "
       "all-reduce: time, bytes sent and error. Without --schedule, the algorithm is that of training",
       cxxopts::value<std::string>())                                                             //
      ("own-memory", "use ordinary memory instead of buffers allocated by the transport")         //
      ("costs", "print the theoretical rounds and bytes of each algorithm instead of measuring")  //
      ("json", "also write the results to this JSON file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("h,help", "show this help");
  add_link_options(options);
  return options;
}

Error no_json(const std::string& file) {
  return {Fault::config, "cannot write '" + file + "': " + std::generic_category().message(errno),
          "choose another path for --json"};
}

/// On GPUs the library's call on ordinary memory is measured beside the one on memory that it lends.
void measure_beside(comm::World& world, comm::AllreduceBench& bench) {
  if (!world.simulated_link().empty())
    throw Error(Fault::config, "--link cannot delay the baselines of --beside", "pass only one of them");
  bench.beside = comm::baselines_of(world, bench);
  if (bench.device.kind == DeviceKind::cpu || !bench.lent_memory) return;
  auto plain = comm::bench_schedules({"library"}).front();
  bench.schedules.push_back({"library, own memory", plain.schedule, true});
}

/// `bench` with compressors.
int bench_averages(comm::World& world, const cxxopts::ParseResult& given, const comm::AllreduceBench& bench) {
  if (given.count("beside") > 0)
    throw Error(Fault::config, "--beside and --compress cannot be combined", "pass only one of them");
  const std::vector<std::string> compressors = comm::split_parts(given["compress"].as<std::string>());
  const std::vector<bench::AveragingRow> rows =
      bench::bench_averaging(world, {.common = bench, .compressors = compressors});
  if (world.rank() != 0) return 0;
  std::printf("%s", bench::averaging_table(world, rows).c_str());
  print_other_patterns(given, compressors);
  write_json(path_word(given, "json"), bench::averaging_json(world, rows));
  return 0;
}

/// Those that are named, or all; training's beside compressors.
std::vector<comm::BenchSchedule> wanted_schedules(const comm::World& world, const cxxopts::ParseResult& given,
                                                  Device device) {
  std::vector<std::string> names;
  if (given.count("compress") > 0) names.push_back(usual_schedule(world, device));
  if (given.count("schedule") > 0) names = parts_given(given, "schedule");
  std::vector<comm::BenchSchedule> schedules = comm::bench_schedules(names);
  if (names.empty() && !world.simulated_link().empty())
    std::erase_if(schedules,
                  [](const auto& each) { return each.schedule->library() || each.schedule->shared(); });
  return schedules;
}

int bench_allreduce(Context& context) {
  const auto words = parse_bench(allreduce_usage(), context);
  if (!words) return 0;
  const cxxopts::ParseResult& given = *words;
  comm::AllreduceBench bench;
  bench.min_bytes = bytes_of(given["min"].as<std::string>());
  bench.max_bytes = bytes_of(given["max"].as<std::string>());
  bench.factor = given["factor"].as<int>();
  bench.iterations = given["iterations"].as<int>();
  bench.warmup = given["warmup"].as<int>();
  bench.dtype = dtype_named(given["type"].as<std::string>());
  if (given.count("costs") > 0) {
    std::printf("%s", comm::cost_table(parts_given(given, "schedule")).c_str());
    return 0;
  }
  if (const auto code = start_ranks(context, requested_ranks(*words))) return *code;
  const std::shared_ptr<comm::World> network = bench_network_of(context.world(), given);
  comm::World& world = *network;
  bench.lent_memory = given.count("own-memory") == 0;
  bench.device = device_called(given["device"].as<std::string>(), context.world());
  bench.schedules = wanted_schedules(world, given, bench.device);
  bench.transport = bench_transport(given);
  if (given.count("compress") > 0) return bench_averages(world, given, bench);
  if (given.count("beside") > 0) measure_beside(world, bench);
  const std::vector<comm::AllreduceRow> rows = comm::bench_allreduce(world, bench);
  if (world.rank() != 0) return 0;
  std::printf("%s", comm::bench_table(world, rows).c_str());
  write_json(path_word(given, "json"), comm::bench_json(world, rows));
  return 0;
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

const Command kBenches[] = {
    {"allreduce", "benchmark and verify all-reduce algorithms", bench_allreduce},
    {"compress", "benchmark gradient compression", bench_compress},
    {"network", "measure latency and bandwidth within and between nodes", bench_links},
    {"step", "profile a training step per operation", bench_step},
    {"training", "compare torchrun and `lockstep run` on this machine or cluster", bench_training},
};

void print_benches() {
  std::printf("usage: lockstep bench NAME ...\n");
  for (const Command& bench : kBenches) {
    std::printf("  %-10s %s\n", std::string(bench.name).c_str(), std::string(bench.summary).c_str());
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

const Command kBench{"bench", "benchmark all-reduce, gradient compression or training", run_bench};

}  // namespace lockstep::cli
