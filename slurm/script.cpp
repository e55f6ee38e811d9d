// Generates the batch script: #SBATCH lines, variables that describe this job, then the parts in script/,
// which are the same for all jobs. Those parts only call Slurm; supervisor/ makes the decisions.
#include <script_parts.h>

#include "core/text.h"
#include "job/files/run_file_names.h"
#include "launch/shell_text.h"
#include "slurm/allocation.h"
#include "slurm/container_lines.h"
#include "slurm/job.h"
#include "slurm/sbatch_options.h"

namespace lockstep::slurm {
namespace {

constexpr auto kSignals = R"bash(trap 'warned=1' USR1 USR2 # the time limit is near
trap 'terminated=1' TERM INT HUP # cancelled, preempted or timed out
export SLURM_EXPORT_ENV=ALL PATH # the ranks inherit this script's environment, even after sbatch --export=NONE
unset SLURM_OVERLAP # an overlapping job step may get fewer GPUs than the job has
if [ -n "${SLURM_STEP_ID:-}" ]; then # sbatch has run in a job step, and has passed on its variables
  unset "${!SLURM_STEP@}" "${!SLURM_CPU_BIND@}" "${!SLURM_PTY_@}" SLURM_DISTRIBUTION
fi
export SLURM_OOM_KILL_STEP=0 # if a rank runs out of memory, the others must live on to save a checkpoint

)bash";

constexpr auto kTemplateDefaults =
    R"bash(# Runtime of the templates slurm/*.sbatch, which set program, recipe, run, settings, doctor, warned and terminated.
# They may also set node_counts, mpirun, mpi and srun_options.
trap - ERR; set +eufmC +o pipefail; shopt -u nullglob failglob; IFS=$' \t\n' # undo what the setup may have changed
default_cpus='' requested_gpus=0 rank_variables=()
[ -n "${node_counts+set}" ] || node_counts=("$SLURM_JOB_NUM_NODES") # to train on, largest first; further nodes are spares
# `program` may start a container, which may not pass signals on. '' stands for the wrapper's executable.
supervisor=("${program[@]}") wrapper=("${program[@]}") program=('') container_runtime='' relay=1
)bash";

/// srun parses its options before it acts on --version, and exits with 255 if it rejects one. Without this
/// check, the supervisor would relaunch the ranks as after a node failure.
constexpr auto kCheckSrunOptions =
    R"bash(if ((${#srun_options[@]} > 1)); then # the first option is Lockstep's own
  srun "${srun_options[@]}" --version </dev/null >/dev/null || [ $? != 255 ] || {
    echo "lockstep: config error: srun rejects one of these options: ${srun_options[*]:1}"
    echo "  hint: correct --srun-options, or srun_options in the config or the batch script"
    exit 2
  } >&2
fi
)bash";

constexpr auto kTrainCommands = R"bash(
# The arguments of lockstep for training, and for checking the nodes.
train=(train "$recipe" --run-dir "$run" --resume "${settings[@]}")
check=(doctor "$recipe" "${settings[@]}")
checkpoints='' # only for a PyTorch script
)bash";

constexpr auto kScriptCommands = R"bash(
# The arguments of lockstep for training, and for checking the nodes.
train=(run --run-dir "$run" "${settings[@]}" "${script[@]}")
check=(doctor --for-script)
)bash";

constexpr auto kSnapshotBegin = R"bash(mkdir -p -- "$run" || exit 2
(umask 077 && cat >"$recipe") <<'END_OF_RECIPE' || exit 2
)bash";

constexpr auto kSnapshotEnd = R"bash(END_OF_RECIPE
cp -- "$recipe" "$submission.$SLURM_JOB_ID" && { sync -- "$submission.$SLURM_JOB_ID" || :; } &&
  mv -f -- "$submission.$SLURM_JOB_ID" "$submission" # for `lockstep slurm --run-dir`
)bash";

constexpr auto kCodeBegin = R"bash((umask 077 && cat >"$code_file") <<'END_OF_CODE' || exit 2
)bash";

constexpr auto kCopyRecipe = R"bash(if [ -f "$recipe" ] && [ ! -s "$snapshot" ]; then
  { mkdir -p -- "$run" && cp -- "$recipe" "$snapshot.new"; } || exit 2
  sync -- "$snapshot.new" # not every file system can, so a failure is only printed
  mv -- "$snapshot.new" "$snapshot" || exit 2
fi
[ ! -s "$snapshot" ] || recipe=$snapshot
)bash";

constexpr auto kMpiOverTcp =
    R"bash(# NCCL carries the gradients, so MPI can use TCP. Under UCX, Open MPI aborts a rank that sends to a lost node before it can save.
if [ -z "${OMPI_MCA_pml:-}" ]; then # set it in slurm.setup to choose another
  export OMPI_MCA_pml=ob1 OMPI_MCA_btl=${OMPI_MCA_btl:-^ofi,openib,uct,usnic} OMPI_MCA_coll=${OMPI_MCA_coll:-^hcoll,ucc}
fi
)bash";

class Script {
 public:
  void directive(const std::string& option, const std::string& value, const std::string& why = {}) {
    line("#SBATCH --" + option + (value.empty() ? "" : "=" + launch::sbatch_quote(value)), why);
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

/// Returns the path of the job's copy of its config, as a shell word.
std::string job_config_word() { return "$run/" + trainer::job_config_name("$SLURM_JOB_ID"); }

void add_recipe_copy(Script& script) {
  script.line("\n# Copy the config on the first start, so that later edits do not affect a requeued job.");
  script.line("snapshot=" + job_config_word());
  script.raw(kCopyRecipe);
}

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
  return join_texts(settings, " ",
                    [](const std::string& each) { return "--set " + launch::shell_quote(each); });
}

/// Each argument is preceded by a space.
std::string quoted_arguments(const std::vector<std::string>& arguments) {
  std::string words;
  for (const std::string& argument : arguments) words += " " + launch::shell_quote(argument);
  return words;
}

void add_setup(const Job& job, Script& script) {
  if (!job.folder.empty()) script.line("cd " + launch::shell_quote(job.folder) + " || exit 2");
  script.line("lockstep_shell_options=$(set +o | grep -v xtrace; shopt -p)");
  script.line("# Load modules and activate environments here (slurm.setup).");
  for (const std::string& command : job.setup)
    script.line("eval " + launch::shell_quote(command) + " || { echo " +
                launch::shell_quote("slurm.setup failed: " + command) + "; exit 2; }");
  script.line(R"(trap - ERR; eval "$lockstep_shell_options"; IFS=$' \t\n')",
              "undo `set -euo pipefail` and the like");
  script.line("");
}

/// Bash words, with consecutive counts as a range: "{8..6} 4".
std::string node_counts(const Job& job) {
  if (!job.elastic()) return R"("$SLURM_JOB_NUM_NODES")";
  std::vector<int> counts = job.fewer_nodes;
  counts.insert(counts.begin(), job.nodes);
  std::string words;
  for (std::size_t first = 0, last = 0; first < counts.size(); first = ++last) {
    while (last + 1 < counts.size() && counts[last + 1] == counts[last] - 1) ++last;
    const std::string from = std::to_string(counts[first]);
    words += first == last ? " " + from : " {" + from + ".." + std::to_string(counts[last]) + "}";
  }
  return words.substr(1);
}

void add_program(const Job& job, Script& script) {
  const std::string program = launch::shell_quote(job.program);
  script.line("supervisor=(" + program + ")", "decides what the job does");
  script.line("wrapper=(" + program + ")", "the parent of each rank");
  script.line("container_runtime='' relay=''");
  script.raw((job.has_container() ? container_lines(job) : "program=(" + program + ")\n").c_str());
}

void add_srun_options(const Job& job, Script& script) {
  script.line("srun_options=(--job-name=lockstep" + quoted_arguments(job.srun_options) + ")");
  if (!job.srun_options.empty()) script.raw(kCheckSrunOptions);
  if (job.pyxis.empty()) return;
  script.line(
      R"(pyxis=(--container-image="$image" --container-mounts="$mounts" --container-workdir="$PWD"))");
  script.line(R"(srun_options+=("${pyxis[@]}"))",
              "without a name, or pyxis would leave the image on the nodes");
}

void add_launcher(const Job& job, Script& script) {
  const launch::JobLauncher& launcher = job.launcher;
  script.line("\n# ---- The launcher.");
  if (job.mpi_over_tcp) script.raw(kMpiOverTcp);
  if (launcher.kind != launch::JobLauncher::Kind::srun)
    return script.line("mpirun=" + launch::shell_quote(launcher.mpirun));
  const std::string mpi = launch::shell_quote(launcher.mpi);
  script.line("mpi=" + (launcher.mpi_is_set ? mpi : "${SLURM_MPI_TYPE:-" + mpi + "}"));
  add_srun_options(job, script);
}

void add_resources(const Job& job, Script& script) {
  script.line("default_cpus=" + (job.divides_cpus ? std::to_string(job.cpus_per_rank) : "none"),
              "per rank, if you have not chosen a number");
  script.line("requested_gpus=" + std::to_string(allocation_of(job).gpus_per_node), "per node");
  if (const std::string distribution = effective_value(job, "distribution"); !distribution.empty())
    script.line("export SLURM_DISTRIBUTION=${SLURM_DISTRIBUTION:-" + launch::shell_quote(distribution) + "}");
  script.line("rank_variables=(" + quoted_arguments(job.variables) + " )");
  script.raw(embedded::kCores);
}

void add_settings(const Job& job, Script& script) {
  std::string settings = setting_words(job.settings);
  if (!job.threads_key.empty())
    settings += (settings.empty() ? "" : " ") + ("--set " + job.threads_key + "=\"$cpus\"");
  script.line("settings=(" + settings + ")");
}

void add_run(const Job& job, Script& script) {
  script.line("node_counts=(" + node_counts(job) + ")",
              "to train on, largest first; further nodes are spares");
  if (!job.fewer_nodes.empty())
    script.line("export SLURM_NTASKS_PER_NODE=" + std::to_string(job.ranks_per_node));
  script.line(job.doctor ? "doctor=1" : "doctor=''", "1: run `lockstep doctor` before training");
  if (job.snapshot.empty()) script.line("recipe=" + launch::shell_quote(job.recipe));
  const std::string number = job.sweep.empty() ? "$SLURM_JOB_ID" : "$SLURM_ARRAY_JOB_ID";
  script.line("run=" + (job.run_directory.empty() ? launch::shell_quote("runs/" + job.name + "-") + number
                                                  : launch::shell_quote(job.run_directory)));
  if (!job.snapshot.empty() && job.run_directory.empty())
    script.line(std::string("while [ -e \"$run/") + trainer::kConfigFile + "\" ] && [ ! -e \"" +
                    job_config_word() + "\" ]; do run+=-job; done",
                "avoid the directory of another run");
  if (!job.snapshot.empty()) script.line(std::string("submission=$run/") + trainer::kSubmissionFile);
  add_resources(job, script);
  add_settings(job, script);
  if (job.sweep.empty()) return;
  script.line("case $SLURM_ARRAY_TASK_ID in");
  for (std::size_t task = 0; task < job.sweep.size(); ++task)
    script.line("  " + std::to_string(task) + ") run+=/" + launch::shell_quote(job.sweep[task].folder) +
                " settings+=(" + setting_words(job.sweep[task].settings) + ") ;;");
  script.line("esac");
}

/// Returns `text` as one shell word, with each kRunMark replaced by the task's run directory. `quote` is
/// applied to the text around the marks.
std::string task_word(const std::string& text, std::string (*quote)(const std::string&)) {
  const std::size_t mark = text.find(kRunMark);
  if (mark == std::string::npos) return quote(text);
  return (mark > 0 ? quote(text.substr(0, mark)) : "") + R"("$run_path")" +
         (mark + 1 < text.size() ? task_word(text.substr(mark + 1), quote) : "");
}

void add_script_words(const SweepTask& task, Script& script) {
  std::string words;
  for (const std::string& option : task.run_options) words += task_word(option, launch::shell_quote) + " ";
  words += "--";
  for (const std::string& argument : task.script) words += " " + task_word(argument, launch::shell_quote);
  script.line("script=(" + words + ")", "for `lockstep run`");
  if (task.checkpoints.empty()) return script.line("checkpoints=$run", "where the script saves");
  script.line("checkpoints=$(printf %s " + task_word(task.checkpoints, launch::shell_path) + ") || exit 2",
              "where the script saves");
  script.line("[[ $checkpoints != -* ]] || checkpoints=./$checkpoints");
  script.line(R"(script=(--checkpoints "$checkpoints" "${script[@]}"))");
}

void add_pytorch_script(const Job& job, Script& script) {
  if (job.sweep.empty())
    return add_script_words({"", {}, job.script, job.run_options, job.checkpoints}, script);
  script.line(R"(run_path=$(realpath -ms -- "$run"))");
  script.line("case $SLURM_ARRAY_TASK_ID in");
  for (std::size_t task = 0; task < job.sweep.size(); ++task) {
    script.line(std::to_string(task) + ")");
    add_script_words(job.sweep[task], script);
    script.line(";;");
  }
  script.line("esac");
}

/// No line can end its here-document: each of a resolved recipe holds a colon, and Base64 has no underscore.
void add_snapshot(const Job& job, Script& script) {
  if (job.snapshot.empty()) return add_recipe_copy(script);
  script.line(
      "\n# Snapshot of the config, taken when this script was generated. Every restart of the job uses it.");
  script.line("recipe=" + job_config_word());
  script.raw(kSnapshotBegin);
  script.raw(job.snapshot.c_str());
  script.raw(kSnapshotEnd);
  if (job.code.empty()) return;
  script.line("\n# Likewise your Python files, compressed. Remove this part to train the current files.");
  script.line("code_file=$(realpath -ms -- \"$run/" + trainer::job_code_name("$SLURM_JOB_ID") + "\")");
  script.raw(kCodeBegin);
  script.raw(job.code.c_str());
  script.line("END_OF_CODE");
  script.line(std::string("export ") + kCodeVariable + "=$code_file");
}

/// `lockstep scale` replaces the shell, so it receives the warning signal. It runs outside any container.
std::string study_script(const Job& job, Script& script) {
  script.line("# One job of a scaling study, generated by `lockstep scale`.");
  add_directives(job, script);
  script.line("\nexport SLURM_EXPORT_ENV=ALL PATH", "the ranks inherit this script's environment");
  add_setup(job, script);
  script.line("run=" + launch::shell_quote(job.run_directory));
  script.line("cpus=${SLURM_CPUS_PER_TASK:-1}");
  // Only a script on GPUs gets all CPUs of the job. In other studies, the CPUs per rank are part of what is
  // measured.
  if (!job.script.empty() && allocation_of(job).gpus_per_node > 0) {
    add_resources(job, script);
    script.line("export SLURM_CPUS_PER_TASK=$cpus; unset SLURM_TRES_PER_TASK");
  }
  add_settings(job, script);
  std::string command = "exec " + launch::shell_quote(job.program) +
                        (job.script.empty() ? R"( scale "$recipe")" : " scale") + R"( "${settings[@]}")" +
                        quoted_arguments(job.study);
  if (job.has_container()) {
    add_program(job, script);
    if (!job.pyxis.empty()) {
      add_srun_options(job, script);
      script.line(R"(program=("${wrapper[@]}"))");
    }
    command += R"( "${srun_options[@]/#/--container=}" "${program[@]/#/--container=}")";
  }
  script.line("run+=/jobs");
  script.line(std::string("submission=$run/") + trainer::kSubmissionFile);
  add_snapshot(job, script);
  script.line(job.script.empty() ? command : command + " --" + quoted_arguments(job.script));
  return script.text();
}

/// Defines the functions with which the launcher's part of the script builds its command. It repeats the
/// job's counts: srun does not inherit --cpus-per-task from sbatch, and without -n some versions of Open MPI
/// 5 start only one rank per PE slots.
void add_launcher_words(launch::JobLauncher::Kind kind, Script& script) {
  const auto command_with = [&](const std::string& cpus) {
    std::string words;
    for (const std::string& word : launch::launcher_words({.kind = kind, .mpi = "$mpi", .mpirun = "$mpirun"},
                                                          {.ranks = "$ranks", .cpus_per_rank = cpus}))
      words += !word.contains('$') ? " " + word : " \"" + word + '"';
    return "launch+=(" + words.substr(1) + ")";
  };
  script.line(R"(add_launcher() { if [ -n "$cpus_are_pooled" ]; then )" + command_with("") + "; else " +
              command_with("$cpus") + "; fi; }");
  if (kind != launch::JobLauncher::Kind::open_mpi) return;
  std::string paths;
  for (const std::string name : launch::kSearchPathVariables) paths += " " + name + "=\"${" + name + ":-}\"";
  script.line("add_search_paths() { launch+=(env" + paths + "); }", "mpirun puts its own prefix first");
}

/// Adds the part of the script that launches and supervises the ranks. The launcher's own part defines
/// prepare_launch(), which sets `launch` to the command that starts the ranks.
void add_supervision(launch::JobLauncher::Kind launcher, Script& script) {
  script.raw(embedded::kSteps);
  add_launcher_words(launcher, script);
  if (launcher == launch::JobLauncher::Kind::srun) {
    script.raw(embedded::kSrun);
  } else {
    script.raw(embedded::kMpirun);
    script.raw(launcher == launch::JobLauncher::Kind::hydra ? embedded::kHydra : embedded::kOpenMpi);
  }
  script.raw(embedded::kJob);
}

}  // namespace

std::string template_runtime(const launch::JobLauncher& launcher) {
  Script script;
  script.raw(kTemplateDefaults);
  script.raw(kSignals);
  script.raw(embedded::kCores);
  add_recipe_copy(script);
  script.raw(kTrainCommands);
  script.line(R"(mpirun=${mpirun:-mpirun} srun_options=(--job-name=lockstep "${srun_options[@]}"))");
  if (launcher.kind == launch::JobLauncher::Kind::srun) script.raw(kCheckSrunOptions);
  script.line("mpi=${mpi:-${SLURM_MPI_TYPE:-" + launch::shell_quote(launcher.mpi) + "}}");
  add_supervision(launcher.kind, script);
  return script.text();
}

std::string batch_script(const Job& job) {
  Script script;
  script.line("#!/bin/bash");
  if (!job.study.empty()) return study_script(job, script);
  script.line("# Slurm training job generated by `lockstep slurm`. Submit it with sbatch.");
  add_directives(job, script);
  script.line("\n# Install the traps first: an uncaught signal would terminate this script and the job.");
  script.line("warned='' terminated=''");
  script.raw(kSignals);
  add_setup(job, script);
  add_run(job, script);
  if (!job.script.empty()) add_pytorch_script(job, script);
  add_program(job, script);
  add_snapshot(job, script);
  script.raw(job.script.empty() ? kTrainCommands : kScriptCommands);
  add_launcher(job, script);
  add_supervision(job.launcher.kind, script);
  return script.text();
}

}  // namespace lockstep::slurm
