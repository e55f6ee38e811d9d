// The sections and presets that `lockstep train` and `lockstep run` share.
#pragma once

#include "core/config/options.h"
#include "core/system/path_text.h"

namespace lockstep::trainer {

inline constexpr Setting kRunSection[] = {
    {"seed", SettingType::integer, "1",
     "random seed for weight initialisation, shuffling, data augmentation and dropout", "[0,inf)"},
    {"log_every", SettingType::integer, "10", "logging interval in steps", "[1,inf)"},
    {"trace_steps", SettingType::integer, "0",
     "number of steps to profile; each rank writes a timeline (Chrome trace) to trace/rank-R.json in the run "
     "directory",
     "[0,inf)"},
    {"trace_from", SettingType::integer, "10", "first step to profile; a shorter run profiles its last steps",
     "[0,inf)"},
    {"on_nonfinite", SettingType::text, "wait",
     "only for scripts, when the weights become NaN or Inf; wait: end with code 7 unless they recover within "
     "ten "
     "minutes and before the end; stop: end at once; warn: only report; off: do not watch",
     "wait|stop|warn|off"},
    {"noise_scale", SettingType::boolean, "false",
     "measure the gradient noise scale, an estimate of the critical batch size"},
    {"deadline_s", SettingType::real, "300",
     "communication timeout in seconds: the job fails if a rank waits longer for a peer; with NCCL it also "
     "limits the CUDA graph of one microbatch, including its waits",
     "(0,inf)"},
    {"time_limit", SettingType::text, "",
     "wall-clock time limit, such as 90m, 12:00:00 or 2-12:00:00 (days first); the run saves a checkpoint "
     "and stops before it expires; empty: the Slurm job's limit, if any"},
    {"memory_gib", SettingType::real, "0",
     "host memory limit in GiB for the ranks, loader workers and shared memory of one node; 0: only the "
     "limits of the cgroup and of the machine apply",
     "[0,1e6]"},
    {"memory_stop", SettingType::boolean, "true",
     "stop gracefully shortly before growing memory use reaches its limit; false: only warn"},
};
inline constexpr Setting kSyncSection[] = {
    {"period", SettingType::integer, "0",
     "synchronisation interval in steps for rules that take local steps, such as local SGD and DiLoCo; 0: "
     "the rule's default",
     "[0,inf)"},
};
/// For experiments.
inline constexpr Setting kDebugSection[] = {
    {"link", SettingType::text, "",
     "simulated network link of each node, as bandwidth and latency, such as 1Gbit,50us; it delays the "
     "messages between the ranks of one host; empty: off"},
    {"ranks_per_node", SettingType::integer, "1", "ranks that share one simulated link (debug.link)",
     "[1,1000000]"},
    {"straggler_rank", SettingType::integer, "-1",
     "rank to slow down as a simulated straggler; -1: none; -2: a random rank in each step", "[-2,inf)"},
    {"step_ms", SettingType::real, "0",
     "simulated compute time in milliseconds, which every rank sleeps per step, or in proportion to its "
     "microbatches if their numbers differ; lets many ranks on a few cores reproduce the timing of separate "
     "machines",
     "[0,inf)"},
    {"sample_ms", SettingType::real, "0",
     "simulated compute time in milliseconds per sample of a rank's batch, in addition to debug.step_ms",
     "[0,inf)"},
    {"straggler_factor", SettingType::real, "2", "slowdown factor of the simulated straggler's steps",
     "[1,inf)"},
    {"straggler_jitter", SettingType::real, "0",
     "random variation of the straggler's delay: in each step it is multiplied by a factor between 1 - "
     "jitter and 1 + jitter",
     "[0,1]"},
    {"pause_s", SettingType::real, "0",
     "seconds for which debug.straggler_rank sleeps once per launch; set debug.straggler_factor to 1 for a "
     "pause without a slowdown",
     "[0,inf)"},
    {"pause_step", SettingType::integer, "0",
     "the pause precedes the rank's first step with at least this number", "[0,inf)"},
    {"unsent_from", SettingType::integer, "-1",
     "first step of a measurement of communication overhead: blocks of six steps alternate with and without "
     "gradient all-reduce, and the earlier weights are restored at the end; -1: off",
     "[-1,inf)"},
};
/// For `lockstep slurm`; no part of what a run computes.
inline constexpr Setting kSlurmSection[] = {
    {"nodes", SettingType::text, "1",
     "number of nodes to train on; with a range MIN-MAX, training continues on fewer nodes after a node "
     "failure; if it is not set, as many as sbatch's --gpus needs"},
    {"spare_nodes", SettingType::integer, "0",
     "additional idle nodes that replace failed ones without requeueing the job", "[0,65535]"},
    {"ranks_per_node", SettingType::integer, "0",
     "ranks per node (sbatch --ntasks-per-node); 0: one per requested GPU, or 1 without GPUs", "[0,inf)"},
    {"cpus_per_rank", SettingType::integer, "0",
     "CPU cores per rank (sbatch --cpus-per-task); device cpu uses all of them; 0: the ranks divide all "
     "CPUs that the job gets, and request 1 each, or with GPUs 3 plus the data loading threads or workers (4 "
     "for a script), or the site's DefCpuPerGPU if that is more",
     "[0,inf)"},
    {"gpus_per_node", SettingType::integer, "0", "GPUs to request per node; 0: none", "[0,inf)"},
    {"time", SettingType::text, "",
     "job time limit (sbatch --time), such as 4:00:00 or 2-12; empty: the partition's default"},
    {"account", SettingType::text, "", "account to charge (sbatch --account); empty: Slurm's default"},
    {"partition", SettingType::text, "", "partition (queue) to submit to; empty: Slurm's default"},
    {"array", SettingType::texts, "[]",
     "hyperparameter sweep as a job array: \"rate.peak=0.1,0.2\" trains once per value; several keys give a "
     "grid search over all combinations. For a script, \"lr=0.1,0.2\" fills {lr} in its arguments"},
    {"run_dir", SettingType::text, "",
     "run directory; an existing run resumes with its own settings, nodes and time limit; empty: "
     "runs/<config name>-<job ID>",
     kPath},
    {"launcher", SettingType::text, "auto",
     "launcher that starts the ranks; auto: srun if it supports the linked MPI library, otherwise that "
     "library's mpirun",
     "auto|srun|mpirun"},
    {"mpi", SettingType::text, "auto",
     "plugin for srun --mpi, such as pmix, pmi2 or cray_shasta; auto: SLURM_MPI_TYPE, otherwise the one for "
     "the linked MPI library"},
    {"setup", SettingType::texts, "[]",
     "shell commands that the job runs first, such as \"module load cuda\""},
    {"apptainer", SettingType::text, "", "container image to run with Apptainer"},
    {"pyxis", SettingType::text, "", "container image to run with pyxis and enroot"},
    {"container_command", SettingType::text, "",
     "command prefix of another container runtime, such as \"ch-run --bind={mount} IMAGE --\""},
    {"mounts", SettingType::texts, "[]",
     "directories to mount in the container in addition to the working and run directories: PATH or "
     "SOURCE:TARGET"},
    {"doctor", SettingType::boolean, "false",
     "run lockstep doctor before training, and replace the nodes that fail it"},
    {"lead_s", SettingType::integer, "0",
     "seconds before the time limit at which the run is signalled to save and stop; 0: 2 x the last measured "
     "save time + 60 s (120 s if unknown), at most a quarter of the time limit",
     "[0,65535]"},
    {"options", SettingType::texts, "[]", "additional sbatch options, such as \"--qos=high\""},
    {"srun_options", SettingType::texts, "[]",
     "additional options for the srun that starts the ranks, such as \"--environment=pytorch.toml\""},
};

// Settings for three kinds of network, chosen from the language-model study in
// docs/benchmarks/communication.md. core/config/presets.h describes how they are applied.
//
// Configs name these, so a released preset must keep its values. Samples of the compression error are
// uncompressed all-reduces, which a slow link cannot afford. across_sites is DiLoCo with one replica per site
// (sync.hybrid.groups): with one per rank, every period and outer optimizer that was tried fell behind.
[[nodiscard]] inline KindSchema preset_kind() {
  return {"preset",
          "none",
          {{"none", "{}", {}},
           {"fast_network", "{sync: {name: bulk, period: 0}, compress: none}", {}},
           {"slow_network", "{sync: {name: bulk, period: 0}, compress: {name: int4, sample_every: 0}}", {}},
           {"across_sites",
            "{sync: {name: hybrid, period: 8, hybrid: {staleness: 0, rate: 0.7, momentum: 0.6}}, "
            "compress: {name: int4, sample_every: 0}}",
            {}}}};
}

}  // namespace lockstep::trainer
