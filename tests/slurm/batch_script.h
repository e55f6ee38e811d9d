// Runs a batch script under bash, with stand-ins for srun, mpirun and scontrol that record their calls.
// The supervisor and the rank's wrapper are the real ones.
#pragma once

#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <string>

#include "core/system/command_output.h"
#include "launch/shell_text.h"
#include "slurm/job.h"
#include "tests/support/paths.h"
#include "tests/support/read_file.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/slow_machine.h"

namespace lockstep::slurm {

class BatchScript : public testing::Test {
 protected:
  /// A launch evaluates $MEANWHILE and exits with $CODE. A probe that includes a node of the file `dead`
  /// fails as a whole, as does a short one with the node $SLOW. Each scontrol request times out $BUSY times.
  /// scontrol refuses to requeue, so that the script exits by itself. An overlapping step gets the GPUs
  /// $OVERLAPPING_GPUS, and $SMT gives the machine several threads per core. srun rejects the option --typo.
  BatchScript() {
    tool("launch", kLaunch);
    tool("srun", R"sh([ "$1" != --job-name=sentinel ] || echo "${@: -3:1}" >../sentinel
[[ $2 != true && $1 != *sentinel ]] || exit 0
[[ $* != *--typo* ]] || { echo "srun: unrecognized option '--typo'" >&2; exit 255; }
[ "${*: -1}" != --version ] || exit 0
[[ $1 != *supervisor ]] || { echo "$*" >../supervisor; while [[ $1 == -* ]]; do shift; done; exec "$@"; }
[ "$1" != --job-name=gpus ] || SLURM_STEP_GPUS=$OVERLAPPING_GPUS exec "${@: -4}"
if [ "$1" = --job-name=probe ]; then
  echo "$*" >../probe
  nodes=,${3#*=},
  echo "$LIMIT$nodes" >>../probes
  [[ $nodes != *,$SLOW,* ]] || ((LIMIT > 30)) || exit 1
  for node in $(<../dead); do [[ $nodes != *,$node,* ]] || exit 1; done
  for node in ${nodes//,/ }; do echo "$node $node.example"; done
  exit 0
fi
source launch)sh");
    tool("mpirun", R"sh([ "$1" != --version ] || exec echo "mpirun (Open MPI) ${VERSION:-4.1.4}"
source launch)sh");
    tool("scontrol",
         R"sh(if [[ $BUSY && $2 != host* ]] && echo >>"../busy-$1" && (($(wc -l <"../busy-$1") <= BUSY)); then
  echo 'Socket timed out on send/recv operation' >&2; exit 1
fi
case $2 in
  hostnames) [ -n "$3" ] && seq -f n%g "$SLURM_JOB_NUM_NODES" ;;
  hostlist) echo "$3" ;;
  job) echo "JobState=${STATE:-RUNNING} NodeList=all" ;;
  *) echo "$*" >>../calls; exit 1 ;;
esac)sh");
    tool("grep", R"sh([[ $* != *smt/active ]] || exec test -n "$SMT"; PATH=${PATH#*:} exec grep "$@")sh");
    tool("timeout", R"sh(LIMIT=$4 exec "${@:5}")sh");
    tool("sleep", "exec /bin/sleep 0.02");
    std::filesystem::create_symlink(build_path("lockstep"), place("bin/lockstep"));
    std::filesystem::create_directories(place("work/runs/q-7"));
    std::ofstream(place("dead")) << "";
  }
  [[nodiscard]] std::string place(const std::string& name) const { return scratch_.path() + "/" + name; }
  /// Runs the script in the directory `work`, and returns its exit code.
  [[nodiscard]] int run(const Job& job, const std::string& variables,
                        const std::string& meanwhile = "") const {
    return run_text(batch_script(job), job.nodes + job.spare_nodes, variables, meanwhile);
  }
  [[nodiscard]] int run_text(const std::string& script, int nodes, const std::string& variables,
                             const std::string& meanwhile) const {
    std::ofstream(place("job.sh"), std::ios::binary) << script;
    const std::string line = "cd " + place("work") + " && PATH=" + place("bin") +
                             ":$PATH SLURMD_NODENAME=n1 XDG_STATE_HOME=.. LOCKSTEP_PROBE_S=30 SLURM_JOB_ID=7 "
                             "SLURM_JOB_NODELIST=n1 "
                             "SLURM_NTASKS_PER_NODE=1 SLURM_JOB_NUM_NODES=" +
                             std::to_string(nodes) + " MEANWHILE=" + launch::shell_quote(meanwhile) + " " +
                             variables + " bash -u ../job.sh >../log 2>&1";
    return command_output({"bash", "-c", line}, kHung_s).value().exit_code;
  }
  /// The requeue requests since the last call.
  [[nodiscard]] std::string calls() const {
    std::string text = std::filesystem::exists(place("calls")) ? read_all(place("calls")) : "";
    std::filesystem::remove(place("calls"));
    return text;
  }
  /// Whether a file contains `text`. "words" has the arguments of the last launch, and "line" has them
  /// separated by spaces.
  [[nodiscard]] testing::AssertionResult has(const std::string& file, const std::string& text) const {
    const std::string all = read_all(place(file));
    return testing::AssertionResult(all.find(text) != std::string::npos) << all;
  }
  void tool(const std::string& name, const std::string& text) const {
    std::filesystem::create_directories(place("bin"));
    std::ofstream(place("bin/" + name)) << "#!/bin/bash\n" << text << "\n";
    std::filesystem::permissions(place("bin/" + name), std::filesystem::perms::owner_all);
  }

 private:
  /// Decodes the rank's command in the arguments. `wrapped WORD` runs another command as that rank.
  static constexpr auto kLaunch = R"sh(
record() {
  printf '{"status": "%s", "exit_code": %s, "failed_host": "%s", "script_exit": %s}' "$1" "${2:-null}" "$3" "${4:-false}" >new
  mv new runs/q-7/outcome.json
}
save() { mkdir -p runs/q-7/checkpoints/step-$LOCKSTEP_RELAUNCH; }
wrapped() { exec "${task[@]}" "${@/#/A}"; }
words=() task=()
for word; do
  [[ $word != A* ]] || { printf -v word %b "${word//%/\\x}"; words+=("${word#A}"); continue; }
  words+=("$word")
  [[ $word != sh && ${#task[@]} = 0 ]] || task+=("$word")
done
set -- "${words[@]}"
printf '%s\0' "$@" >../words; echo "$* " >../line; eval "$MEANWHILE"; exit $CODE)sh";

  ScratchDirectory scratch_;
};

}  // namespace lockstep::slurm
