#include "cli/ranks/container_option.h"

#include <algorithm>
#include <filesystem>

#include "cli/config_file.h"
#include "cli/installation.h"
#include "core/system/path_text.h"
#include "launch/container.h"
#include "launch/ranks/container_relay.h"
#include "slurm/submission/image.h"

namespace lockstep::cli {
namespace {

/// Returns `arguments` without the container options, which a Lockstep in the image may not know. The
/// script's own arguments are kept, even if they have the same names.
std::vector<std::string> without_container_options(std::vector<std::string> arguments,
                                                   const cxxopts::ParseResult& words) {
  for (const std::string name : {"apptainer", "container-command", "mounts"}) {
    const auto is_option = [&](const std::string& each) {
      return each.substr(0, each.find('=')) == "--" + name;
    };
    for (std::size_t count = words.count(name); count > 0; --count) {
      const auto option = std::ranges::find_if(arguments, is_option);
      arguments.erase(option, option + (option->find('=') == std::string::npos ? 2 : 1));
    }
  }
  return arguments;
}

launch::Container requested_container(const cxxopts::ParseResult& words, const ContainerNeeds& needs) {
  launch::Container container{.paths = needs.inputs, .python = needs.python};
  if (words.count("apptainer") > 0) container.apptainer = path_word(words, "apptainer");
  if (words.count("container-command") > 0) container.command = words["container-command"].as<std::string>();
  if (!container.apptainer.empty() && !container.command.empty())
    throw Error(Fault::config, "--apptainer and --container-command cannot be combined",
                "remove one of them");
  if (words.count("mounts") > 0)
    for (const std::string& mount : words["mounts"].as<std::vector<std::string>>())
      container.mounts.push_back(expand_path(mount));
  std::error_code unknown;  // the command itself reports what is missing or cannot be created
  for (const std::string& output : needs.outputs) {
    std::filesystem::create_directories(output, unknown);
    container.paths.push_back(output);
  }
  return container;
}

}  // namespace

void add_container_options(cxxopts::Options& options) {
  options.add_options("Container")                                                                //
      ("apptainer", "run in this image, with Apptainer", cxxopts::value<std::string>(), "IMAGE")  //
      ("container-command", "run with this prefix, such as 'ch-run --bind={mount} IMAGE --'",
       cxxopts::value<std::string>(), "PREFIX")  //
      ("mounts", "another directory to mount: PATH or SOURCE:TARGET",
       cxxopts::value<std::vector<std::string>>());
}

void enter_container(Context& context, const cxxopts::ParseResult& words, const ContainerNeeds& needs,
                     std::optional<launch::RankRequest>& request) {
  if (words.count("apptainer") + words.count("container-command") == 0) {
    if (words.count("mounts") == 0) return;
    throw Error(Fault::config, "--mounts needs a container", "add --apptainer or --container-command");
  }
  const launch::Container container = requested_container(words, needs);
  context.replace_arguments(without_container_options(context.arguments(), words));
  if (!request || !launch::starts_job_steps()) {
    launch::relay_signals_from_terminal_job();
    launch::exec_in_container(container, program_path(), context.arguments());
  }
  request->launcher = slurm::launcher_for_mounted_mpi(program_path(), "srun", "auto");
  request->container = launch::deferred_container_command(container, program_path());
}

}  // namespace lockstep::cli
