#include "launch/container.h"

#include <container_entry.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <iterator>
#include <memory>
#include <regex>

#include "core/error.h"
#include "core/system/host_name.h"
#include "core/system/input_file.h"
#include "core/system/launcher.h"
#include "core/system/path_text.h"
#include "core/system/subprocess.h"
#include "core/text.h"
#include "launch/shell_text.h"

namespace lockstep::launch {
namespace {

namespace fs = std::filesystem;

constexpr std::string_view kMountPlaceholder = "{mount}";

/// Returns the working directory for the container. The default keeps the symbolic links through which the
/// shell has reached the current directory.
fs::path working_directory_of(const Container& container) {
  if (!container.working_directory.empty()) return container.working_directory;
  const std::unique_ptr<char, void (*)(void*)> name(::get_current_dir_name(), std::free);
  return name ? fs::path(name.get()) : fs::current_path();
}

std::string variable_or_empty(const char* name) {
  const char* const value = environment_variable(name);
  return value != nullptr ? value : "";
}

bool is_below(const fs::path& path, const fs::path& directory) {
  return std::ranges::mismatch(directory, path).in1 == directory.end();
}

/// Returns the fewest directories whose mounts make all of `wanted` visible, also through symbolic links.
std::vector<fs::path> covering_directories(const std::vector<std::string>& wanted, const fs::path& base) {
  std::vector<fs::path> all, fewest;
  for (const std::string& each : wanted) {
    std::error_code missing;
    const fs::path target = fs::canonical(base / each, missing);
    if (missing) continue;
    for (const fs::path& path : {target, ((base / each).lexically_normal() / "").parent_path()}) {
      const fs::path directory = fs::is_directory(path, missing) ? path : path.parent_path();
      if (directory != "/" && fs::equivalent(path, target, missing)) all.push_back(directory);
    }
  }
  std::ranges::sort(all);
  for (const fs::path& each : all)
    if (fewest.empty() || !is_below(each, fewest.back())) fewest.push_back(each);
  return fewest;
}

/// Appends the directories that a configuration file of Slurm, or one that it includes, sets for PMIx.
void add_pmix_directories(const fs::path& file, int includes_left, std::vector<std::string>& directories) {
  static const std::regex kSetting(R"re(\s*(TmpFS\s*=|PMIxCliTmpDirBase\s*=|(Include)\s)\s*"?([^\s"#]+).*)re",
                                   std::regex::icase);
  constexpr std::size_t kLongestLine = 1000;  // std::regex recurses, and lists of nodes can be long
  std::ifstream lines = open_if_regular(file);
  for (std::string line; read_line(lines, line);) {
    std::smatch found;
    if (line.size() > kLongestLine || !std::regex_match(line, found, kSetting)) continue;
    std::string path =
        std::regex_replace(found.str(3), std::regex("%n"), variable_or_empty("SLURMD_NODENAME"));
    path = std::regex_replace(path, std::regex("%h"), this_host().substr(0, this_host().find('.')));
    if (!found[2].matched)
      directories.push_back(path);
    else if (includes_left > 0)
      add_pmix_directories(file.parent_path() / path, includes_left - 1, directories);
  }
}

/// Returns the directories in which Slurm may create the PMIx session directory. Open MPI crashes if it
/// cannot write there. They come from Slurm's configuration files, because no variable names the directory
/// and `scontrol` would query the controller once per rank.
std::vector<std::string> pmix_directories() {
  if (!is_under_slurm_pmix()) return {};
  std::vector<std::string> directories{variable_or_empty("SLURM_PMIX_TMPDIR")};
  const std::string given = variable_or_empty("SLURM_CONF");
  const fs::path file = given.empty() ? "/etc/slurm/slurm.conf" : given;
  for (const fs::path& each : {file, file.parent_path() / "mpi.conf"})
    add_pmix_directories(each, 2, directories);
  return directories;
}

/// Returns all mounts of the container, each as SOURCE:TARGET. `wheel` is the prefix of the binary wheel, or
/// empty.
std::vector<std::string> mounts_of(const Container& container, const std::string& wheel) {
  std::vector<std::string> wanted = container.paths, mounts, moved;
  wanted.insert(wanted.end(), {".", "/tmp", variable_or_empty("TMPDIR"), variable_or_empty("SLURM_TMPDIR")});
  std::ranges::copy(pmix_directories(), std::back_inserter(wanted));
  if (!wheel.empty()) moved.push_back(wheel + ":" + kMountedPrefix);
  for (const std::string& mount : container.mounts) {
    const std::string source = mount.substr(0, mount.find(':'));
    std::error_code unknown;
    if (!fs::exists(source, unknown))
      throw Error(Fault::config, "cannot mount '" + source + "', which does not exist", "correct --mounts");
    if (mount == source || mount == source + ":" + source)
      wanted.push_back(source);
    else
      moved.push_back(fs::absolute(source).string() + mount.substr(source.size()));
  }
  for (const fs::path& directory : covering_directories(wanted, working_directory_of(container))) {
    if (directory.string().find_first_of(",:") != std::string::npos)
      throw Error(Fault::config, "cannot mount '" + directory.string() + "', which has a comma or a colon",
                  "add a parent directory without them to --mounts");
    mounts.push_back(directory.string() + ":" + directory.string());
  }
  mounts.insert(mounts.end(), moved.begin(), moved.end());
  return mounts;
}

/// Returns the runtime's command up to the program. The placeholder {mount} is not yet expanded.
std::vector<std::string> runtime_words(const Container& container) {
  if (!container.apptainer.empty()) {
    std::vector<std::string> words = apptainer_gpu_options();
    words.insert(words.begin(), {"apptainer", "exec"});
    words.insert(words.end(), {"--bind=" + std::string(kMountPlaceholder), container.apptainer});
    return words;
  }
  std::vector<std::string> words = split_at_blanks(container.command, "--container-command");
  if (words.empty())
    throw Error(Fault::config, "--container-command is empty",
                "pass the runtime's command up to the program");
  std::ranges::transform(words, words.begin(), expand_path);
  return words;
}

}  // namespace

const char* container_entry() { return embedded::kContainer; }

std::string wheel_prefix(const fs::path& program) {
  const fs::path prefix = program.parent_path().parent_path();
  std::error_code unknown;
  return fs::exists(prefix / "lib/lockstep/liblockstep_loader.so", unknown) ? prefix.string() : "";
}

std::vector<std::string> apptainer_gpu_options(const fs::path& root) {
  const auto has = [&](const char* name) {
    std::error_code unknown;
    return fs::exists(root / name, unknown);
  };
  // NVIDIA's device files may be created on first use. Intel's GPUs need no option.
  constexpr std::array kOfNvidia{"proc/driver/nvidia", "dev/nvidiactl", "dev/nvmap", "dev/dxg"};
  std::vector<std::string> options;
  if (std::ranges::any_of(kOfNvidia, has)) options.emplace_back("--nv");
  if (has("dev/kfd")) options.emplace_back("--rocm");
  return options;
}

std::string container_runtime(const Container& container) { return runtime_words(container).front(); }

std::vector<std::string> container_command(const Container& container, const std::string& program) {
  const std::string wheel = wheel_prefix(program);
  std::vector<std::string> words{"env", std::string(kEntryVariable) + "=" + embedded::kContainer};
  bool mounts = false;
  for (const std::string& word : runtime_words(container)) {
    const std::size_t at = word.find(kMountPlaceholder);
    if (at == std::string::npos) {
      words.push_back(word);
      continue;
    }
    if (at == 0)
      throw Error(Fault::config, "{mount} and its option must be one argument in --container-command",
                  "write them as in --bind={mount}");
    mounts = true;
    for (const std::string& mount : mounts_of(container, wheel))
      words.push_back(std::string(word).replace(at, kMountPlaceholder.size(), mount));
  }
  const std::string inside =
      mounts && !wheel.empty() ? std::string(kMountedPrefix) + "/bin/lockstep" : program;
  words.insert(words.end(), {"sh", "-c", kEntryCall, "sh", working_directory_of(container),
                             variable_or_empty("TMPDIR"), inside, container.python});
  return words;
}

void exec_in_container(const Container& container, const std::string& program,
                       const std::vector<std::string>& arguments) {
  std::vector<std::string> words = container_command(container, program);
  words.erase(words.begin(), words.begin() + 2);  // env and its variable
  words.insert(words.end(), arguments.begin(), arguments.end());
  ::setenv(kEntryVariable, embedded::kContainer, 1);
  replace_process(words);
  throw Error(Fault::config, "cannot run '" + words.front() + "': " + std::strerror(errno),
              "install the container runtime, or load its module; in a job, do that with --setup");
}

std::vector<std::string> deferred_container_command(const Container& container, const std::string& program) {
  std::vector<std::string> words{program, std::string(kContainerCommand), "apptainer=" + container.apptainer,
                                 "command=" + container.command, "python=" + container.python};
  for (const std::string& path : container.paths) words.push_back("path=" + path);
  for (const std::string& mount : container.mounts) words.push_back("mounts=" + mount);
  words.emplace_back("--");
  return words;
}

void exec_deferred(const std::string& program, const std::vector<std::string>& arguments) {
  const auto separator = std::ranges::find(arguments, "--");
  if (separator == arguments.end())
    throw Error(Fault::config, "this command is internal", "pass --apptainer to run, check, doctor or slurm");
  Container container;
  for (auto each = arguments.begin(); each != separator; ++each) {
    const std::string value = each->substr(each->find('=') + 1);
    if (each->starts_with("apptainer=")) container.apptainer = value;
    if (each->starts_with("command=")) container.command = value;
    if (each->starts_with("python=")) container.python = value;
    if (each->starts_with("path=")) container.paths.push_back(value);
    for (const std::string& mount : list_items(each->starts_with("mounts=") ? value : ""))
      if (!mount.empty()) container.mounts.push_back(mount);
  }
  exec_in_container(container, program, {separator + 1, arguments.end()});
}

}  // namespace lockstep::launch
