#include "trainer/setup/resume_policy.h"

#include <sstream>
#include <string>

#include "comm/compress/rules.h"
#include "core/error.h"

namespace lockstep::trainer {
namespace {

constexpr ResumePolicy kResumePolicies[] = {
    {"ignored", "has no effect once the checkpoint holds a value",
     "init.weights init.mismatch init.prefix train.loss_scale"},
    {"reloads",
     "the Python file is imported anew, and must build the saved parameters and the same frozen ones",
     "model.torch.*"},
    {"must fit", "rejected unless the saved parameters, classes and optimizer state are still compatible",
     "optimizer.name model.name model.*.* data.input data.target data.classes data.first_label data.layout "
     "data.shape data.boxes data.input_transform "
     "data.spatial_axes data.size data.crop_size data.downsample data.upsample"},
    {"reorders data", "the step count is kept, so the current epoch may repeat or skip samples",
     "run.seed batch.global batch.per_rank data.files data.split data.shuffle data.tail data.sharding "
     "data.scatter "
     "data.sample_axes data.lead data.series data.context data.windows "
     "data.labelled_flag data.labelled_fraction data.labelled_count data.unlabelled"},
    {"reschedules", "the learning rate follows the new schedule from the current step",
     "train.steps train.epochs rate.* rate_shape.*"},
    {"resets optimizer", "optimizer state of another kind, or of parameters that were frozen, starts at zero",
     "optimizer.rates optimizer.muon.others"},
    {"resets replicas", "the state of the synchronisation rule restarts from the saved model",
     "preset.name sync.name sync.hybrid.groups sync.hybrid.asynchronous sync.hybrid.sizes "
     "sync.hybrid.servers"},
    {"averages residuals",
     "compression residuals are averaged over ranks, or start at zero if their units differ",
     "compress.name compress.rules compress.min_elements exchange.bucket_mib exchange.first_bucket_mib"},
    {"resets best", "the next evaluation counts as the best so far",
     "metric.name eval.best eval.split eval.files"},
    {"applies", "takes effect from the next step",
     "init.normalisation run.* batch.microbatch batch.balance train.* model.recompute optimizer.* data.* "
     "eval.* "
     "checkpoint.* exchange.overlap "
     "compress.* slurm.* sync.* debug.* loss.* metric.* allreduce.* transport.* device.*"},
};

}  // namespace

std::span<const ResumePolicy> resume_policies() { return kResumePolicies; }

const ResumePolicy& resume_policy(std::string_view key) {
  for (const ResumePolicy& policy : kResumePolicies) {
    std::istringstream patterns{std::string(policy.keys)};
    for (std::string pattern; patterns >> pattern;)
      if (comm::matches(pattern, key)) return policy;
  }
  throw Error(Fault::internal, "no resume policy covers '" + std::string(key) + "'");
}

}  // namespace lockstep::trainer
