// The batch script. Everything that is the same in all of them stands in kLife, as bash; above it each script
// says what is trained where.
#include <iterator>

#include "core/error.h"
#include "slurm/job.h"
#include "slurm/sbatch_options.h"
#include "slurm/shell_text.h"

namespace lockstep {
namespace {

constexpr auto kSignals = R"bash(
# First of all, for a signal that is not caught ends this script and with it the job.
training='' warned=''
trap 'warned=1; [ -z "$training" ] || kill -USR1 "$training"' USR1 USR2 # time is nearly up: the ranks save and stop
trap : TERM # cancelled, preempted or out of time: Slurm tells the ranks itself

)bash";

constexpr auto kRanks =
    R"bash(# Slurm does not count the ranks of a range of nodes (--nodes=2-4): SLURM_NTASKS may be that of another job, in which this one was
# submitted. A count given with --ntasks is at least one for each node.
most=$((SLURM_JOB_NUM_NODES * SLURM_NTASKS_PER_NODE))
ranks=${SLURM_NTASKS:-$most}
if ((ranks < SLURM_JOB_NUM_NODES || ranks > most)); then ranks=$most; fi
)bash";

constexpr auto kSrun =
    R"bash(# --cpus-per-task: srun does not take it over from sbatch. --kill-on-bad-exit: a rank that dies ends the others.
launch=(srun --mpi=pmix --ntasks="$ranks" --cpus-per-task="$cpus" --kill-on-bad-exit=1)
# A node that died keeps the sockets of PMIx by job and step, and a requeued job counts its steps from 0 again: empty ones move it on.
for ((i = 0; i < ${SLURM_RESTART_COUNT:-0} % 10; i++)); do srun --mpi=none true; done
)bash";

constexpr auto kMpirun =
    R"bash(# Told to end, mpirun and its daemons kill the ranks within two seconds. Slurm tells the ranks too, and they save and end by themselves:
# the others need not hear it. Without this (coreutils before 8.31) a model whose steps take longer is not saved then.
deaf=()
if env --block-signal=TERM true 2>/dev/null; then
  deaf=(env --block-signal=TERM)
  export OMPI_MCA_orte_launch_agent="${deaf[*]} orted"
fi
# PE: a rank gets all of its cores, not one. -n: some versions of Open MPI 5 would then start one rank for so many slots.
launch=("${deaf[@]}" mpirun -n "$ranks" --map-by "slot:PE=$cpus")
)bash";

constexpr auto kPlaces = R"bash(
# Modules, where the program was built with some:
#module load gcc openmpi
# In a container the ranks run the program of its image:
#program=(apptainer exec --nv --bind "$PWD" lockstep.sif lockstep)                              # Apptainer
#launch+=(--container-image=lockstep.sqsh --container-mounts="$PWD" --container-workdir="$PWD")  # enroot and pyxis, with srun
)bash";

constexpr auto kSnapshotBegin = R"bash(
# The recipe as it was when this script was written. Every start of the job trains this snapshot.
recipe=$run/job-$SLURM_JOB_ID.yaml
mkdir -p -- "$run" || exit 2
cat >"$recipe" <<'END_OF_RECIPE' || exit 2
)bash";

constexpr auto kSnapshotEnd = R"bash(END_OF_RECIPE
cp -- "$recipe" "$submission.$SLURM_JOB_ID" && mv -f -- "$submission.$SLURM_JOB_ID" "$submission" # for `lockstep slurm --run-dir`
)bash";

constexpr auto kCopyRecipe = R"bash(
# The first start copies the recipe, so that later edits do not reach a requeued job.
snapshot=$run/job-$SLURM_JOB_ID.yaml
if [ -f "$recipe" ] && [ ! -s "$snapshot" ]; then
  { mkdir -p -- "$run" && cp -- "$recipe" "$snapshot"; } || exit 2
fi
[ ! -s "$snapshot" ] || recipe=$snapshot
)bash";

constexpr auto kLife = R"bash(
say() { echo "$(date '+%F %T') $*"; }
newest() { # without symbolic links: the highest step
  readlink "$run/checkpoints/latest" || find "$run/checkpoints/" -maxdepth 1 -name 'step-*' -printf '%f\n' 2>/dev/null | sort -V | tail -n 1 | grep .
}

# Starts that brought no newer checkpoint, this one included. A requeued job keeps its number and so finds its run directory again.
before=$(newest) starts=1
if [ "${SLURM_RESTART_COUNT:-0}" -gt 0 ]; then
  last=1 old=''
  [ ! -f "$run/.starts" ] || read -r last old <"$run/.starts"
  [ "$before" != "$old" ] || starts=$((last + 1))
  mkdir -p "$run"
fi
[ ! -d "$run" ] || echo "$starts $before" >"$run/.starts"

# The job is requeued, unless it stands still or Slurm ends it for another reason than time: it was cancelled, or Slurm requeues it.
again() {
  if [ "$starts" -ge 3 ] && [ "$(newest)" = "$before" ]; then
    say "three starts brought no newer checkpoint: a person has to look"
    exit 78
  fi
  job=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
  job=${job:-$SLURM_JOB_ID}
  if scontrol show job "$job" | grep -qE 'JobState=RUNNING|Reason=TimeLimit'; then
    scontrol requeue "$job" && sleep 60 # Slurm ends this script while it sleeps
  fi
  exit 75 # where RequeueExit names this code, Slurm requeues the job itself
}

say "job $SLURM_JOB_ID on $SLURM_JOB_NODELIST, restart ${SLURM_RESTART_COUNT:-0}: $run from ${before:-the beginning}"
if [ -n "$warned" ] || [ "$starts" -gt 3 ]; then again; fi
outcome() { stat -c %y "$run/outcome.json" 2>/dev/null; }
old_outcome=$(outcome)
"${launch[@]}" "${program[@]}" train "$recipe" --run-dir "$run" --resume "${settings[@]}" &
training=$!
while kill -0 "$training" 2>/dev/null; do # not `wait`: a signal that comes meanwhile can cost bash the exit code
  sleep 1
  if [ -n "$warned" ] && ((++warned % 10 == 0)); then kill -USR1 "$training"; fi # a launcher may miss it while it starts
done
wait "$training"
code=$?
# Of several ranks launchers may report one that they killed; the run directory holds how the run ended.
if [ "$(outcome)" != "$old_outcome" ]; then
  true_code=$(sed -n 's/.*"exit_code": *\([0-9][0-9]*\).*/\1/p' "$run/outcome.json")
  code=${true_code:-$code}
fi
# mpirun may say 0 when it lost a node. Each start writes its outcome anew; the summary may be that of a shorter training.
if [ "$code" = 0 ] && ! grep -qs '"status": "done"' "$run/outcome.json"; then code=4; fi
say "ended with $code; newest checkpoint: $(newest || echo none)"
case $code in
  0 | 2 | 3 | 5 | 6 | 7) exit "$code" ;; # done; or configuration, data, device, checkpoint, diverged: it would come again
  *) again ;; # stopped in time (75), or a rank, a node or the network died
esac
)bash";

class Script {
 public:
  void directive(const std::string& option, const std::string& value, const std::string& why = {}) {
    line("#SBATCH --" + option + (value.empty() ? "" : "=" + sbatch_word(value)), why);
  }
  void line(std::string text, const std::string& why = {}) {
    constexpr std::size_t kComments = 36;
    if (!why.empty())
      text += std::string(text.size() < kComments ? kComments - text.size() : 1, ' ') + "# " + why;
    text_ += text + '\n';
  }
  void raw(const char* text) { text_ += text; }
  [[nodiscard]] const std::string& text() const noexcept { return text_; }

 private:
  std::string text_;
};

void add_directives(const Job& job, Script& script) {
  script.directive("job-name", job.name);
  script.directive("output", default_log(job));
  script.directive("open-mode", "append", "a requeued job would empty its log");
  script.directive("requeue", "", "stopped, preempted or broken, it goes on from its newest checkpoint");
  script.directive("signal", "B:USR1@" + std::to_string(job.lead_s),
                   "seconds before the time limit; it comes up to a minute earlier");
  for (const std::string& option : requested_options(job)) script.line("#SBATCH " + option);
}

std::string setting_words(const std::vector<std::string>& settings) {
  std::string words;
  for (const std::string& setting : settings)
    words += (words.empty() ? "--set " : " --set ") + shell_word(setting);
  return words;
}

void add_run(const Job& job, Script& script) {
  if (!job.folder.empty()) script.line("cd " + shell_word(job.folder) + " || exit 2");
  script.line("program=(" + shell_word(job.program) + ")");
  if (job.snapshot.empty()) script.line("recipe=" + shell_word(job.recipe));
  const std::string number = job.sweep.empty() ? "$SLURM_JOB_ID" : "$SLURM_ARRAY_JOB_ID";
  script.line("run=" + (job.run_directory.empty() ? shell_word("runs/" + job.name + "-") + number
                                                  : shell_word(job.run_directory)));
  if (!job.snapshot.empty() && job.run_directory.empty())
    script.line(
        R"(while [ -e "$run/config.yaml" ] && [ ! -e "$run/job-$SLURM_JOB_ID.yaml" ]; do run+=-job; done)",
        "another run has this number");
  if (!job.snapshot.empty()) script.line(std::string("submission=$run/") + kSubmissionFile);
  script.line("cpus=${SLURM_CPUS_PER_TASK:-1}");
  std::string settings = setting_words(job.settings);
  if (!job.threads_key.empty())
    settings += (settings.empty() ? "" : " ") + ("--set " + job.threads_key + "=\"$cpus\"");
  script.line("settings=(" + settings + ")");
  if (job.sweep.empty()) return;
  script.line("case $SLURM_ARRAY_TASK_ID in");
  for (std::size_t task = 0; task < job.sweep.size(); ++task)
    script.line("  " + std::to_string(task) + ") run+=/" + shell_word(job.sweep[task].folder) +
                " settings+=(" + setting_words(job.sweep[task].settings) + ") ;;");
  script.line("esac");
}

/// No line of a resolved recipe can end the here-document: each holds a colon.
void add_snapshot(const Job& job, Script& script) {
  if (job.snapshot.empty()) return script.raw(kCopyRecipe);
  script.raw(kSnapshotBegin);
  script.raw(job.snapshot.c_str());
  script.raw(kSnapshotEnd);
}

}  // namespace

std::string batch_script(const Job& job) {
  Script script;
  script.line("#!/bin/bash");
  script.line("# A training as a job of Slurm, written by `lockstep slurm`: submit it with sbatch.");
  add_directives(job, script);
  script.raw(kSignals);
  add_run(job, script);
  script.raw(kRanks);
  script.raw(job.mpirun ? kMpirun : kSrun);
  script.raw(kPlaces);
  add_snapshot(job, script);
  script.raw(kLife);
  return script.text();
}

}  // namespace lockstep
