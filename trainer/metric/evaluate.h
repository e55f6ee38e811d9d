// Evaluation sharded over ranks and exact for any number of samples: each rank evaluates its share of the
// microbatches, sums are added over ranks, and the padded rows of the last microbatch count nowhere.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "comm/collectives.h"
#include "core/device/stream.h"
#include "data/loader/loader.h"
#include "trainer/builtin/examples.h"
#include "trainer/metric/metric.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

struct Evaluation {
  std::vector<std::pair<std::string, double>> values;  ///< the first decides what "best" is; none: given up
  bool larger_is_better = true;
  double seconds = 0;
  std::string units = {};                 ///< of the error of fields, "K"; empty when the data does not say
  std::vector<std::string> notes = {};    ///< on the weight file that was evaluated
  std::vector<std::string> classes = {};  ///< names, where a confusion matrix was counted
  std::vector<double> confusion = {};     ///< how often [label] was taken for [class]
  std::vector<Example> examples = {};     ///< on rank 0, of its own samples
};

struct EvaluationOptions {
  std::string metric = "auto";
  Options metric_settings;
  std::uint64_t seed = 0;
  std::int64_t microbatch = 1;
  std::int64_t microbatches = 0;  ///< how many at most; 0: the whole split
  std::int64_t counted = 0;       ///< samples of each of those; 0: `microbatch`
  std::int64_t ignore_index = -100;
  std::int64_t views = 1;  ///< of each image (trainer/metric/test_time_augmentation.h)
  std::shared_ptr<const StoredImages> images = {};  ///< as LoaderOptions::images
  bool refuse_nan = false;                          ///< likewise
  /// Shown every microbatch of this rank beside the metric; empty: nobody looks.
  std::function<void(const Evaluated&)> show = {};
  /// Asked before every microbatch; true gives the evaluation up, on all ranks.
  std::function<bool()> give_up = {};
  FlatSpan state = {};  ///< running statistics to use; empty: the replica's
};

/// What a metric must know of the samples.
[[nodiscard]] Judged judged_samples(const data::LoaderSpec& spec);
/// How many of the split's samples `options` evaluate.
[[nodiscard]] std::int64_t evaluated_samples(std::int64_t samples, const EvaluationOptions& options);
/// The microbatches of them that a rank takes; one that finds none left takes an empty one.
[[nodiscard]] data::Shard evaluation_share(std::int64_t samples, std::int64_t microbatch, int rank,
                                           int ranks);

/// Collective. Evaluates `values` (master values laid out as the replica's) with the replica's executor; the
/// replica must be between steps.
[[nodiscard]] Evaluation evaluate(Replica& replica, FlatSpan values, const data::Dataset& dataset,
                                  const Options& data_settings, const EvaluationOptions& options,
                                  comm::Control& control, Stream& compute);

/// "accuracy 92.61 %, top5 99.8 %, loss 0.214".
[[nodiscard]] std::string text(const Evaluation& evaluation);

}  // namespace lockstep::trainer
