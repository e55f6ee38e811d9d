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
#include "data/source.h"
#include "trainer/metric/example.h"
#include "trainer/metric/metric.h"
#include "trainer/metric/model_metrics.h"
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
  std::vector<std::pair<std::string, double>> class_boxes =
      {};  ///< with boxes: each class and its number of them
};

struct EvaluationOptions {
  std::string metric = "auto";
  Options metric_settings;
  std::uint64_t seed = 0;
  std::int64_t microbatch = 1;
  std::int64_t microbatches = 0;  ///< so many at most, from all over the split; 0: the whole split
  std::int64_t counted = 0;       ///< samples of each of those; 0: `microbatch`
  std::int64_t views = 1;         ///< of each image (trainer/metric/test_time_augmentation.h)
  bool refuse_nan = false;        ///< as in LoaderOptions
  /// Called on rank 0 with its number of microbatches. May be empty or return null.
  std::function<std::unique_ptr<ExampleObserver>(std::int64_t)> examples = {};
  /// Called once per evaluation. May be empty or return null.
  std::function<std::unique_ptr<ModelMetrics>()> model_metrics = {};
  /// Shown every microbatch of this rank beside the metric; empty: nobody looks.
  std::function<void(const Evaluated&)> show = {};
  /// Asked before every microbatch; true gives the evaluation up, on all ranks.
  std::function<bool()> give_up = {};
  FlatSpan state = {};  ///< running statistics to use; empty: the replica's
  /// Adds to `microbatches` a partial one, of the size that the whole split would end with.
  bool partial_tail = false;
};

/// How many of the split's samples `options` evaluate.
[[nodiscard]] std::int64_t evaluated_samples(std::int64_t samples, const EvaluationOptions& options);
/// The microbatches of them that a rank takes; one that finds none left takes an empty one.
[[nodiscard]] data::Shard evaluation_share(std::int64_t samples, std::int64_t microbatch, int rank,
                                           int ranks);

/// Collective, between steps. Evaluates the replica's module with the master weights `values`.
///
/// With one head the results are those of its metric. With several, the weighted sum "loss" comes first,
/// followed by "HEAD/loss", "HEAD/accuracy" and so on. The confusion matrix and the examples are those of the
/// first head with a metric. ModuleSpec::metrics come last; if the only head has no metric, one named
/// "accuracy" comes first. With several ModelMetrics::sets(), the results of the first are followed by
/// "SET/loss" and so on for each.
[[nodiscard]] Evaluation evaluate(Replica& replica, FlatSpan values, const data::DataSource& source,
                                  const EvaluationOptions& options, comm::Control& control, Stream& compute);

struct EvaluationPlan {
  std::vector<std::pair<std::string, double>> results;  ///< their names; the values have no meaning
  std::string criterion;                                ///< identifies the first of them in checkpoints
  bool larger_is_better = true;
  bool complete = true;  ///< false: an evaluation may have more results
};
/// Throws Fault::config if evaluate() could not run these heads on such data.
[[nodiscard]] EvaluationPlan plan_evaluation(const Replica& replica, const data::SourceSpec& data,
                                             const EvaluationOptions& options);

/// "accuracy 92.61 %, top5 99.8 %, loss 0.214".
[[nodiscard]] std::string text(const Evaluation& evaluation);

}  // namespace lockstep::trainer
