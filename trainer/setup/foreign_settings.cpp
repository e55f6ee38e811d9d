#include "trainer/setup/foreign_settings.h"

#include <iterator>

namespace lockstep::trainer {

/// What PyTorch, its DDP and DeepSpeed, Horovod and Hugging Face call these.
std::vector<std::pair<std::string_view, std::string_view>> foreign_settings() {
  return {
      {"lr", "rate.peak"},
      {"learning_rate", "rate.peak"},
      {"lr_scheduler", "rate_shape.name"},
      {"scheduler", "rate_shape.name"},
      {"warmup", "rate.warmup_steps"},
      {"batch_size", "batch.global"},
      {"train_batch_size", "batch.global"},
      {"micro_batch_size", "batch.microbatch"},
      {"accumulation_steps", "batch.microbatch"},
      {"gradient_accumulation_steps", "batch.microbatch"},
      {"num_epochs", "train.epochs"},
      {"num_steps", "train.steps"},
      {"max_steps", "train.steps"},
      {"max_grad_norm", "train.clip_norm"},
      {"gradient_clipping", "train.clip_norm"},
      {"amp", "train.precision"},
      {"dtype", "train.precision"},
      {"deterministic", "train.reproducible"},
      {"activation_checkpointing", "model.recompute"},
      {"gradient_checkpointing", "model.recompute"},
      {"zero_stage", "optimizer.shard"},
      {"param_groups", "optimizer.rates"},
      {"freeze", "optimizer.rates"},
      {"pretrained", "init.weights"},
      {"num_workers", "data.threads"},
      {"dataset", "data.files"},
      {"save_steps", "checkpoint.every_steps"},
      {"monitor", "eval.best"},
      {"metric_for_best_model", "eval.best"},
      {"check_val_every_n_epoch", "eval.every_epochs"},
      {"async_save", "checkpoint.background"},
      {"bucket_cap_mb", "exchange.bucket_mib"},
      {"compression", "compress.name"},
      {"backend", "transport.name"},
      {"timeout", "run.deadline_s"},
      {"max_time", "run.time_limit"},
      {"walltime", "run.time_limit"},
      {"sync_every", "sync.period"},
      {"sync_steps", "sync.period"},
      {"diloco_sync_period", "sync.period"},
  };
}

}  // namespace lockstep::trainer
