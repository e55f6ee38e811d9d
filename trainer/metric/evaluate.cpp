#include "trainer/metric/evaluate.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstddef>
#include <cstdio>
#include <limits>
#include <optional>
#include <utility>

#include "core/system/log.h"
#include "trainer/metric/confusion.h"
#include "trainer/metric/test_time_augmentation.h"
#include "trainer/step/feed.h"

namespace lockstep::trainer {

namespace {

/// The deviation by which all channels of the targets were divided; 0 when each has its own.
double target_unit(const data::LoaderSpec& spec) {
  const auto& scale = spec.target_scale;
  if (scale.empty()) return 1;
  return std::ranges::count(scale, scale[0]) == std::ssize(scale) ? scale[0] : 0;
}

/// Units of the error between fields that a metric reports.
std::string error_units(const data::LoaderSpec& spec, const EvaluationOptions& options) {
  const bool told = options.metric == "rmse" && options.metric_settings.real("unit") > 0;
  return !told && target_unit(spec) == 0 ? "deviations" : spec.target_units;
}

/// What a report shows besides the metric.
class Details {
 public:
  Details(const data::Dataset& samples, const data::LoaderSpec& spec)
      : samples_(samples), classes_(spec.classes), confusion_(judged_samples(spec)) {}
  void keep_examples(const data::LoaderSpec& spec, const Options& settings, std::int64_t microbatches) {
    examples_.emplace(samples_, spec, settings, microbatches);
  }
  void look(const Evaluated& batch, const data::Microbatch& fed) {
    confusion_.add(batch);
    if (examples_) examples_->look(batch, fed);
  }
  /// Collective.
  void finish(comm::Control& control, Evaluation& evaluation) {
    std::vector<double>& counts = confusion_.counts();
    if (!counts.empty()) {
      control.sum(counts);
      evaluation.classes = names_of_classes(samples_, classes_);
      evaluation.confusion = std::move(counts);
    }
    try {
      if (examples_) evaluation.examples = examples_->examples();
    } catch (const std::exception& error) {  // other ranks go on
      log::warn("cannot save example predictions for the report: {}", error.what());
    }
  }

 private:
  const data::Dataset& samples_;
  std::int64_t classes_;
  Confusion confusion_;
  std::optional<ExampleCollector> examples_;
};

/// Runs the microbatches of this rank's shard through the metric.
class Pass {
 public:
  Pass(Replica& replica, FlatSpan values, data::Loader& loader, Metric& metric, Details& details,
       const EvaluationOptions& options, Stream& compute)
      : replica_(replica),
        loader_(loader),
        metric_(metric),
        details_(details),
        show_(options.show),
        give_up_(options.give_up),
        compute_(compute),
        pass_(replica.pass(models::Mode::evaluate, values)),
        views_(options.views, loader.spec(), options.microbatch) {
    if (options.state.count > 0) pass_.state = options.state;
    const models::Graph& graph = replica_.graph();
    batch_.prediction_shape = graph.values()[static_cast<std::size_t>(graph.prediction())].shape;
    batch_.target_shape = graph.values()[static_cast<std::size_t>(graph.target())].shape;
    batch_.labels = loader_.spec().target_dtype == Dtype::i32;
    losses_.resize(
        static_cast<std::size_t>(graph.values()[static_cast<std::size_t>(graph.loss())].shape.count()));
    batch_.ignore_index = options.ignore_index;
    const double unit = target_unit(loader_.spec());
    batch_.unit = unit > 0 ? unit : 1;
    if (views_.count() > 1) loss_of_scores_.emplace(graph);
    if (metric_.wants_prediction() || show_ || loss_of_scores_)
      prediction_.resize(static_cast<std::size_t>(batch_.prediction_shape.count()));
  }

  /// Takes `samples` of the microbatches, or none where that is negative. False when it was given up.
  [[nodiscard]] bool run(std::int64_t microbatches, std::int64_t samples) {
    for (std::int64_t j = 0; j < microbatches; ++j) {
      if (give_up_ && give_up_()) return false;
      data::Microbatch fed = loader_.next();
      fed.rows = std::clamp<std::int64_t>(samples, 0, fed.rows);
      samples -= fed.rows;
      pass_.rows = fed.rows;
      loss_of_scores_ ? look_at_views(fed) : look_at(fed);
      batch_.losses = losses_;
      batch_.prediction = prediction_;
      batch_.target = fed.target;
      batch_.rows = fed.rows;
      metric_.add(batch_);
      details_.look(batch_, fed);
      if (show_) show_(batch_);
    }
    return true;
  }

 private:
  /// Fills in what the model says of a microbatch.
  void look_at(const data::Microbatch& fed) {
    models::Executor& executor = replica_.executor();
    feed(executor, fed, compute_);
    executor.forward(pass_, compute_);
    executor.read_losses(losses_.data(), compute_);
    if (!prediction_.empty()) executor.read_prediction(prediction_.data(), compute_);
    compute_.synchronize();
  }
  /// The same of several views: the mean of the scores, and its loss.
  void look_at_views(const data::Microbatch& fed) {
    std::vector<float> mean(prediction_.size());
    data::Microbatch seen = fed;
    for (std::int64_t i = 0; i < views_.count(); ++i) {
      seen.input = fed.images == nullptr
                       ? static_cast<const void*>(views_.view(i, static_cast<const float*>(fed.input)))
                       : views_.stored_view(i, static_cast<const ImageView*>(fed.input));
      look_at(seen);
      for (std::size_t k = 0; k < mean.size(); ++k) mean[k] += views_.weight(i) * prediction_[k];
    }
    prediction_ = mean;
    loss_of_scores_->losses(mean.data(), fed.target, fed.rows, losses_.data());
  }

  Replica& replica_;
  data::Loader& loader_;
  Metric& metric_;
  Details& details_;
  const std::function<void(const Evaluated&)>& show_;
  const std::function<bool()>& give_up_;
  Stream& compute_;
  models::Pass pass_;
  TestTimeAugmentation views_;
  std::optional<LossFromLogits> loss_of_scores_;  ///< for several views
  Evaluated batch_;
  std::vector<float> losses_, prediction_;
};

/// A fixed order, one pass; arrays where `device` copies them from best.
std::unique_ptr<data::Loader> open_loader(const data::Dataset& dataset, const Options& settings,
                                          const EvaluationOptions& options, const data::Shard& shard,
                                          Device device) {
  return data::make_loader(
      dataset, settings,
      {.seed = options.seed,
       .microbatch = options.microbatch,
       .shard = shard,
       .train = false,
       .refuse_nan = options.refuse_nan,
       .images = options.images,
       .allocate = [device](std::size_t bytes) { return allocate_staging(device, bytes); }});
}

}  // namespace

Judged judged_samples(const data::LoaderSpec& spec) {
  return {spec.classes, spec.target, spec.input_dtype == Dtype::i32, spec.target_grid};
}

std::int64_t evaluated_samples(std::int64_t samples, const EvaluationOptions& options) {
  const std::int64_t each = options.counted > 0 ? options.counted : options.microbatch;
  const bool fewer = options.microbatches > 0 && options.microbatches <= samples / each;
  return fewer ? options.microbatches * each : samples;
}

data::Shard evaluation_share(std::int64_t samples, std::int64_t microbatch, int rank, int ranks) {
  const std::int64_t microbatches = (samples + microbatch - 1) / microbatch;
  return data::shard_of(rank, ranks, std::max<std::int64_t>(microbatches, ranks));
}

Evaluation evaluate(Replica& replica, FlatSpan values, const data::Dataset& dataset,
                    const Options& data_settings, const EvaluationOptions& options, comm::Control& control,
                    Stream& compute) {
  const auto start = std::chrono::steady_clock::now();
  const std::int64_t samples =
      evaluated_samples(data::describe_samples(dataset, data_settings, false).samples, options);
  const data::Shard shard = evaluation_share(samples, options.microbatch, control.rank(), control.size());
  const auto loader = open_loader(dataset, data_settings, options, shard, replica.device());
  const data::LoaderSpec& spec = loader->spec();
  const std::unique_ptr<Metric> metric =
      make_metric(options.metric, options.metric_settings, judged_samples(spec));
  replica.refresh_working(values, compute);
  Details details(dataset, spec);
  if (control.rank() == 0) details.keep_examples(spec, data_settings, shard.count);
  const bool whole = Pass(replica, values, *loader, *metric, details, options, compute)
                         .run(shard.count, samples - shard.first * options.microbatch);
  std::vector<double> sums = metric->sums();
  // A rank without a microbatch may not know how many sums there are (a class it never saw).
  const double most =
      control.maximum(whole ? static_cast<double>(sums.size()) : std::numeric_limits<double>::infinity());
  if (std::isinf(most)) return {{}, metric->larger_is_better(), 0};
  sums.resize(static_cast<std::size_t>(most));
  control.sum(sums);
  Evaluation evaluation{metric->finish(sums), metric->larger_is_better(), 0, error_units(spec, options)};
  details.finish(control, evaluation);
  evaluation.seconds = std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  return evaluation;
}

std::string text(const Evaluation& evaluation) {
  std::string line;
  for (const auto& [name, value] : evaluation.values) {
    char number[64];
    const bool share = name == "accuracy" || name == "top5" || name == "pixel_accuracy" || name == "iou";
    const bool whole = name == "correct" || name == "samples" || name == "tokens" || name == "elements";
    std::snprintf(number, sizeof number,
                  share   ? "%.2f %%"
                  : whole ? "%.0f"
                          : "%.4f",
                  share ? 100 * value : value);
    line += (line.empty() ? "" : ", ") + name + " " + number;
    if (name == "rmse" && !evaluation.units.empty()) line += " " + evaluation.units;
  }
  return line;
}

}  // namespace lockstep::trainer
