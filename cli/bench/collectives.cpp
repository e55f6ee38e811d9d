// The options have the names and meanings of nccl-tests, so that its command lines can be pasted.
#include "cli/bench/collectives.h"

#include <algorithm>
#include <array>
#include <cstdio>
#include <map>
#include <optional>

#include "analysis/bench/bench_averaging.h"
#include "cli/bench_compress.h"
#include "cli/config_file.h"
#include "cli/ranks/ranks_option.h"
#include "comm/bench/bench_allreduce.h"
#include "comm/bench/bench_call.h"
#include "comm/named.h"
#include "core/config/setting_value.h"
#include "core/device/backends.h"

namespace lockstep::cli {

namespace {

using CollectiveKind = comm::BenchedCall::Kind;

/// "64K", "16M", "1G" or plain bytes.
std::int64_t bytes_of(const std::string& text) {
  constexpr double kMost = 0x1p60;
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

/// An option of nccl-tests of which only the default is supported.
struct FixedOption {
  const char *names, *meaning, *value;
};
constexpr std::array kFixedOptions{FixedOption{"o,op", "reduction", "sum"},
                                   FixedOption{"t,nthreads", "threads per rank", "1"},
                                   FixedOption{"m,agg_iters", "aggregated operations", "1"},
                                   FixedOption{"z,blocking", "barriers between iterations", "0"},
                                   FixedOption{"p,parallel_init", "parallel initialisation", "0"},
                                   FixedOption{"G,cudagraph", "replays of a CUDA graph", "0"}};

void add_sweep_options(cxxopts::Options& options) {
  const auto text = [](const char* value) { return cxxopts::value<std::string>()->default_value(value); };
  const auto number = [](const char* value) { return cxxopts::value<int>()->default_value(value); };
  auto add = options.add_options();
  add("b,minbytes,min", "minimum message size in bytes", text("8"));
  add("e,maxbytes,max", "maximum message size in bytes", text("32M"));
  add("f,stepfactor,factor", "multiplication factor between sizes", number("4"));
  add("i,stepbytes", "fixed increment between sizes, unless a factor is given",
      cxxopts::value<std::string>());
  add("n,iters,iterations", "timed iterations per size", number("10"));
  add("w,warmup_iters,warmup", "warm-up iterations per size", number("2"));
  add("d,datatype,type", "data type: f32, f64, f16, bf16 or i32, or their names in nccl-tests", text("f32"));
  add("c,check", "0: do not check the results", number("1"));
  add("r,root", "root of a broadcast", number("0"));
  add("g,ngpus", "GPUs per rank; only 1. It selects GPUs if there are any", number("1"));
  for (const FixedOption& each : kFixedOptions)
    add(each.names, std::string(each.meaning) + "; only " + each.value, text(each.value));
}

void add_algorithm_options(cxxopts::Options& options) {
  auto add = options.add_options();
  add("schedule", "all-reduce algorithms to run, e.g. ring,double_tree:segment=4096",
      cxxopts::value<std::vector<std::string>>());
  add("compress",
      "compare these gradient compressors (e.g. int8,int4:rotate=false,powersgd) with the uncompressed "
      "all-reduce: time, bytes sent and error. Without --schedule, the algorithm is that of training",
      cxxopts::value<std::string>());
  add("costs", "print the theoretical rounds and bytes of each algorithm instead of measuring");
}

cxxopts::Options collective_usage(CollectiveKind kind) {
  const std::string name(comm::name_of(kind));
  std::string command = name;
  std::erase(command, '-');
  cxxopts::Options options("lockstep bench " + command,
                           "Benchmarks and verifies the " + name +
                               ", with the output columns of nccl-tests.\n"
                               "It also takes the long names of their options, such as --minbytes.\n"
                               "Run it with --ranks, mpirun or srun.\n");
  add_ranks_option(options, false);
  add_sweep_options(options);
  if (kind == CollectiveKind::all_reduce) add_algorithm_options(options);
  auto add = options.add_options();
  add("device", "device of the buffers: cpu or cuda", cxxopts::value<std::string>()->default_value("cpu"));
  add("transport", "transport: auto, mpi or nccl, with optional settings, e.g. mpi:gpu_messages=staged",
      cxxopts::value<std::string>()->default_value("auto"));
  add("beside",
      "also time baselines, interleaved with the algorithms: the MPI library's own collectives (on GPUs: "
      "NCCL's, on ordinary memory) and a memory copy of the same size");
  add("own-memory", "use ordinary memory instead of buffers allocated by the transport");
  add("json", "also write the results to this JSON file", cxxopts::value<std::string>()->default_value(""));
  add("h,help", "show this help");
  add_link_options(options);
  return options;
}

Dtype element_type_called(const std::string& name) {
  const std::map<std::string, Dtype> of_nccl_tests{{"half", Dtype::f16},
                                                   {"float", Dtype::f32},
                                                   {"double", Dtype::f64},
                                                   {"bfloat16", Dtype::bf16},
                                                   {"int32", Dtype::i32}};
  const auto found = of_nccl_tests.find(name);
  return found != of_nccl_tests.end() ? found->second : dtype_named(name);
}

comm::AllreduceBench requested_bench(const cxxopts::ParseResult& given, CollectiveKind kind) {
  if (given["ngpus"].as<int>() != 1)
    throw Error(Fault::config, "each rank has at most one GPU, so -g must be 1",
                "start one rank per GPU, as with --ranks gpu");
  for (const FixedOption& each : kFixedOptions)
    if (const std::string letter(each.names, 1); given[letter].as<std::string>() != each.value)
      throw Error(Fault::config, "the benchmark supports only -" + letter + " " + each.value,
                  "omit -" + letter);
  comm::AllreduceBench bench;
  bench.call = {.kind = kind, .root = given["root"].as<int>()};
  bench.min_bytes = bytes_of(given["min"].as<std::string>());
  bench.max_bytes = bytes_of(given["max"].as<std::string>());
  bench.factor = given["factor"].as<int>();
  if (given.count("stepbytes") > 0 && given.count("factor") == 0)
    bench.step_bytes = std::max<std::int64_t>(bytes_of(given["stepbytes"].as<std::string>()), 1);
  bench.iterations = given["iterations"].as<int>();
  bench.warmup = given["warmup"].as<int>();
  bench.dtype = element_type_called(given["type"].as<std::string>());
  bench.checks = given["check"].as<int>() != 0;
  return bench;
}

/// In nccl-tests, -g implies GPUs.
Device device_of_buffers(const cxxopts::ParseResult& given, const comm::World& world) {
  if (given.count("ngpus") == 0 || given.count("device") > 0)
    return device_called(given["device"].as<std::string>(), world);
  std::string why;
  if (visible_devices(DeviceKind::cuda, why) > 0) return device_called("cuda", world);
  if (world.rank() == 0) std::fputs("note: there is no GPU, so the buffers are in host memory\n", stderr);
  return {};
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

/// Those that are named, or all; training's beside compressors, and for the other collectives.
std::vector<comm::BenchSchedule> wanted_schedules(const comm::World& world, const cxxopts::ParseResult& given,
                                                  Device device, CollectiveKind kind) {
  if (kind != CollectiveKind::all_reduce)
    return {{"lockstep", comm::schedule_called(usual_schedule(world, device))}};
  std::vector<std::string> names;
  if (given.count("compress") > 0) names.push_back(usual_schedule(world, device));
  if (given.count("schedule") > 0) names = parts_given(given, "schedule");
  std::vector<comm::BenchSchedule> schedules = comm::bench_schedules(names);
  if (names.empty() && !world.simulated_link().empty())
    std::erase_if(schedules,
                  [](const auto& each) { return each.schedule->library() || each.schedule->shared(); });
  return schedules;
}

}  // namespace

int bench_collective(Context& context, comm::BenchedCall::Kind kind) {
  const auto words = parse_bench(collective_usage(kind), context);
  if (!words) return 0;
  const cxxopts::ParseResult& given = *words;
  comm::AllreduceBench bench = requested_bench(given, kind);
  if (given.count("costs") > 0) {
    std::printf("%s", comm::cost_table(parts_given(given, "schedule")).c_str());
    return 0;
  }
  if (const auto code = start_ranks(context, requested_ranks(*words))) return *code;
  const std::shared_ptr<comm::World> network = bench_network_of(context.world(), given);
  comm::World& world = *network;
  bench.device = device_of_buffers(given, context.world());
  // Of the CPUs' collectives, only the all-reduce uses lent memory, whose small pages slow messages down.
  const bool can_use_lent = kind == CollectiveKind::all_reduce || bench.device.kind != DeviceKind::cpu;
  bench.lent_memory = can_use_lent && given.count("own-memory") == 0;
  bench.schedules = wanted_schedules(world, given, bench.device, kind);
  bench.transport = bench_transport(given);
  if (given.count("compress") > 0) return bench_averages(world, given, bench);
  if (given.count("beside") > 0) measure_beside(world, bench);
  const std::vector<comm::AllreduceRow> rows = comm::bench_allreduce(world, bench);
  if (world.rank() != 0) return 0;
  std::printf("%s", comm::bench_table(world, rows).c_str());
  write_json(path_word(given, "json"), comm::bench_json(world, rows));
  return 0;
}

}  // namespace lockstep::cli
