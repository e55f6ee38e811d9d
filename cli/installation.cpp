#include "cli/installation.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <vector>

#include "core/system/launcher.h"
#include "core/system/path_text.h"
#include "core/system/signals.h"
#include "core/system/subprocess.h"
#include "job/frontend/python.h"
#include "launch/container.h"
#include "launch/ranks/launch_command.h"
#include "trainer/setup/placement.h"

namespace lockstep::cli {

namespace {

/// PyTorch has no caching allocator on the CPU. By default glibc returns its tensors to the kernel and faults
/// them in again in every step, and small cached blocks keep the freed ones from merging. The largest tensors
/// would leave holes in the heap, so they get transparent huge pages instead.
std::string malloc_tunables(int heap_block_mib) {
  // With pages of 64 KiB, a huge page has 512 MiB, and glibc would grow the heap in such steps.
  const int use_huge_pages = ::getpagesize() == 4096 ? 1 : 0;
  return fmt::format(
      "glibc.malloc.tcache_count=0:glibc.malloc.mxfast=0:glibc.malloc.hugetlb={}:"
      "glibc.malloc.trim_threshold=1073741824:glibc.malloc.mmap_threshold={}",
      use_huge_pages, heap_block_mib << 20);
}

constexpr const char* kDefaultPython = "python3";

/// Returns the interpreters that python/lockstep/_launch.py tries if `python` lacks PyTorch. They are needed
/// because a user's own mpirun may put its prefix before the active environment in PATH, and because pip's
/// commands also work without activating their environment.
std::vector<std::string> other_interpreters(const std::string& python) {
  // In a container, the other interpreters would be those of the host.
  if (python != kDefaultPython || environment_variable(launch::kInContainerVariable) != nullptr) return {};
  std::vector<std::string> found;
  for (const char* name : {"VIRTUAL_ENV", "CONDA_PREFIX"})
    if (const char* const prefix = environment_variable(name))
      found.push_back(std::string(prefix) + "/bin/" + python);
  found.push_back(program_path().replace_filename(python));
  std::erase_if(found, [](const std::string& each) { return !launch::is_installed(each); });
  return found;
}

}  // namespace

std::filesystem::path program_path() {
  if (trainer::python_frontend() != nullptr) return trainer::python_frontend()->program;
  std::error_code unknown;
  return std::filesystem::read_symlink("/proc/self/exe", unknown);
}

std::filesystem::path find_installed(const std::string& name) {
  const std::filesystem::path directory = program_path().parent_path();
  std::error_code unknown;
  for (const std::filesystem::path& prefix : {directory, directory.parent_path()})
    if (std::filesystem::exists(prefix / name, unknown)) return prefix / name;
  return {};
}

std::filesystem::path require_installed(const std::string& name) {
  if (std::filesystem::path found = find_installed(name); !found.empty()) return found;
  throw Error(Fault::config, "the installation of '" + program_path().string() + "' lacks " + name,
              "install with `cmake --install`, the .deb or pip instead of copying the executable");
}

void add_python_option(cxxopts::Options& options, const std::string& group) {
  options.add_options(group)("python", "the interpreter",
                             cxxopts::value<std::string>()->default_value(kDefaultPython));
}

std::vector<std::string> candidate_interpreters(const std::string& python) {
  std::vector<std::string> candidates = other_interpreters(kDefaultPython);
  candidates.insert(candidates.begin(), kDefaultPython);
  if (!python.empty()) candidates.insert(candidates.begin(), python);
  return candidates;
}

void exec_python(const PythonCommand& command) {
  std::vector<std::string> words{
      command.python, require_installed("share/lockstep/python") / "lockstep/_launch.py", program_path()};
  words.insert(words.end(), command.arguments.begin(), command.arguments.end());
  if (command.on_cpu) ::setenv("GLIBC_TUNABLES", malloc_tunables(command.heap_block_mib).c_str(), 0);
  const std::vector<std::string> others = other_interpreters(command.python);
  if (!others.empty())
    ::setenv("LOCKSTEP_OTHER_PYTHONS", fmt::format("{}", fmt::join(others, "\n")).c_str(), 1);
  hand_over_signals();
  replace_process(words);
  for (const std::string& other : others) {
    words.front() = other;
    replace_process(words);
  }
  throw Error(Fault::config, "cannot run '" + command.python + "': " + std::strerror(errno),
              "install Python and PyTorch (python3 -m pip install torch), or set " + command.setting +
                  " to an interpreter that has PyTorch");
}

void exec_model_python(const Config& config, std::vector<std::string> arguments) {
  ::setenv("PYTHONHASHSEED", "0", 0);  // a vocabulary built from a set must be the same on all ranks
  exec_python({.python = expand_path(trainer::workload_of(config)->needs().python.value_or("")),
               .setting = "model.torch.python",
               .arguments = std::move(arguments),
               .on_cpu = !trainer::wants_gpu(config)});
}

void load_python_model(const Context& context, const Config& config, const trainer::ModelUse& use) {
  const auto workload = trainer::workload_of(config);
  if (workload->needs().python && trainer::python_frontend() == nullptr)
    exec_model_python(config, {context.argv(), context.argv() + context.argc()});
  workload->load(use);
}

}  // namespace lockstep::cli
