// Checks the options of `lockstep bench training`, and arranges for one process on each host.
// python/lockstep/_run/bench/ launches the rows and prints their table.
#include "cli/bench_training.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "cli/bench_compress.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/ranks/ranks_option.h"
#include "core/excerpt.h"
#include "core/system/subprocess.h"
#include "core/text.h"
#include "launch/ranks/launch_command.h"

namespace lockstep::cli {

namespace {

cxxopts::Options training_bench_usage() {
  cxxopts::Options options(
      "lockstep bench training",
      "Trains a language model with DDP, FSDP2, an own all-reduce and DeepSpeed's ZeRO-3, under torchrun "
      "and\n"
      "under `lockstep run`, and compares step time, bytes, memory and loss. Needs only PyTorch.\n"
      "Run it once, also in a Slurm allocation, or on each host with --nnodes.\n");
  options.add_options()  //
      ("rows",
       "run only these rows and their torchrun baselines: styles (ddp, fsdp2, own, zero3), variants "
       "(torchrun, "
       "bf16-hook, auto, lossless, int8, int4, int2) or pairs, e.g. ddp,fsdp2:auto",
       cxxopts::value<std::vector<std::string>>(), "LIST")  //
      ("n,ranks", "ranks per host (default: one per GPU, and at least two in all)",
       cxxopts::value<std::string>(),
       "N")                                                                                  //
      ("device", "auto, cpu or cuda", cxxopts::value<std::string>()->default_value("auto"))  //
      ("model", "large (55 million parameters), small (0.5 million), or auto: large on GPUs",
       cxxopts::value<std::string>()->default_value("auto"))  //
      ("warmup", "untimed steps, in which auto selects its level",
       cxxopts::value<int>()->default_value("40"))                          //
      ("steps", "timed steps", cxxopts::value<int>()->default_value("20"))  //
      ("timeout", "fail a row after this many seconds without progress",
       cxxopts::value<double>()->default_value("120"))  //
      ("logs", "keep the logs below this directory (default: only after a failure, in a temporary one)",
       cxxopts::value<std::string>()->default_value(""))  //
      ("json", "also write the results to this JSON file", cxxopts::value<std::string>()->default_value(""));
  add_python_option(options, "");
  options.add_options()("h,help", "show this help");
  options.add_options("torchrun")                                                                         //
      ("nproc-per-node", "the same as -n", cxxopts::value<std::string>(), "N")                            //
      ("nnodes", "run on this many hosts", cxxopts::value<int>()->default_value("1"), "N")                //
      ("node-rank", "this host's number, from 0", cxxopts::value<int>()->default_value("0"), "I")         //
      ("master-addr", "the address of host 0", cxxopts::value<std::string>()->default_value(""), "HOST")  //
      ("master-port", "a free port of host 0", cxxopts::value<int>()->default_value("29500"), "PORT");
  return options;
}

int integer_from(const cxxopts::ParseResult& words, const std::string& option, int least) {
  const int value = words[option].as<int>();
  if (value < least)
    throw Error(Fault::config, "--" + option + " must be at least " + std::to_string(least),
                "omit it for the default");
  return value;
}

std::string one_name_of(const cxxopts::ParseResult& words, const std::string& option,
                        const std::vector<std::string>& names) {
  std::string name = words[option].as<std::string>();
  if (std::ranges::find(names, name) == names.end()) throw unknown_name(option, name, names);
  return name;
}

/// The value of -n or --nproc-per-node, or 0 for the default.
int ranks_per_bench_host(const cxxopts::ParseResult& words) {
  const char* const option = words.count("ranks") > 0 ? "ranks" : "nproc-per-node";
  if (words.count(option) == 0) return 0;
  const std::string count = words[option].as<std::string>();
  if (count == "gpu" || count == "auto") return 0;
  if (const int ranks = parse_number<int>(count).value_or(0); ranks > 0) return ranks;
  throw Error(Fault::config, "'" + excerpt(count) + "' is not a number of ranks",
              "pass a positive integer, or omit the option for one rank per GPU");
}

struct BenchHost {
  int hosts = 1;
  int number = 0;
};

/// The place of this process, from the options or from srun.
BenchHost own_bench_host(const cxxopts::ParseResult& words) {
  if (words.count("nnodes") == 0 && has_outer_launcher()) {
    const Launch launch = read_launch();
    const char* const nodes = environment_variable("SLURM_STEP_NUM_NODES");
    const bool is_one_per_node =
        launch.launcher == Launcher::srun && nodes != nullptr && parse_number<int>(nodes) == launch.ranks;
    if (!is_one_per_node)
      reject_outer_launcher("lockstep bench training", "omit the launcher, or use srun --ntasks-per-node=1");
    return {.hosts = launch.ranks, .number = launch.rank};
  }
  const BenchHost host{.hosts = integer_from(words, "nnodes", 1),
                       .number = integer_from(words, "node-rank", 0)};
  constexpr const char* kHint =
      "run the command on each host, with --nnodes N --node-rank I --master-addr FIRST_HOST";
  if (host.number >= host.hosts) throw Error(Fault::config, "--node-rank must be less than --nnodes", kHint);
  if (host.hosts > 1 && words["master-addr"].as<std::string>().empty())
    throw Error(Fault::config, "--nnodes needs the address of the first host", kHint);
  return host;
}

/// The fields of Request in python/lockstep/_run/bench/request.py.
nlohmann::json training_bench_request(const cxxopts::ParseResult& words, const BenchHost& host) {
  constexpr int kLastPort = 65535;
  const int port = integer_from(words, "master-port", 1);
  if (port > kLastPort)
    throw Error(Fault::config, "--master-port must be at most 65535", "omit it for 29500");
  if (words["timeout"].as<double>() <= 0)
    throw Error(Fault::config, "--timeout must be positive", "omit it for the default");
  return {{"program", program_path().string()},
          {"rows", parts_given(words, "rows")},
          {"ranks_per_host", ranks_per_bench_host(words)},
          {"device", one_name_of(words, "device", {"auto", "cpu", "cuda"})},
          {"model", one_name_of(words, "model", {"auto", "large", "small"})},
          {"warmup", integer_from(words, "warmup", 0)},
          {"steps", integer_from(words, "steps", 1)},
          {"timeout_s", words["timeout"].as<double>()},
          {"logs", path_word(words, "logs")},
          {"json_file", path_word(words, "json")},
          {"hosts", host.hosts},
          {"host", host.number},
          {"address", words["master-addr"].as<std::string>()},
          {"port", port}};
}

/// Runs this command line once on each node of the allocation, with all CPUs and GPUs that the job has there.
[[noreturn]] void exec_on_each_node(const Context& context, launch::Allocation allocation) {
  allocation.cpus_per_task = 0;
  const int nodes = static_cast<int>(allocation.cpus.size());
  const int gpus = allocation.has_gpus ? launch::gpus_per_node(allocation) : 0;
  std::vector<std::string> program = context.arguments();
  program.insert(program.begin(), program_path());
  replace_process(
      launch::command_line(launch::srun_command(nodes, false, allocation, gpus, "none"), program));
  throw Error(Fault::config, "cannot run srun", "run the command on each host, with --nnodes");
}

}  // namespace

int bench_training(Context& context) {
  const auto words = parse_words(training_bench_usage(), context);
  if (!words) return 0;
  const BenchHost host = own_bench_host(*words);
  const nlohmann::json request = training_bench_request(*words, host);
  if (host.number == 0) check_json_file(path_word(*words, "json"));
  const bool is_placed = words->count("nnodes") > 0 || has_outer_launcher();
  if (const auto allocation = launch::read_allocation();
      allocation && !is_placed && launch::starts_job_steps())
    exec_on_each_node(context, *allocation);
  exec_python({.python = path_word(*words, "python"),
               .setting = "--python",
               .arguments = {"bench-training", request.dump()}});
}

}  // namespace lockstep::cli
