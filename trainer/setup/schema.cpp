#include "trainer/setup/schema.h"

#include <iterator>
#include <utility>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/device_transport.h"
#include "comm/exchange_settings.h"
#include "core/system/path_text.h"
#include "trainer/metric/metric.h"
#include "trainer/optim/optimizer.h"
#include "trainer/optim/rate_schedule.h"
#include "trainer/report/sinks.h"
#include "trainer/setup/foreign_settings.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kRun[] = {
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
constexpr Setting kBatch[] = {
    {"global", SettingType::integer, "0",
     "global batch size: samples per optimizer step over all ranks; 0: per_rank * ranks", "[0,inf)"},
    {"per_rank", SettingType::integer, "0",
     "per-rank (per-GPU) batch size: samples per optimizer step on one rank; 0: global / ranks", "[0,inf)"},
    {"microbatch", SettingType::integer, "0",
     "microbatch size: samples per forward and backward pass; a value below the per-rank batch size enables "
     "gradient accumulation; 0: the per-rank batch size",
     "[0,inf)"},
    {"balance", SettingType::boolean, "false",
     "load balancing for stragglers and heterogeneous hardware: divide the microbatches of each step among "
     "ranks by their measured throughput; with one microbatch per rank, the microbatch size is reduced"},
};
constexpr Setting kTrain[] = {
    {"steps", SettingType::integer, "0",
     "training length in optimizer steps (iterations); 0: use train.epochs", "[0,inf)"},
    {"epochs", SettingType::real, "0", "training length in epochs; 0: use train.steps", "[0,inf)"},
    {"precision", SettingType::text, "f32",
     "precision of activations and GEMMs; bf16, f16 and fp8 are mixed precision (AMP) with f32 master "
     "weights; tf32, f16 and fp8 need a GPU. fp8 applies to linear layers with dimensions divisible by 16; "
     "everything else uses bf16, including the output layer if it has fewer than 2,048 classes or the model "
     "starts from pretrained weights (such as GPT-2, which would lose accuracy)",
     "f32|tf32|bf16|f16|fp8"},
    {"gradients", SettingType::text, "f32",
     "dtype in which gradients are stored and all-reduced; bf16 needs a GPU, precision bf16 or fp8, and one "
     "microbatch per rank (no gradient accumulation)",
     "f32|bf16"},
    {"loss_scale", SettingType::real, "65536",
     "initial scale of dynamic loss scaling in f16 (as in GradScaler); halved on overflow, doubled after "
     "2000 steps without overflow",
     "[1,16777216]"},
    {"reproducible", SettingType::boolean, "false",
     "deterministic training: bitwise identical results on 1, 2, 4 or 8 ranks and for any bucket size"},
    {"clip_norm", SettingType::real, "0", "gradient clipping: maximum global gradient norm; 0: off",
     "[0,inf)"},
    {"ema", SettingType::real, "0",
     "decay of the exponential moving average (EMA) of the weights, which evaluation uses; 0: off", "[0,1)"},
    {"ema_warmup", SettingType::boolean, "false",
     "EMA warmup: limit the decay of train.ema to (1 + n) / (10 + n) after n steps, so that the initial "
     "weights fade quickly"},
    {"on_nonfinite", SettingType::text, "stop",
     "action when a gradient is NaN or Inf: stop all ranks, or skip the step", "stop|skip"},
    {"patience", SettingType::integer, "0",
     "early stopping: end training after this many consecutive evaluations without improvement; 0: off",
     "[0,inf)"},
    {"until",
     SettingType::texts,
     "[]",
     "early stopping: end training when evaluation metrics reach these values, such as {accuracy: 0.94} or "
     "--set train.until.dice=0.9; for the built-in metrics, 0 is off",
     {},
     true},
    {"max_skips", SettingType::integer, "10",
     "maximum number of steps skipped for NaN or Inf gradients before the run fails as diverged", "[0,inf)"},
};
constexpr Setting kOptimizer[] = {
    {"shard", SettingType::boolean, "false",
     "shard the optimizer state across the ranks of a replica (ZeRO stage 1): a reduce-scatter of the "
     "gradients and an all-gather of the parameters replace the all-reduce"},
    {"rates", SettingType::texts, "[]",
     "per-parameter learning rate multipliers (parameter groups) as \"pattern=factor\", with wildcards * and "
     "?; use factor 0 to freeze parameters; the first match applies"},
    {"decays", SettingType::texts, "[]",
     "per-parameter weight decay multipliers as \"pattern=factor\"; also applies to matching biases and norm "
     "parameters, which have no weight decay by default (lars and lamb then scale their updates like those "
     "of weights); the first match applies"},
};
constexpr Setting kEval[] = {
    {"every_steps", SettingType::integer, "0",
     "evaluation (validation) interval in steps; 0: evaluate only at the end", "[0,inf)"},
    {"every_epochs", SettingType::real, "0", "evaluation interval in epochs; 0: use eval.every_steps",
     "[0,inf)"},
    {"best", SettingType::text, "",
     "metric that selects the best checkpoint and drives early stopping and rate_shape plateau: "
     "NAME=max, NAME=min, or a common name such as loss; empty: the first metric of the evaluation"},
    {"microbatches", SettingType::integer, "0",
     "maximum number of microbatches to evaluate, each of the size that a single-rank run would use; "
     "their samples are spread over the split; 0: the whole split",
     "[0,inf)"},
    {"views", SettingType::integer, "1",
     "test-time augmentation (TTA): number of views per image whose logits are averaged; 2 adds the "
     "horizontal flip, 6 also shifts both by one pixel",
     "1|2|6"},
};
constexpr Setting kCheckpoint[] = {
    {"every_steps", SettingType::integer, "0",
     "checkpoint interval in steps; 0: save only at checkpoint.every_minutes, before evaluations, at the end "
     "and on a signal",
     "[0,inf)"},
    {"every_minutes", SettingType::real, "10",
     "periodic checkpoint interval in minutes since the last checkpoint; a periodic checkpoint is replaced "
     "by the next checkpoint; the interval grows if saving would take more than 5 % of it; if unset in a run "
     "that no survivor can save, it shrinks to 100 x the save time, but not below 30 s; 0: off",
     "[0,inf)"},
    {"exact_resume", SettingType::boolean, "false",
     "after a failure, one rank saves alone only if the resumed run stays bitwise identical; with "
     "compression or "
     "a relaxed rule, the steps since the last checkpoint are then repeated"},
    {"background", SettingType::boolean, "true",
     "asynchronous checkpointing: write checkpoints while training continues; false: training waits for the "
     "write"},
    {"keep", SettingType::integer, "2",
     "number of most recent checkpoints to keep, in addition to the best one", "[1,inf)"},
    {"best", SettingType::boolean, "true", "keep the checkpoint with the best evaluation result"},
};
constexpr Setting kInit[] = {
    {"weights", SettingType::text, "",
     "pretrained weights to start from (fine-tuning, transfer learning): a checkpoint, a safetensors or "
     "PyTorch file (or a shard index or model directory), or an HDF5 state dict",
     kPath},
    {"mismatch", SettingType::text, "new_head",
     "action when parameters do not match the weight file; new_head: re-initialise them in the first and "
     "last layer only; new_slots: re-initialise any, if at least half of all parameter tensors match; "
     "refuse: fail, as evaluation always does",
     "new_head|new_slots|refuse"},
    {"prefix", SettingType::text, "",
     "prefix to strip from the parameter names in the weight file, such as \"ema.\"; empty: detected from "
     "the model's parameter names"},
};
constexpr Setting kSync[] = {
    {"period", SettingType::integer, "0",
     "synchronisation interval in steps for rules that take local steps, such as local SGD and DiLoCo; 0: "
     "the rule's default",
     "[0,inf)"},
};
/// For experiments.
constexpr Setting kDebug[] = {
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
constexpr Setting kThreads = {"threads", SettingType::integer, "1",
                              "compute threads per rank; in a Slurm job the default is --cpus-per-task",
                              "[1,inf)"};
constexpr Setting kReferenceSettings[] = {kThreads};
constexpr Setting kCpuSettings[] = {
    kThreads,
    {"winograd", SettingType::boolean, "true",
     "use Winograd's algorithm for f32 convolutions where it is faster: 2 to 3 times for large layers, with "
     "rounding errors near 1e-6"},
};
constexpr Setting kCudaSettings[] = {
    {"index", SettingType::integer, "-1", "index of the GPU among the visible devices; -1: the local rank",
     "[-1,inf)"},
    {"share", SettingType::boolean, "false",
     "allow several ranks on a node to share one GPU; slow, and for testing only"},
    {"graph", SettingType::text, "auto",
     "capture the training step as a CUDA graph; auto: if the whole step can be captured; on: fail if it "
     "cannot; off: never",
     "auto|on|off"},
    {"tune", SettingType::boolean, "true",
     "autotuning (like cudnn.benchmark): time the GPU libraries' algorithms at startup and use the fastest; "
     "disabled in reproducible mode"},
};
/// For `lockstep slurm`; no part of what a run computes.
constexpr Setting kSlurm[] = {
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

std::span<const Setting> run_settings() {
  static const std::vector<Setting> kAll = [] {
    std::vector<Setting> all(std::begin(kRun), std::end(kRun));
    all.push_back(sinks_setting());
    return all;
  }();
  return kAll;
}

// Settings for three kinds of network, chosen from the language-model study in
// docs/benchmarks/communication.md. core/config/presets.h describes how they are applied.
//
// Configs name these, so a released preset must keep its values. Samples of the compression error are
// uncompressed all-reduces, which a slow link cannot afford. across_sites is DiLoCo with one replica per site
// (sync.hybrid.groups): with one per rank, every period and outer optimizer that was tried fell behind.
KindSchema preset_kind() {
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

KindSchema device_kind() {
  return {"device",
          "auto",
          {{"auto", "a GPU if the build supports CUDA and one is visible, otherwise the CPU", kCpuSettings},
           {"cpu", "oneDNN on the CPU", kCpuSettings},
           {"cuda", "an NVIDIA GPU", kCudaSettings},
           {"reference", "slow reference implementation on the CPU, used to verify the other backends",
            kReferenceSettings}}};
}

KindSchema allreduce_kind() {
  KindSchema kind = comm::schedules().schema(kDefaultSchedule);
  kind.rows.insert(kind.rows.begin(),
                   {kDefaultSchedule,
                    "select the all-reduce algorithm automatically: `library` on GPUs, `shared` for CPU "
                    "ranks on a single node, and `hierarchical` otherwise or with train.reproducible",
                    {}});
  return kind;
}

}  // namespace

Schema trainer_schema() {
  Schema schema;
  schema.sections = {{"run", run_settings()},
                     {"batch", kBatch},
                     {"train", kTrain},
                     {"optimizer", kOptimizer},
                     {"eval", kEval},
                     {"checkpoint", kCheckpoint},
                     {"init", kInit},
                     {"exchange", comm::exchange_settings()},
                     {"compress", comm::compress_settings()},
                     {"rate", rate_settings()},
                     {"slurm", kSlurm},
                     {"sync", kSync},
                     {"debug", kDebug}};
  KindSchema compressors = comm::compressors().schema("none");
  compressors.rows.push_back({comm::kOwn.name, comm::kOwn.summary, comm::kOwn.settings});
  schema.kinds = {optimizers().schema("sgd"),
                  rate_shapes().schema("constant"),
                  metrics().schema("auto"),
                  allreduce_kind(),
                  comm::transports().schema("auto"),
                  compressors,
                  synchronisers().schema("bulk"),
                  preset_kind(),
                  device_kind()};
  schema.known_elsewhere = foreign_settings();
  return schema;
}

}  // namespace lockstep::trainer
