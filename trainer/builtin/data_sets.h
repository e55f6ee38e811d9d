// Opens the datasets that the sections "data" and "eval" of a config name.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "data/loader/dataset_source.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer {

/// The settings of the loss, with data.ignore_label applied.
[[nodiscard]] Options loss_settings(const Config& config);
/// The class label that the loss ignores.
[[nodiscard]] std::int64_t ignore_index(const Config& config);
/// False if every target of the training set is known to count equally in the loss.
[[nodiscard]] bool may_mask(const Config& config, const data::Dataset& dataset);

/// The training split. With `hosts`, it is this host's shard, and the call is collective.
[[nodiscard]] std::unique_ptr<data::Dataset> open_dataset(const Config& config,
                                                          const data::Hosts* hosts = nullptr);
/// Collective. The evaluation split of this host, or null if only others have one. `config` lists only this
/// host's files, so `own_files` says whether the run sets eval.files; otherwise the split is in data.files.
[[nodiscard]] std::unique_ptr<data::Dataset> open_evaluation_shard(const Config& config,
                                                                   const data::Dataset& trained,
                                                                   const data::Hosts& hosts, bool own_files);
/// The evaluation split.
[[nodiscard]] std::unique_ptr<data::Dataset> open_evaluation_set(const Config& config);
/// Likewise, but throws Fault::data unless its samples fit a model that trains on `trained`.
[[nodiscard]] std::unique_ptr<data::Dataset> open_evaluation_set(const Config& config,
                                                                 const data::Dataset& trained);
/// The evaluation split with the classes and the normalisation of `known`.
[[nodiscard]] std::unique_ptr<data::Dataset> open_judged_set(const Config& config,
                                                             const data::Dataset& known);
/// The same for the training split.
[[nodiscard]] std::unique_ptr<data::Dataset> open_training_split(const Config& config,
                                                                 const data::Dataset& known);
/// The log messages of both splits, without duplicates.
[[nodiscard]] std::vector<std::string> data_notes(const data::Dataset& trained,
                                                  const data::Dataset& evaluated);

/// `dataset` must outlive the source and its loaders.
[[nodiscard]] data::DatasetSource training_source(const Config& config, const data::Dataset& dataset);
/// The batch plan of a new run.
[[nodiscard]] BatchPlan plan_of(const Config& config, const data::Dataset& dataset, int rank, int ranks);

}  // namespace lockstep::trainer
