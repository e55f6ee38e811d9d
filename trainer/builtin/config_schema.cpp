#include "trainer/builtin/config_schema.h"

#include <algorithm>
#include <vector>

#include "core/system/path_text.h"
#include "data/loader/loader.h"
#include "models/zoo/model.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kTorchSettings[] = {
    {"file", SettingType::text, "net.py",
     "Python file that defines model(task), and optionally dataset, collate, loss and metrics", kPath},
    {"args",
     SettingType::texts,
     "[]",
     "arguments that the file receives as task.args: a mapping such as {width: 64}; override one with --set "
     "model.torch.args.width=128",
     {},
     true},
    {"python", SettingType::text, "python3",
     "Python interpreter that has PyTorch: a path, or a name on PATH"},
    {"workers", SettingType::integer, "0",
     "data loading processes per rank for dataset(), like num_workers of DataLoader; 0: load in the training "
     "process",
     "[0,256]"},
    {"compile", SettingType::boolean, "false",
     "apply torch.compile to the model and the loss; block by block if communication overlaps backward"},
    {"buffers", SettingType::texts, "[]",
     "how buffers that change in training are synchronised, as \"pattern=mean\" (average over the step's "
     "microbatches) or \"pattern=first\" (take rank 0's first); by default this is detected"},
    {"check", SettingType::boolean, "true",
     "before step 1, compare the gradient of a batch with that of its parts, and correct the weighting of "
     "the loss if they differ; also compare the samples of dataset() between hosts"},
    {"synchronised_norm", SettingType::boolean, "false",
     "turn the model's batch norm layers into SyncBatchNorm; if it is not set: where the hosts' shards "
     "differ in kind"},
};

constexpr Setting kModel[] = {
    {"recompute", SettingType::text, "none",
     "activation checkpointing (gradient checkpointing); blocks: keep only the activations between blocks of "
     "layers, chosen to minimise memory, and recompute the rest in the backward pass; bitwise identical "
     "results for up to a third more compute",
     "none|blocks"},
};

constexpr Setting kData[] = {
    {"files", SettingType::texts, "[]", "HDF5 files or glob patterns of the dataset", kPath},
    {"generate", SettingType::text, "none",
     "synthetic dataset to generate (as by `lockstep data generate`) if data.files does not exist",
     "none|weather|noise_images|noise_tokens"},
    {"generate_with", SettingType::texts, "[]",
     "options of `lockstep data generate` for data.generate, such as {task: boxes, height: 128}", "", true},
    {"split", SettingType::text, "train", "dataset split to train on"},
    {"stage_in", SettingType::text, "",
     "node-local scratch directory, such as $TMPDIR, to which data.files is copied before training; the "
     "source is read once for all nodes; empty: read the files in place",
     kPath},
    {"scatter", SettingType::boolean, "false",
     "with data.stage_in: store only a random part of the samples on each node, uncompressed; every rank "
     "then "
     "trains on its own part"},
};

constexpr Setting kEvalData[] = {
    {"files", SettingType::texts, "[]",
     "HDF5 files or glob patterns of the evaluation dataset; empty: data.files", kPath},
    {"split", SettingType::text, "test",
     "dataset split to evaluate on; if this is not set and there is no test split: validation, or the only "
     "other split; none: no evaluation"},
};

constexpr Setting kInitData[] = {
    {"normalisation", SettingType::text, "auto",
     "source of the input mean and standard deviation if neither data.mean nor data.deviation is set: the "
     "pretrained weights or the dataset; auto: the weights, if inputs are 8-bit images and the weights come "
     "from timm or transformers or were fine-tuned from those",
     "auto|weights|data"},
};

std::vector<Setting> inserted(std::span<const Setting> base, std::ptrdiff_t position,
                              std::span<const Setting> more) {
  std::vector<Setting> all(base.begin(), base.end());
  all.insert(all.begin() + position, more.begin(), more.end());
  return all;
}

}  // namespace

Schema config_schema() {
  Schema schema = trainer_schema();
  const auto section = [&](const char* path) {
    return std::ranges::find(schema.sections, path, &SectionSchema::path);
  };
  static const std::vector<Setting> kAllData = inserted(data::loader_settings(), 0, kData);
  static const std::vector<Setting> kAllEval = inserted(section("eval")->settings, 2, kEvalData);
  static const std::vector<Setting> kAllInit = inserted(kInitData, 0, section("init")->settings);
  section("eval")->settings = kAllEval;
  section("init")->settings = kAllInit;
  schema.sections.insert(section("optimizer"), {"model", kModel});
  schema.sections.insert(section("eval"), {"data", kAllData});
  schema.kinds.insert(schema.kinds.begin(),
                      {models::models().schema(""), models::losses().schema("softmax_cross_entropy")});
  schema.kinds.front().rows.push_back(
      {"torch", "any PyTorch module, defined in a Python file", kTorchSettings});
  schema.kinds.front().rows.push_back(
      {"external", "a model that a C or C++ program passes to liblockstep", {}});
  return schema;
}

}  // namespace lockstep::trainer
