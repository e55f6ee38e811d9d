#include "slurm/sbatch_options.h"

#include <algorithm>
#include <cctype>
#include <cstdint>
#include <cstdlib>
#include <initializer_list>
#include <iterator>
#include <map>
#include <string_view>
#include <utility>

#include "core/text.h"
#include "launch/shell_text.h"

namespace lockstep::slurm {
namespace {

/// Splits a line as sbatch does: quotes and backslashes protect characters, and # starts a comment.
std::vector<std::string> split_arguments(const std::string& line) {
  std::vector<std::string> arguments;
  bool inside = false;
  char quote = 0;
  for (std::size_t i = 0; i < line.size() && (quote != 0 || line[i] != '#'); ++i) {
    if (quote == 0 && std::isspace(static_cast<unsigned char>(line[i])) != 0) {
      inside = false;
      continue;
    }
    if (!std::exchange(inside, true)) arguments.emplace_back();
    if (line[i] == '\\' && i + 1 < line.size()) {
      arguments.back() += line[++i];
    } else if (quote == 0 && (line[i] == '"' || line[i] == '\'')) {
      quote = line[i];
    } else if (quote != 0 && line[i] == quote) {
      quote = 0;
    } else {
      arguments.back() += line[i];
    }
  }
  return arguments;
}

bool is_one_of(const std::string& name, std::initializer_list<std::string_view> names) {
  return std::ranges::find(names, name) != names.end();
}

/// The input variable of an option, as in sbatch(1); empty for the job's size, which has none.
std::string variable_of(std::string name) {
  static const std::map<std::string, std::string> kIrregular{
      {"time", "timelimit"}, {"array", "array-inx"}, {"mem", "mem-per-node"}};
  if (is_one_of(name, {"nodes", "ntasks", "ntasks-per-node", "cpus-per-task"})) return "";
  if (const auto found = kIrregular.find(name); found != kIrregular.end()) name = found->second;
  for (char& c : name) c = c == '-' ? '_' : static_cast<char>(std::toupper(static_cast<unsigned char>(c)));
  return "SBATCH_" + name;
}

/// The name of an option, or one name for all options that request the same resource.
std::string resource_of(const std::string& option) {
  const std::string name = sbatch_name(option);
  if (is_one_of(name, {"mem-per-cpu", "mem-per-gpu"})) return "mem";
  if (name == "cpus-per-gpu") return "cpus-per-task";
  if (name == "ntasks-per-gpu") return "ntasks-per-node";
  const bool gpu_gres = name == "gres" && option.find("gpu") != std::string::npos;
  return gpu_gres || name == "gpus-per-node" ? "gpus" : name;
}

/// Slurm keeps only the last --exclude, so its nodes move from `options` into the list that is returned.
/// A file of nodes cannot be merged.
std::string merge_excluded(const Job& job, std::vector<std::string>& options) {
  std::string nodes = join_texts(job.exclude, ",");
  const auto theirs = sbatch_value(options, "exclude");
  if (nodes.empty() || !theirs || theirs->find('/') != std::string::npos) return nodes;
  std::erase_if(options, [](const std::string& option) { return sbatch_name(option) == "exclude"; });
  return theirs->empty() ? nodes : nodes + "," + *theirs;
}

/// The requested options and the warning signal, without which the job would not save in time.
std::vector<std::string> enforced_options(const Job& job) {
  std::vector<std::string> options = requested_options(job);
  options.insert(options.begin(), "--signal=B:USR1@" + std::to_string(job.lead_s));
  return options;
}

}  // namespace

std::vector<std::string> single_options(const std::vector<std::string>& lines) {
  std::vector<std::string> options;
  for (const std::string& line : lines) {
    for (const std::string& argument : split_arguments(line)) {
      if (options.empty() || argument.starts_with('-'))
        options.push_back(launch::sbatch_quote(argument));
      else
        options.back() += " " + launch::sbatch_quote(argument);
    }
  }
  return options;
}

std::string sbatch_name(const std::string& option) {
  static const std::map<char, std::string> kLetters{
      {'A', "account"},   {'a', "array"},      {'b', "begin"}, {'C', "constraint"}, {'c', "cpus-per-task"},
      {'D', "chdir"},     {'d', "dependency"}, {'e', "error"}, {'G', "gpus"},       {'H', "hold"},
      {'J', "job-name"},  {'M', "clusters"},   {'N', "nodes"}, {'n', "ntasks"},     {'o', "output"},
      {'p', "partition"}, {'q', "qos"},        {'t', "time"},  {'W', "wait"},       {'w', "nodelist"},
      {'x', "exclude"}};
  const std::vector<std::string> arguments = split_arguments(option);
  if (arguments.empty() || arguments[0].size() < 2 || arguments[0][0] != '-') return "";
  const std::string& first = arguments[0];
  if (first[1] == '-') {
    const std::string name = first.substr(2, first.find('=') - 2);
    if (name.starts_with("dep")) return "dependency";  // commonly abbreviated
    return name == "tasks-per-node" ? "ntasks-per-node" : name;
  }
  const auto found = kLetters.find(first[1]);
  return found == kLetters.end() ? first.substr(1, 1) : found->second;
}

std::optional<std::string> sbatch_value(const std::vector<std::string>& options, const std::string& name) {
  std::optional<std::string> value;
  for (const std::string& option : options) {
    if (name.empty() || sbatch_name(option) != name) continue;
    const std::vector<std::string> arguments = split_arguments(option);
    const std::string& first = arguments[0];
    const std::size_t begin = first[1] == '-' ? std::min(first.find('='), first.size()) + 1 : 2;
    value = arguments.size() > 1 ? arguments[1] : first.substr(std::min(begin, first.size()));
  }
  return value;
}

std::vector<std::string> requested_options(const Job& job) {
  std::vector<std::string> options, further = job.options;
  const auto add = [&](const std::string& name, const std::string& value) {
    if (!value.empty()) options.push_back("--" + name + "=" + launch::sbatch_quote(value));
  };
  const std::string least =
      job.fewer_nodes.empty() ? "" : std::to_string(job.fewer_nodes.back() + job.spare_nodes) + "-";
  add("nodes", least + std::to_string(job.nodes + job.spare_nodes));
  if (job.elastic()) options.emplace_back("--no-kill");
  // With --ntasks-per-node, Slurm 22.05 grants no more nodes than the smallest size of a range has tasks.
  const std::int64_t ranks = job.ranks_per_node;
  if (!least.empty() && ranks > 0 &&
      (job.fewer_nodes.back() + job.spare_nodes) * ranks < job.nodes + job.spare_nodes)
    add("mincpus", std::to_string(ranks * job.cpus_per_rank));
  else
    add("ntasks-per-node", std::to_string(ranks));
  add("cpus-per-task", std::to_string(job.cpus_per_rank));
  if (job.gpus_per_node > 0) add("gpus-per-node", std::to_string(job.gpus_per_node));
  add("time", job.time);
  add("account", job.account);
  add("partition", job.partition);
  add("exclude", merge_excluded(job, further));
  if (!job.sweep.empty()) add("array", "0-" + std::to_string(job.sweep.size() - 1));
  options.insert(options.end(), further.begin(), further.end());
  return options;
}

std::string effective_value(const Job& job, const std::string& name) {
  const char* const variable = std::getenv(variable_of(name).c_str());
  return sbatch_value(requested_options(job), name).value_or(variable == nullptr ? "" : variable);
}

std::vector<std::string> sbatch_arguments(const Job& job) {
  std::vector<std::string> options = enforced_options(job), arguments;
  std::stable_partition(options.begin(), options.end(), wants_sbatch_output);
  // An option that lacks its value must not come last: it would consume the script's name.
  options.push_back("--open-mode=" +
                    launch::sbatch_quote(sbatch_value(options, "open-mode").value_or("append")));
  for (const std::string& option : options)
    std::ranges::move(split_arguments(option), std::back_inserter(arguments));
  return arguments;
}

std::vector<std::string> overriding_variables(const Job& job) {
  const std::vector<std::string> options = enforced_options(job);
  std::vector<std::string> variables;
  for (const std::string& option : options) {
    const std::string name = sbatch_name(option), variable = variable_of(name);
    const char* const value = std::getenv(variable.c_str());
    if (value != nullptr && sbatch_value(options, name) != value &&
        std::ranges::count(variables, variable) == 0)
      variables.push_back(variable);
  }
  return variables;
}

bool applies_once(const std::string& option) {
  return wants_sbatch_output(option) ||
         is_one_of(sbatch_name(option), {"array", "begin", "deadline", "hold"}) ||
         sbatch_value({option}, "dependency").value_or("singleton") != "singleton";
}

bool replaces(const std::string& option, const std::string& earlier) {
  return resource_of(option) == resource_of(earlier);
}

bool wants_sbatch_output(const std::string& option) {
  return is_one_of(sbatch_name(option), {"wait", "parsable", "test-only"});
}

std::string default_log(const Job& job) { return job.sweep.empty() ? "%x-%j.out" : "%x-%A_%a.out"; }

std::string log_file(const Job& job, const std::string& number) {
  std::string name = effective_value(job, "job-name"), pattern = effective_value(job, "output");
  if (name.empty()) name = job.name;
  if (pattern.empty()) pattern = default_log(job);
  const std::map<std::string, std::string> meanings{
      {"%x", name}, {"%j", job.sweep.empty() ? number : "*"}, {"%A", number}, {"%a", "*"}, {"%%", "%"}};
  std::string file;
  for (std::size_t i = 0; i < pattern.size(); ++i) {
    const auto found = meanings.find(pattern.substr(i, 2));
    file += found == meanings.end() ? pattern.substr(i, 1) : found->second;
    if (found != meanings.end()) ++i;
  }
  return file;
}

}  // namespace lockstep::slurm
