#include "trainer/setup/schema.h"

#include <iterator>
#include <utility>
#include <vector>

#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/device_transport.h"
#include "comm/exchange_settings.h"
#include "core/system/path_text.h"
#include "job/settings/network.h"
#include "job/settings/sections.h"
#include "trainer/metric/metric.h"
#include "trainer/optim/optimizer.h"
#include "trainer/optim/rate_schedule.h"
#include "trainer/report/sinks.h"
#include "trainer/setup/foreign_settings.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer {

namespace {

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
std::span<const Setting> run_settings() {
  static const std::vector<Setting> kAll = [] {
    std::vector<Setting> all(std::begin(kRunSection), std::end(kRunSection));
    all.push_back(sinks_setting());
    return all;
  }();
  return kAll;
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
                     {"slurm", kSlurmSection},
                     {"sync", kSyncSection},
                     {"debug", kDebugSection}};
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
