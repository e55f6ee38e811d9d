#include "trainer/setup/schema.h"

#include <iterator>
#include <string_view>
#include <utility>
#include <vector>

#include "comm/allreduce/schedule.h"
#include "comm/compress/compressor.h"
#include "comm/device_transport.h"
#include "comm/exchange_settings.h"
#include "core/system/path_text.h"
#include "data/loader/loader.h"
#include "models/zoo/model.h"
#include "trainer/metric/metric.h"
#include "trainer/metric/target.h"
#include "trainer/optim/optimizer.h"
#include "trainer/optim/rate_schedule.h"
#include "trainer/report/sinks.h"
#include "trainer/setup/foreign_settings.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kRun[] = {
    {"seed", SettingType::integer, "1", "of everything random: initial weights, order, augmentation, dropout",
     "[0,inf)"},
    {"log_every", SettingType::integer, "10", "steps between logged steps", "[1,inf)"},
    {"trace_steps", SettingType::integer, "0",
     "so many steps are traced: trace/rank-R.json in the run directory shows what each rank did when",
     "[0,inf)"},
    {"trace_from", SettingType::integer, "10", "the first traced step; a shorter run traces its last ones",
     "[0,inf)"},
    {"noise_scale", SettingType::boolean, "false",
     "measure how noisy gradients are, which tells the batch size that pays"},
    {"deadline_s", SettingType::real, "300",
     "seconds any wait for a peer may take before the job ends; over NCCL also a recorded microbatch with "
     "its waits",
     "(0,inf)"},
    {"time_limit", SettingType::text, "",
     "how long the program may run, such as 90m, 12:00:00 or 2-12:00:00 (days first): it stops and saves "
     "before; empty: as Slurm says, else without a limit"},
};
constexpr Setting kBatch[] = {
    {"global", SettingType::integer, "0", "samples per step over all ranks; 0: per_rank * ranks", "[0,inf)"},
    {"per_rank", SettingType::integer, "0", "samples per step and rank; 0: global / ranks", "[0,inf)"},
    {"microbatch", SettingType::integer, "0",
     "samples of one forward and backward; 0: the whole batch of a rank", "[0,inf)"},
};
constexpr Setting kTrain[] = {
    {"steps", SettingType::integer, "0", "optimizer updates; 0: as epochs says", "[0,inf)"},
    {"epochs", SettingType::real, "0", "passes over the training data; 0: as steps says", "[0,inf)"},
    {"precision", SettingType::text, "f32",
     "of activations and products; master weights are f32; tf32, f16 and fp8 on GPUs only; fp8: products of "
     "linear layers whose sizes 16 divides; bf16 for all else, for scores of fewer than 2,048 classes, and "
     "for those of models that start from other weights, such as the published GPT-2, which would lose by it",
     "f32|tf32|bf16|f16|fp8"},
    {"gradients", SettingType::text, "f32",
     "what gradients are kept and sent in; bf16 on GPUs only, with precision bf16 or fp8 and one microbatch "
     "a rank",
     "f32|bf16"},
    {"loss_scale", SettingType::real, "65536",
     "what f16 begins to scale the loss by; it is halved on overflow and doubled after 2000 good steps",
     "[1,16777216]"},
    {"reproducible", SettingType::boolean, "false",
     "the same bits at 1, 2, 4, 8 ranks and for any bucket size"},
    {"clip_norm", SettingType::real, "0", "bound of the global gradient norm; 0: none", "[0,inf)"},
    {"ema", SettingType::real, "0", "decay of the averaged weights that evaluation uses; 0: none", "[0,1)"},
    {"ema_warmup", SettingType::boolean, "false",
     "limit the decay of train.ema to (1 + n) / (10 + n) after n steps, so that the initial weights fade "
     "quickly"},
    {"on_nonfinite", SettingType::text, "stop",
     "when a gradient is not finite: stop all ranks, or skip the step", "stop|skip"},
    {"patience", SettingType::integer, "0",
     "so many evaluations in a row that are no better than the best end the training; 0: none does",
     "[0,inf)"},
    {"max_skips", SettingType::integer, "10", "skipped steps after which training counts as diverged",
     "[0,inf)"},
};
constexpr Setting kModel[] = {
    {"recompute", SettingType::text, "none",
     "what backward computes a second time instead of keeping it: none, or all but the values between blocks "
     "of layers, which are chosen for the least memory; the same bits for up to a third more work",
     "none|blocks"},
};
constexpr Setting kOptimizer[] = {
    {"shard", SettingType::boolean, "false",
     "spread the optimizer's state over ranks (ZeRO stage 1): less memory, the same bits, half as many bytes "
     "sent again, for each rank hands its part of the new parameters to all"},
    {"rates", SettingType::texts, "[]",
     "\"pattern=factor\": slots that match (* and ? as in file names) learn at that multiple of the rate, 0 "
     "freezes them; the first counts"},
    {"decays", SettingType::texts, "[]",
     "\"pattern=factor\": slots that match decay by that multiple of weight_decay, also biases and norms, "
     "which do not by themselves (lars and lamb then scale their steps as those of weights); the first "
     "counts"},
};
constexpr Setting kEval[] = {
    {"every_steps", SettingType::integer, "0", "steps between evaluations; 0: at the end only", "[0,inf)"},
    {"files", SettingType::texts, "[]", "HDF5 files or globs that evaluation reads; empty: data.files",
     kPath},
    {"split", SettingType::text, "test",
     "split that evaluation reads; not given and missing: validation, or the only other split"},
    {"microbatches", SettingType::integer, "0",
     "how many microbatches to evaluate, as large as on one rank; 0: the whole split", "[0,inf)"},
    {"views", SettingType::integer, "1",
     "the mean of the model's scores for so many views of an image counts: 2, also mirrored; 6, both also "
     "shifted by a pixel",
     "1|2|6"},
};
constexpr Setting kCheckpoint[] = {
    {"every_steps", SettingType::integer, "0",
     "steps between checkpoints; 0: as every_minutes says, before evaluations, at the end and on a signal",
     "[0,inf)"},
    {"every_minutes", SettingType::real, "10",
     "at most so long after the newest checkpoint another one is written, which the next replaces; where "
     "saving takes more than a twentieth of that time the interval grows; 0: never",
     "[0,inf)"},
    {"background", SettingType::boolean, "true",
     "write checkpoints while training goes on; false: steps wait for the disk"},
    {"keep", SettingType::integer, "2", "newest checkpoints kept (the best one is kept besides)", "[1,inf)"},
    {"best", SettingType::boolean, "true", "keep the weights of the best evaluation"},
};
constexpr Setting kInit[] = {
    {"weights", SettingType::text, "",
     "file to start from: checkpoint, safetensors or PyTorch file (also an index of shards, or the folder) "
     "or HDF5 state dict",
     kPath},
    {"mismatch", SettingType::text, "new_head",
     "when slots do not fit the file: draw those of the first and the last layer anew, or any while half of "
     "all fit, or refuse; evaluation always refuses",
     "new_head|new_slots|refuse"},
    {"prefix", SettingType::text, "",
     "what names in the file begin with, such as \"ema.\"; empty: found by comparing them with the model's"},
    {"normalisation", SettingType::text, "auto",
     "where data.mean and data.deviation come from if neither is set: the weights or the data set; auto: the "
     "weights, for 8-bit images and weights of timm or transformers or fine-tuned from those",
     "auto|weights|data"},
};
constexpr Setting kSync[] = {
    {"period", SettingType::integer, "0",
     "steps between exchanges of rules whose replicas update themselves; 0: what the rule suggests",
     "[0,inf)"},
};
/// For experiments.
constexpr Setting kDebug[] = {
    {"straggler_rank", SettingType::integer, "-1",
     "a rank that is made slow; -1: none; -2: another in every step, drawn at random", "[-2,inf)"},
    {"step_ms", SettingType::real, "0",
     "what every rank sleeps in each step, as if another device computed: many ranks on few cores then keep "
     "the times of as many machines",
     "[0,inf)"},
    {"straggler_factor", SettingType::real, "2", "how many times as long its steps take", "[1,inf)"},
    {"straggler_jitter", SettingType::real, "0",
     "how much that varies at random from step to step: what is added is multiplied by 1 - jitter to 1 + "
     "jitter",
     "[0,1]"},
    {"unsent_from", SettingType::integer, "-1",
     "the first step of a measurement of what sending gradients costs: every other six steps send none, and "
     "the weights of before come back at the end; -1: none",
     "[-1,inf)"},
};
constexpr Setting kThreads = {"threads", SettingType::integer, "1",
                              "compute threads per rank; in a Slurm job the default is --cpus-per-task",
                              "[1,inf)"};
constexpr Setting kReferenceSettings[] = {kThreads};
constexpr Setting kCpuSettings[] = {
    kThreads,
    {"winograd", SettingType::boolean, "true",
     "3 x 3 convolutions in f32 by Winograd's method: about half the time, and rounding errors near 1e-6"},
};
constexpr Setting kCudaSettings[] = {
    {"index", SettingType::integer, "-1",
     "GPU among the visible ones; -1: that of the rank's place on its node", "[-1,inf)"},
    {"share", SettingType::boolean, "false",
     "let ranks of a node share a GPU: slow, for trying things out; NCCL refuses it"},
    {"graph", SettingType::text, "auto",
     "record a step as a CUDA graph: where all of its parts can be, always (or refuse), never",
     "auto|on|off"},
    {"tune", SettingType::boolean, "true",
     "time the libraries' algorithms at the start and keep the fastest; not in reproducible mode"},
};
constexpr Setting kData[] = {
    {"files", SettingType::texts, "[]", "HDF5 files or globs of the data set", kPath},
    {"generate", SettingType::text, "none",
     "what `lockstep data generate` makes as data.files when that file is missing",
     "none|weather|noise_images|noise_tokens"},
    {"split", SettingType::text, "train", "split that training reads"},
    {"stage_in", SettingType::text, "",
     "folder on each node's own disk, such as $TMPDIR, that training copies data.files to, reading them once "
     "for all nodes; empty: read them where they are",
     kPath},
};
/// For `lockstep slurm`; no part of what a run computes.
constexpr Setting kSlurm[] = {
    {"nodes", SettingType::integer, "1", "nodes of the job", "[1,inf)"},
    {"ranks_per_node", SettingType::integer, "0",
     "ranks per node; 0: one per requested GPU, or 1 without GPUs", "[0,inf)"},
    {"cpus_per_rank", SettingType::integer, "1", "cores of a rank; device cpu computes on all of them",
     "[1,inf)"},
    {"gpus_per_node", SettingType::integer, "0", "GPUs of each node; 0: none are asked for", "[0,inf)"},
    {"time", SettingType::text, "",
     "time limit as sbatch takes it, such as 4:00:00 or 2-12; empty: the partition's"},
    {"account", SettingType::text, "", "who pays; empty: Slurm's default"},
    {"partition", SettingType::text, "", "empty: Slurm's default"},
    {"array", SettingType::texts, "[]",
     "a sweep as a job array: \"rate.peak=0.1,0.2\" trains once with each value; several keys: with each "
     "combination"},
    {"run_dir", SettingType::text, "",
     "run directory; an existing run resumes with its own settings, nodes and time limit; empty: "
     "runs/<recipe>-<job number>",
     kPath},
    {"launcher", SettingType::text, "auto",
     "what starts the ranks; auto: srun where it knows PMIx, else mpirun", "auto|srun|mpirun"},
    {"lead_s", SettingType::integer, "0",
     "seconds before the time limit at which the run is told to save and stop; 0: a minute and twice what "
     "saving took before, 120 when that is not known, at most a quarter of the time limit",
     "[0,65535]"},
    {"options", SettingType::texts, "[]", "further options for sbatch, such as \"--qos=high\""},
};

std::span<const Setting> run_settings() {
  static const std::vector<Setting> kAll = [] {
    std::vector<Setting> all(std::begin(kRun), std::end(kRun));
    all.push_back(sinks_setting());
    return all;
  }();
  return kAll;
}

/// The trainer's own keys of section "data" and the loader's.
std::span<const Setting> data_settings() {
  static const std::vector<Setting> kAll = [] {
    std::vector<Setting> all(std::begin(kData), std::end(kData));
    all.insert(all.end(), data::loader_settings().begin(), data::loader_settings().end());
    return all;
  }();
  return kAll;
}

KindSchema device_kind() {
  return {"device",
          "auto",
          {{"auto", "a GPU when this build and machine have one, else the CPU", kCpuSettings},
           {"cpu", "oneDNN on the CPU", kCpuSettings},
           {"cuda", "an NVIDIA GPU", kCudaSettings},
           {"reference", "plain loops on the CPU: slow, the judge of the others", kReferenceSettings}}};
}

KindSchema allreduce_kind() {
  KindSchema kind = comm::schedules().schema(kDefaultSchedule);
  kind.rows.insert(kind.rows.begin(),
                   {kDefaultSchedule,
                    "`library` on GPUs, `shared` where all ranks are CPUs of one node, else and with "
                    "train.reproducible `halving_doubling`",
                    {}});
  return kind;
}

}  // namespace

Schema config_schema() {
  Schema schema;
  schema.sections = {{"run", run_settings()},
                     {"batch", kBatch},
                     {"train", kTrain},
                     {"train.until", target_settings()},
                     {"model", kModel},
                     {"optimizer", kOptimizer},
                     {"data", data_settings()},
                     {"eval", kEval},
                     {"checkpoint", kCheckpoint},
                     {"init", kInit},
                     {"exchange", comm::exchange_settings()},
                     {"compress", comm::compress_settings()},
                     {"rate", rate_settings()},
                     {"slurm", kSlurm},
                     {"sync", kSync},
                     {"debug", kDebug}};
  schema.kinds = {models::models().schema(""),       models::losses().schema("softmax_cross_entropy"),
                  optimizers().schema("sgd"),        rate_shapes().schema("constant"),
                  metrics().schema("auto"),          allreduce_kind(),
                  comm::transports().schema("auto"), comm::compressors().schema("none"),
                  synchronisers().schema("bulk"),    device_kind()};
  schema.known_elsewhere = names_elsewhere();
  return schema;
}

}  // namespace lockstep::trainer
