#include "tests/support/shell.h"

#include <sys/wait.h>

#include <array>
#include <cstdio>
#include <cstdlib>
#include <fstream>

#include "tests/support/paths.h"
#include "tests/support/slow_machine.h"
#include "tests/support/tiny_run.h"

namespace lockstep::cli {

Ran shell(const std::string& command) {
  const ScratchDirectory scratch, sessions;  // the command sees only its own files
  const std::string script = scratch.path() + "/script.sh";
  // The ranks share this machine: of network interfaces, Open MPI 5 would only warn among what is compared,
  // and to look for fabrics takes half of each start.
  std::ofstream(script)
      << "export L=" << build_path("lockstep") << "\n"
      << "export MPI='" << mpiexec_path() << " --bind-to none'\n"
      << "source '" << source_path("cmake/mpi_environment.sh") << "'\n"
      << "ranks_of() { for p in $(pgrep -P $1); do\n"
      << "  [ /proc/$p/exe -ef $L ] && echo $p || ranks_of $p; done; }\n"
      << "await() { until \"$@\"; do kill -0 $! || return; sleep 0.05; done; }\n"
      << "export OMPI_MCA_pml=ob1 OMPI_MCA_osc=sm OMPI_MCA_btl=^tcp,ofi,openib,uct OMPI_MCA_orte_tmpdir_base="
      << sessions.path() << "\n"
      << "cd " << scratch.path() << "\n"
      << command << "\n";
  const std::string line = "timeout -k 5 " + std::to_string(kHung_s) + " bash " + script + " 2>&1";
  FILE* pipe = popen(line.c_str(), "r");
  Ran ran;
  std::array<char, 4096> block{};
  for (std::size_t got; (got = fread(block.data(), 1, block.size(), pipe)) > 0;)
    ran.output.append(block.data(), got);
  const int status = pclose(pipe);
  ran.code = WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
  return ran;
}

std::string hash_in(const std::string& output) {
  const std::string mark = "hash     parameters ";
  const std::size_t at = output.rfind(mark);
  return at == std::string::npos ? "" : output.substr(at + mark.size(), 16);
}

}  // namespace lockstep::cli
