#include "cli/installation.h"

#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <vector>

#include "core/system/path_text.h"
#include "core/system/subprocess.h"
#include "trainer/external/python.h"
#include "trainer/run/signals.h"
#include "trainer/setup/placement.h"

namespace lockstep::cli {

namespace {

/// PyTorch has no caching allocator on the CPU. By default glibc returns its tensors to the kernel and faults
/// them in again in every step, and small cached blocks keep the freed ones from merging. The largest tensors
/// would leave holes in the heap, so they get transparent huge pages instead.
std::string malloc_tunables(int heap_block_mib) {
  return "glibc.malloc.tcache_count=0:glibc.malloc.mxfast=0:glibc.malloc.hugetlb=1:"
         "glibc.malloc.trim_threshold=1073741824:glibc.malloc.mmap_threshold=" +
         std::to_string(heap_block_mib << 20);
}

}  // namespace

std::filesystem::path program_path() {
  if (trainer::python_frontend() != nullptr) return trainer::python_frontend()->program;
  std::error_code unknown;
  return std::filesystem::read_symlink("/proc/self/exe", unknown);
}

std::filesystem::path shared_directory(const std::string& name) {
  const std::filesystem::path directory = program_path().parent_path();
  std::error_code unknown;
  for (const std::filesystem::path& prefix : {directory.parent_path(), directory})
    if (std::filesystem::is_directory(prefix / "share/lockstep" / name, unknown))
      return prefix / "share/lockstep" / name;
  return {};
}

void exec_python(const PythonCommand& command) {
  const std::filesystem::path package = shared_directory("python");
  if (package.empty())
    throw Error(Fault::config, "the Python package of '" + program_path().string() + "' is missing",
                "install with `cmake --install`, the .deb or pip instead of copying the executable");
  std::vector<std::string> words{command.python, package / "lockstep/_launch.py", program_path()};
  words.insert(words.end(), command.arguments.begin(), command.arguments.end());
  if (command.on_cpu) ::setenv("GLIBC_TUNABLES", malloc_tunables(command.heap_block_mib).c_str(), 0);
  trainer::hand_over_signals();
  replace_process(words);
  throw Error(Fault::config, "cannot run '" + command.python + "': " + std::strerror(errno),
              "install Python and PyTorch (python3 -m pip install torch), or set " + command.setting +
                  " to an interpreter that has PyTorch");
}

void load_python_model(const Context& context, const Config& config, const trainer::ModelUse& use) {
  const auto workload = trainer::workload_of(config);
  const std::optional<std::string> python = workload->needs().python;
  if (python && trainer::python_frontend() == nullptr) {
    ::setenv("PYTHONHASHSEED", "0", 0);  // a vocabulary built from a set must be the same on all ranks
    exec_python({.python = expand_path(*python),
                 .setting = "model.torch.python",
                 .arguments = {context.argv(), context.argv() + context.argc()},
                 .on_cpu = !trainer::wants_gpu(config)});
  }
  workload->load(use);
}

}  // namespace lockstep::cli
