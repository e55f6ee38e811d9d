// The parts of a run, made from the config in the order in which they depend on each other. Shared by
// training, evaluation and the plan that --dry-run prints.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "comm/transport.h"
#include "core/config/options.h"
#include "data/loader/loader.h"
#include "trainer/metric/evaluate.h"
#include "trainer/setup/batch_plan.h"
#include "trainer/step/options.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

/// Settings of the loss. A label that section "data" says does not count does not count there either.
[[nodiscard]] Options loss_settings(const Config& config);

/// The split to train on, as section "data" names it, read as data/loader/loader.h says at open_samples().
[[nodiscard]] std::unique_ptr<data::Dataset> open_dataset(const Config& config);
/// The split of the same files that section "eval" names.
[[nodiscard]] std::unique_ptr<data::Dataset> open_evaluation_set(const Config& config);
/// The same, refused (Fault::data) unless its samples fit a model that trains on `trained`.
[[nodiscard]] std::unique_ptr<data::Dataset> open_evaluation_set(const Config& config,
                                                                 const data::Dataset& trained);
/// The same without a training: classes and normalisation are those of `known`.
[[nodiscard]] std::unique_ptr<data::Dataset> open_judged_set(const Config& config,
                                                             const data::Dataset& known);
/// What the log tells of how both were read and dealt, each sentence once.
[[nodiscard]] std::vector<std::string> data_notes(const data::Dataset& trained,
                                                  const data::Dataset& evaluated,
                                                  const data::LoaderSpec& dealt);

/// The training loader of a shard, with its arrays where `device` copies them from best. Puts the images of a
/// small set into the memory of a GPU, for which it reads them all (data/loader/store_images.h).
/// `lookahead`: how many microbatches Loader::peek() must reach.
[[nodiscard]] std::unique_ptr<data::Loader> open_training_loader(const Config& config,
                                                                 const data::Dataset& dataset,
                                                                 const BatchPlan& plan, Device device,
                                                                 std::int64_t lookahead = 0);

[[nodiscard]] BatchPlan plan_of(const Config& config, const data::Dataset& dataset, int rank, int ranks);
/// The same for a batch size that is already resolved.
[[nodiscard]] BatchPlan plan_of(const Config& config, const data::Dataset& dataset, int rank, int ranks,
                                const BatchSize& size);

/// The class label that the loss ignores.
[[nodiscard]] std::int64_t ignore_index(const Config& config);
/// False if every target of the training set is known to count in the loss.
[[nodiscard]] bool may_mask(const Config& config, const data::Dataset& dataset);

/// Whether batch norms of the model sum over ranks.
[[nodiscard]] bool synchronises_norms(const Config& config);

[[nodiscard]] ReplicaOptions replica_options(const Config& config, Device device, std::int64_t microbatch,
                                             bool training);
/// The model planned without memory on the reference backend, which every machine has.
[[nodiscard]] Replica plan_model(const Config& config, const data::LoaderSpec& samples,
                                 std::int64_t microbatch, int ranks = 1);

[[nodiscard]] StepOptions step_options(const Config& config, const BatchPlan& plan, Device device,
                                       bool resumed = false);

[[nodiscard]] EvaluationOptions evaluation_options(const Config& config, std::int64_t microbatch);

/// The schedule that the config names; for `by_place` the one that suits the device, the mode, and whether
/// all ranks are on one node.
[[nodiscard]] std::string schedule_name(const Config& config, Device device, bool one_node);
[[nodiscard]] std::unique_ptr<comm::Schedule> make_schedule(const Config& config, Device device,
                                                            bool one_node);
/// The same on every rank.
[[nodiscard]] bool on_one_node(const comm::World& world);

/// The compute stream of a replica.
[[nodiscard]] std::unique_ptr<Stream> compute_stream(const Config& config, Device device);

/// Collective. Sums of buffers on `device` by `schedule`, over the transport that the config names.
[[nodiscard]] std::unique_ptr<comm::Collectives> connect(const Config& config, comm::World& world,
                                                         Device device,
                                                         std::shared_ptr<const comm::Schedule> schedule);

/// Collective. Sums and messages of host memory, for control.
[[nodiscard]] std::unique_ptr<comm::Collectives> host_collectives(const Config& config, comm::World& world);

}  // namespace lockstep::trainer
