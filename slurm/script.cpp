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
# Install the traps first: an uncaught signal would terminate this script and the job.
training='' warned=''
trap 'warned=1; [ -z "$training" ] || kill -USR1 "$training"' USR1 USR2 # time limit is near: checkpoint and stop
trap : TERM # cancelled, preempted or timed out: Slurm signals the ranks directly

)bash";

constexpr auto kRanks =
    R"bash(# With a node range (--nodes=2-4) Slurm does not set SLURM_NTASKS, so it may be inherited from the job that submitted this one.
# Use it only if it fits this allocation, with at least one task per node.
most=$((SLURM_JOB_NUM_NODES * SLURM_NTASKS_PER_NODE))
ranks=${SLURM_NTASKS:-$most}
if ((ranks < SLURM_JOB_NUM_NODES || ranks > most)); then ranks=$most; fi
)bash";

constexpr auto kSrun =
    R"bash(# --cpus-per-task: srun does not inherit it from sbatch. --kill-on-bad-exit: terminate all ranks if one fails.
launch=(srun --mpi=pmix --ntasks="$ranks" --cpus-per-task="$cpus" --kill-on-bad-exit=1)
# A crashed node keeps stale PMIx sockets, named by job and step ID, and step IDs restart at 0 after a requeue.
# Run empty job steps to reach an unused ID.
for ((i = 0; i < ${SLURM_RESTART_COUNT:-0} % 10; i++)); do srun --mpi=none true; done
)bash";

constexpr auto kMpirun =
    R"bash(# On SIGTERM, mpirun and its daemons kill the ranks within 2 s. Block it for them: Slurm also signals the ranks, which checkpoint and exit.
# This needs coreutils 8.31 or later. With older versions, no checkpoint is saved on SIGTERM if a step takes longer than 2 s.
deaf=()
if env --block-signal=TERM true 2>/dev/null; then
  deaf=(env --block-signal=TERM)
  export OMPI_MCA_orte_launch_agent="${deaf[*]} orted"
fi
# PE: bind each rank to all of its cores. -n: without it, some Open MPI 5 versions start only one rank per PE slots.
launch=("${deaf[@]}" mpirun -n "$ranks" --map-by "slot:PE=$cpus")
)bash";

constexpr auto kPlaces = R"bash(
# Load any modules that Lockstep was built with:
#module load gcc openmpi
# To run Lockstep from a container image, uncomment one of these lines:
#program=(apptainer exec --nv --bind "$PWD" lockstep.sif lockstep)                              # Apptainer
#launch+=(--container-image=lockstep.sqsh --container-mounts="$PWD" --container-workdir="$PWD")  # enroot and pyxis, with srun
)bash";

constexpr auto kSnapshotBegin = R"bash(
# Snapshot of the config, taken when this script was generated. Every restart of the job uses it.
recipe=$run/job-$SLURM_JOB_ID.yaml
mkdir -p -- "$run" || exit 2
cat >"$recipe" <<'END_OF_RECIPE' || exit 2
)bash";

constexpr auto kSnapshotEnd = R"bash(END_OF_RECIPE
cp -- "$recipe" "$submission.$SLURM_JOB_ID" && mv -f -- "$submission.$SLURM_JOB_ID" "$submission" # for `lockstep slurm --run-dir`
)bash";

constexpr auto kCopyRecipe = R"bash(
# Copy the config on the first start, so that later edits do not affect a requeued job.
snapshot=$run/job-$SLURM_JOB_ID.yaml
if [ -f "$recipe" ] && [ ! -s "$snapshot" ]; then
  { mkdir -p -- "$run" && cp -- "$recipe" "$snapshot"; } || exit 2
fi
[ ! -s "$snapshot" ] || recipe=$snapshot
)bash";

constexpr auto kLife = R"bash(
say() { echo "$(date '+%F %T') $*"; }
newest() { # the latest checkpoint; falls back to the highest step if there is no symlink
  readlink "$run/checkpoints/latest" || find "$run/checkpoints/" -maxdepth 1 -name 'step-*' -printf '%f\n' 2>/dev/null | sort -V | tail -n 1 | grep .
}

# Count consecutive starts without a new checkpoint, including this one. A requeued job keeps its ID, and therefore its run directory.
before=$(newest) starts=1
if [ "${SLURM_RESTART_COUNT:-0}" -gt 0 ]; then
  last=1 old=''
  [ ! -f "$run/.starts" ] || read -r last old <"$run/.starts"
  [ "$before" != "$old" ] || starts=$((last + 1))
  mkdir -p "$run"
fi
[ ! -d "$run" ] || echo "$starts $before" >"$run/.starts"

# Requeue the job, unless it makes no progress, was cancelled, or is already being requeued by Slurm.
again() {
  if [ "$starts" -ge 3 ] && [ "$(newest)" = "$before" ]; then
    say "no new checkpoint after three starts: not requeuing; check the log above"
    exit 78
  fi
  job=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
  job=${job:-$SLURM_JOB_ID}
  if scontrol show job "$job" | grep -qE 'JobState=RUNNING|Reason=TimeLimit'; then
    scontrol requeue "$job" && sleep 60 # Slurm terminates this script during the sleep
  fi
  exit 75 # if RequeueExit in slurm.conf lists this code, Slurm requeues the job itself
}

say "job $SLURM_JOB_ID on $SLURM_JOB_NODELIST, restart ${SLURM_RESTART_COUNT:-0}: $run from ${before:-the beginning}"
if [ -n "$warned" ] || [ "$starts" -gt 3 ]; then again; fi
outcome() { stat -c %y "$run/outcome.json" 2>/dev/null; }
old_outcome=$(outcome)
"${launch[@]}" "${program[@]}" train "$recipe" --run-dir "$run" --resume "${settings[@]}" &
training=$!
while kill -0 "$training" 2>/dev/null; do # poll: bash can lose the exit code if a signal interrupts `wait`
  sleep 1
  if [ -n "$warned" ] && ((++warned % 10 == 0)); then kill -USR1 "$training"; fi # resend: the launcher may miss it during startup
done
wait "$training"
code=$?
# The launcher may return the exit code of a rank that it killed, so prefer the code in outcome.json.
if [ "$(outcome)" != "$old_outcome" ]; then
  true_code=$(sed -n 's/.*"exit_code": *\([0-9][0-9]*\).*/\1/p' "$run/outcome.json")
  code=${true_code:-$code}
fi
# mpirun may return 0 after losing a node. Check outcome.json, which every start rewrites; summary.json may be from an earlier, shorter run.
if [ "$code" = 0 ] && ! grep -qs '"status": "done"' "$run/outcome.json"; then code=4; fi
say "exited with code $code; latest checkpoint: $(newest || echo none)"
case $code in
  0 | 2 | 3 | 5 | 6 | 7) exit "$code" ;; # finished, or an error that a retry cannot fix (config, data, device, checkpoint, divergence)
  *) again ;; # stopped cleanly (75), or a rank, node or network failure
esac
)bash";

class Script {
 public:
  void directive(const std::string& option, const std::string& value, const std::string& why = {}) {
    line("#SBATCH --" + option + (value.empty() ? "" : "=" + sbatch_quote(value)), why);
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
  script.directive("open-mode", "append", "keep the log when the job is requeued");
  script.directive("requeue", "", "resume from the latest checkpoint after a timeout, preemption or failure");
  script.directive("signal", "B:USR1@" + std::to_string(job.lead_s),
                   "seconds before the time limit; Slurm may send it up to 60 s earlier");
  for (const std::string& option : requested_options(job)) script.line("#SBATCH " + option);
}

std::string setting_words(const std::vector<std::string>& settings) {
  std::string words;
  for (const std::string& setting : settings)
    words += (words.empty() ? "--set " : " --set ") + shell_quote(setting);
  return words;
}

void add_run(const Job& job, Script& script) {
  if (!job.folder.empty()) script.line("cd " + shell_quote(job.folder) + " || exit 2");
  script.line("program=(" + shell_quote(job.program) + ")");
  if (job.snapshot.empty()) script.line("recipe=" + shell_quote(job.recipe));
  const std::string number = job.sweep.empty() ? "$SLURM_JOB_ID" : "$SLURM_ARRAY_JOB_ID";
  script.line("run=" + (job.run_directory.empty() ? shell_quote("runs/" + job.name + "-") + number
                                                  : shell_quote(job.run_directory)));
  if (!job.snapshot.empty() && job.run_directory.empty())
    script.line(
        R"(while [ -e "$run/config.yaml" ] && [ ! -e "$run/job-$SLURM_JOB_ID.yaml" ]; do run+=-job; done)",
        "avoid the directory of another run");
  if (!job.snapshot.empty()) script.line(std::string("submission=$run/") + kSubmissionFile);
  script.line("cpus=${SLURM_CPUS_PER_TASK:-1}");
  std::string settings = setting_words(job.settings);
  if (!job.threads_key.empty())
    settings += (settings.empty() ? "" : " ") + ("--set " + job.threads_key + "=\"$cpus\"");
  script.line("settings=(" + settings + ")");
  if (job.sweep.empty()) return;
  script.line("case $SLURM_ARRAY_TASK_ID in");
  for (std::size_t task = 0; task < job.sweep.size(); ++task)
    script.line("  " + std::to_string(task) + ") run+=/" + shell_quote(job.sweep[task].folder) +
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
  script.line("# Slurm training job generated by `lockstep slurm`. Submit it with sbatch.");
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
