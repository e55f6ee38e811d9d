#include "launch/script/run_arguments.h"

#include <algorithm>
#include <cctype>
#include <cstdint>
#include <string_view>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/launcher.h"

namespace lockstep::launch {

namespace {

constexpr std::string_view kOwnOptionsWithValue[] = {"-n",           "--ranks",
                                                     "-s",           "--set",
                                                     "--run-dir",    "--checkpoints",
                                                     "--on-restart", "--steps",
                                                     "--python",     "--cpu-backend",
                                                     "--start-from", "--measure",
                                                     "--apptainer",  "--container-command",
                                                     "--mounts",     "--stage"};

enum class Treatment : std::uint8_t {
  ranks,
  binding,
  module,
  own,  ///< Lockstep has the same option
  nodes,
  place,     ///< says where the nodes meet; one node needs none
  unneeded,  ///< on one node, Lockstep does the same without it
  ignored,   ///< on one node, with a warning unless it has its default value
  rejected,
};

struct TorchrunOption {
  std::string_view name;
  Treatment treatment;
  bool has_value = true;
  std::string_view advice = {};
  std::string_view usual = {};  ///< torchrun's default
};

constexpr const char* kNodesAdvice =
    "run the command on each host, with --nnodes N --node-rank I --master-addr FIRST_HOST. In a Slurm "
    "allocation, pass the ranks of all nodes with -n instead; `lockstep slurm --nodes N -- train.py` submits "
    "a job";
constexpr std::string_view kLogsAdvice =
    "the output of all ranks goes to the terminal, and to rank-N.log in --run-dir";

/// From get_args_parser() in torch/distributed/run.py.
constexpr TorchrunOption kTorchrunOptions[] = {
    {"--nproc-per-node", Treatment::ranks},
    {"--module", Treatment::module, false},
    {"--standalone", Treatment::unneeded, false},
    {"--run-path", Treatment::unneeded, false},
    {"--rdzv-backend", Treatment::unneeded},
    {"--rdzv-endpoint", Treatment::place},
    {"--rdzv-id", Treatment::unneeded},
    {"--rdzv-conf", Treatment::unneeded},
    {"--master-addr", Treatment::place},
    {"--master-port", Treatment::place},
    {"--local-addr", Treatment::unneeded},
    {"--monitor-interval", Treatment::unneeded},
    {"--start-method", Treatment::unneeded},
    {"--signals-to-handle", Treatment::unneeded},
    {"--shutdown-timeout", Treatment::unneeded},
    {"--exit-barrier-timeout", Treatment::unneeded},
    {"--nnodes", Treatment::nodes},
    {"--node-rank", Treatment::place},
    {"--max-restarts", Treatment::own},
    {"--role", Treatment::ignored, true, "ROLE_NAME is 'default'", "default"},
    {"--numa-binding", Treatment::binding},
    {"--event-log-handler", Treatment::ignored, true, "the result is in outcome.json in --run-dir", "null"},
    {"--log-dir", Treatment::ignored, true, kLogsAdvice},
    {"--redirects", Treatment::ignored, true, kLogsAdvice, "0"},
    {"--tee", Treatment::ignored, true, kLogsAdvice, "0"},
    {"--local-ranks-filter", Treatment::ignored, true, kLogsAdvice},
    {"--log-line-prefix-template", Treatment::ignored, true, kLogsAdvice},
    {"--duplicate-stdout-filters", Treatment::ignored, true, kLogsAdvice},
    {"--duplicate-stderr-filters", Treatment::ignored, true, kLogsAdvice},
    {"--logs-specs", Treatment::ignored, true, kLogsAdvice},
    {"--no-python", Treatment::rejected, false, "pass the Python script itself, or -m MODULE"},
    {"--virtual-local-rank", Treatment::rejected, false, "select the GPU by LOCAL_RANK in the script"},
};

/// "-t3" is "--tee=3".
std::string with_long_name(const std::string& word) {
  if (word == "-m") return "--module";
  if (!word.starts_with("-r") && !word.starts_with("-t")) return word;
  const std::string name = word[1] == 'r' ? "--redirects" : "--tee";
  return word.size() == 2 || word[2] == '=' ? name + word.substr(2) : name + "=" + word.substr(2);
}

const TorchrunOption* find_torchrun_option(std::string name) {
  if (!name.starts_with("--")) return nullptr;
  std::ranges::replace(name, '_', '-');
  const auto matches = [&](const TorchrunOption& option) { return option.name.starts_with(name); };
  if (std::ranges::count_if(kTorchrunOptions, matches) != 1) return nullptr;
  return std::ranges::find_if(kTorchrunOptions, matches);
}

void apply_torchrun_option(const TorchrunOption& option, const std::string& value, RunArguments& result) {
  const std::string name(option.name), advice(option.advice);
  const bool is_usual = value == option.usual;
  if (option.treatment == Treatment::nodes) result.nnodes = value;
  if (option.treatment == Treatment::place) result.has_meeting_place = true;
  if (name == "--node-rank") result.node_rank = value;
  if (option.has_value && option.treatment != Treatment::own && option.treatment != Treatment::binding)
    result.of_agent.push_back(name + "=" + value);
  if (option.treatment == Treatment::ranks) result.nproc_per_node = value;
  if (option.treatment == Treatment::binding) result.numa_binding = value;
  if (option.treatment == Treatment::own) result.options.push_back(name + "=" + value);
  if (option.treatment == Treatment::module) result.command = {"-m"};
  if (option.treatment == Treatment::ignored && !is_usual)
    result.warnings.push_back("torchrun's " + name + " has no effect: " + advice);
  if (option.treatment == Treatment::rejected)
    throw Error(Fault::config, "torchrun's " + name + " is not supported", advice);
}

}  // namespace

RunArguments split_run_arguments(const std::vector<std::string>& arguments) {
  RunArguments result;
  auto next = arguments.begin();
  while (next != arguments.end() && next->starts_with('-')) {
    const std::string word = with_long_name(*next++);
    if (word == "--") break;
    const std::size_t equals = word.find('=');
    const TorchrunOption* const option = find_torchrun_option(word.substr(0, equals));
    if (option == nullptr) {
      result.options.push_back(word);
      if (std::ranges::count(kOwnOptionsWithValue, word) > 0 && next != arguments.end())
        result.options.push_back(*next++);
    } else if (equals != std::string::npos || !option->has_value) {
      apply_torchrun_option(*option, equals != std::string::npos ? word.substr(equals + 1) : "", result);
    } else if (next != arguments.end()) {
      apply_torchrun_option(*option, *next++, result);
    } else {
      throw Error(Fault::config, word + " needs a value", "`lockstep run --help` lists the options");
    }
  }
  result.command.insert(result.command.end(), next, arguments.end());
  if (result.has_several_nodes() && !result.has_meeting_place)
    throw Error(Fault::config, "--nnodes=" + excerpt(*result.nnodes) + " needs the address of the first host",
                kNodesAdvice);
  if (!result.has_several_nodes() && result.node_rank != "0")
    throw Error(Fault::config, "--node-rank=" + excerpt(result.node_rank) + " needs --nnodes", kNodesAdvice);
  return result;
}

std::vector<std::string> options_from_variables() {
  std::vector<std::string> options;
  for (const TorchrunOption& option : kTorchrunOptions) {
    std::string name = "PET_" + std::string(option.name.substr(2));
    for (char& each : name) each = each == '-' ? '_' : static_cast<char>(std::toupper(each));
    const char* const value = environment_variable(name.c_str());
    if (value != nullptr && option.has_value) options.push_back(std::string(option.name) + "=" + value);
  }
  return options;
}

}  // namespace lockstep::launch
