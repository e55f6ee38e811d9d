#include "trainer/metric/evaluate.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstddef>
#include <cstdio>
#include <optional>
#include <utility>

#include "comm/collectives.h"
#include "core/system/log.h"
#include "trainer/metric/confusion.h"
#include "trainer/metric/head_evaluation.h"
#include "trainer/metric/test_time_augmentation.h"

namespace lockstep::trainer {

namespace {

/// Runs microbatches through the module and the metrics of all its heads.
class Evaluator {
 public:
  Evaluator(const Replica& replica, const data::SourceSpec& data, const EvaluationOptions& options)
      : module_(replica.module()),
        model_metrics_(options.model_metrics ? options.model_metrics() : nullptr),
        own_sums_(2 * replica.spec().metrics.size() + 1) {
    heads_.reserve(replica.spec().heads.size());
    for (std::size_t head = 0; head < replica.spec().heads.size(); ++head) {
      if (replica.spec().heads[head].auxiliary) continue;
      heads_.emplace_back(replica, head, data, options, primary_ == nullptr);
      if (primary_ == nullptr && heads_.back().has_metric()) primary_ = &heads_.back();
      if (options.views == 1) continue;
      if (!replica.spec().recomputes_losses || !heads_.back().has_metric())
        throw Error(Fault::config,
                    "module '" + replica.spec().name + "' does not support test-time augmentation",
                    "set eval.views to 1");
      views_.emplace(options.views, data.features.front(), heads_.back().target().shape, options.microbatch);
    }
  }

  [[nodiscard]] std::span<const HeadEvaluation> heads() const noexcept { return heads_; }
  [[nodiscard]] bool has_model_metrics() const noexcept { return model_metrics_ != nullptr; }
  /// The first head with a metric, or null.
  [[nodiscard]] const HeadEvaluation* primary() const noexcept { return primary_; }

  void add(const Microbatch& batch, const models::Pass& pass, Stream& compute) {
    views_ ? forward_views(batch, pass, compute) : forward(batch, pass, compute);
    for (HeadEvaluation& head : heads_) head.add(batch);
    std::ranges::transform(module_.metric_sums(), own_sums_, own_sums_.begin(), std::plus<>());
    own_sums_.back() += static_cast<double>(batch.rows);
    if (model_metrics_ && batch.rows > 0 && !module_.failure()) model_metrics_->add();
  }

  /// Collective, unless `control` is null: then the results are those of this rank.
  [[nodiscard]] Evaluation results(comm::Control* control) const {
    Evaluation all = head_results(control);
    const std::vector<std::string>& names = module_.spec().metrics;
    const bool only_loss = all.values.size() == 1;
    if (names.empty() && !only_loss && !model_metrics_) return all;
    const auto find = [&](const std::string& name) {
      return std::ranges::find(all.values, name, &NamedValues::value_type::first);
    };
    const auto put = [&](const std::string& name, double value) {
      (find(name) != all.values.end() ? *find(name) : all.values.emplace_back(name, 0)).second = value;
    };
    std::vector<double> sums = own_sums_;
    if (control != nullptr) control->sum(sums);
    for (std::size_t i = 0; i < names.size(); ++i) put(names[i], sums[2 * i] / sums[2 * i + 1]);
    std::pair<std::string, bool> first{only_loss ? "accuracy" : "", true};
    if (model_metrics_) {
      for (const auto& [name, value] : model_metrics_->results(control)) put(name, value);
      if (!model_metrics_->criterion().first.empty()) first = model_metrics_->criterion();
    }
    if (const auto found = find(first.first); found != all.values.end()) {
      std::rotate(all.values.begin(), found, found + 1);
      all.larger_is_better = first.second;
    }
    if (only_loss) put("samples", sums.back());
    return all;
  }

 private:
  [[nodiscard]] Evaluation head_results(comm::Control* control) const {
    if (heads_.size() == 1)
      return {heads_[0].results(control), heads_[0].larger_is_better(), 0, heads_[0].units()};
    Evaluation all{{{"loss", 0}}, false};
    for (const HeadEvaluation& each : heads_) {
      for (const auto& [name, value] : each.results(control)) {
        all.values.emplace_back(each.head().name + "/" + name, value);
        if (name == "loss" && each.head().weight != 0 && each.has_labels(control))
          all.values.front().second += static_cast<double>(each.head().weight) * value;
      }
    }
    return all;
  }

  void forward(const Microbatch& batch, const models::Pass& pass, Stream& compute) {
    module_.feed(batch, compute);
    module_.forward(pass, compute);
    for (HeadEvaluation& head : heads_) head.read(compute);
    compute.synchronize();
  }

  void forward_views(const Microbatch& batch, const models::Pass& pass, Stream& compute) {
    const BatchTensor& images = batch.tensors.front();
    Microbatch view = batch;
    for (std::int64_t i = 0; i < views_->count(); ++i) {
      view.tensors.front().data =
          images.images == nullptr
              ? static_cast<const void*>(views_->view(i, static_cast<const float*>(images.data)))
              : views_->stored_view(i, static_cast<const ImageView*>(images.data));
      forward(view, pass, compute);
      for (HeadEvaluation& head : heads_) head.add_view(views_->weight(i));
    }
  }

  models::Module& module_;
  std::unique_ptr<ModelMetrics> model_metrics_;
  std::vector<double> own_sums_;  ///< Module::metric_sums(), then the number of samples
  std::vector<HeadEvaluation> heads_;
  const HeadEvaluation* primary_ = nullptr;
  std::optional<TestTimeAugmentation> views_;
};

/// What a report shows of one head, in addition to its metric.
class Details {
 public:
  /// Logits with additional classes get no confusion matrix.
  Details(const HeadEvaluation& head, std::unique_ptr<ExampleObserver> examples)
      : target_(head.target()),
        confusion_(target_.classes > 0 && !target_.boxes && head.head().output[1] == target_.classes
                       ? judged_samples(target_)
                       : Judged{}),
        boxes_(static_cast<std::size_t>(target_.boxes ? target_.classes : 0)),
        examples_(std::move(examples)) {}

  void add(const Evaluated& evaluated, const Microbatch& batch) {
    confusion_.add(evaluated);
    for (std::int64_t row = 0; target_.boxes && row < evaluated.rows; ++row)
      for (const data::LabelledBox& box : evaluated.true_boxes(row))
        boxes_[static_cast<std::size_t>(box.label)] += 1;
    if (examples_) examples_->look(evaluated, batch);
  }
  /// Collective.
  void finish(const data::DataSource& source, comm::Control& control, Evaluation& evaluation) {
    std::vector<double>& counts = confusion_.counts();
    if (!counts.empty()) {
      control.sum(counts);
      evaluation.classes = source.class_names(target_);
      evaluation.confusion = std::move(counts);
    }
    if (!boxes_.empty()) {
      control.sum(boxes_);
      const std::vector<std::string> names = source.class_names(target_);
      for (std::size_t i = 0; i < boxes_.size(); ++i)
        evaluation.class_boxes.emplace_back(names.at(i), boxes_[i]);
    }
    try {
      if (examples_) evaluation.examples = examples_->examples();
    } catch (const std::exception& error) {  // the other ranks continue
      log::warn("the report will have no example predictions: {}", error.what());
    }
  }

 private:
  const data::Feature& target_;
  Confusion confusion_;
  std::vector<double> boxes_;  ///< per class
  std::unique_ptr<ExampleObserver> examples_;
};

}  // namespace

std::int64_t evaluated_samples(std::int64_t samples, const EvaluationOptions& options) {
  const std::int64_t each = options.counted > 0 ? options.counted : options.microbatch;
  const bool fewer = options.microbatches > 0 && options.microbatches <= samples / each;
  return fewer ? options.microbatches * each + (options.partial_tail ? samples % each : 0) : samples;
}

data::Shard evaluation_share(std::int64_t samples, std::int64_t microbatch, int rank, int ranks) {
  const std::int64_t microbatches = (samples + microbatch - 1) / microbatch;
  return data::shard_of(rank, ranks, std::max<std::int64_t>(microbatches, ranks));
}

EvaluationPlan plan_evaluation(const Replica& replica, const data::SourceSpec& data,
                               const EvaluationOptions& options) {
  const Evaluator evaluator(replica, data, options);
  const auto heads = evaluator.heads();
  std::string sum;
  for (const HeadEvaluation& each : heads)
    sum += fmt::format("{}{} x {}/loss", sum.empty() ? "" : " + ", each.head().weight, each.head().name);
  const Evaluation empty = evaluator.results(nullptr);
  std::string criterion = empty.values.front().first;
  if (heads.size() > 1 && criterion == "loss") criterion = sum;
  if (heads.size() == 1 && heads[0].has_metric() && criterion == heads[0].results(nullptr).front().first)
    criterion = heads[0].metric_name();
  return {empty.values, criterion, empty.larger_is_better, !evaluator.has_model_metrics()};
}

static Evaluation evaluate_set(Replica& replica, FlatSpan values, const data::DataSource& source,
                               const EvaluationOptions& options, comm::Control& control, Stream& compute) {
  const auto start = std::chrono::steady_clock::now();
  const std::int64_t samples = evaluated_samples(source.spec().samples, options);
  const std::int64_t most = source.spec().portion.most;
  // With data in shards, every rank runs as many microbatches as the busiest one.
  const double share = static_cast<double>(samples) / static_cast<double>(source.spec().samples);
  const auto own = static_cast<std::int64_t>(
      std::ceil(share * static_cast<double>(most) / static_cast<double>(options.microbatch)));
  const data::Shard shard =
      most > 0 ? data::shard_of(control.rank(), control.size(), own * control.size())
               : evaluation_share(samples, options.microbatch, control.rank(), control.size());
  const auto loader = source.make_loader(
      {.seed = options.seed,
       .microbatch = options.microbatch,
       .shard = shard,
       .train = false,
       .refuse_nan = options.refuse_nan,
       .allocate = [device = replica.device()](std::size_t bytes) { return allocate_staging(device, bytes); },
       .subset = samples < source.spec().samples ? samples : 0});
  Evaluator evaluator(replica, source.spec(), options);
  const HeadEvaluation* primary = evaluator.primary();
  std::optional<Details> details;
  if (primary != nullptr)
    details.emplace(*primary,
                    control.rank() == 0 && options.examples ? options.examples(shard.count) : nullptr);

  replica.refresh_working(values, compute);
  models::Pass pass = replica.pass(models::Mode::evaluate, values);
  if (options.state.count > 0) pass.state = options.state;
  std::int64_t done = 0;
  for (; done < shard.count && !(options.give_up && options.give_up()); ++done) {
    Microbatch batch = loader->next();
    if (most == 0)
      batch.rows =
          std::clamp<std::int64_t>(samples - (shard.first + done) * options.microbatch, 0, batch.rows);
    pass.rows = batch.rows;
    try {
      evaluator.add(batch, pass, compute);
    } catch (...) {
      compute.record().wait();  // enqueued work still refers to the batch and the evaluator
      throw;
    }
    if (details) details->add(primary->last(), batch);
    if (details && options.show) options.show(primary->last());
    if (!options.show && replica.module().failure()) break;  // show() may be collective
  }
  if (replica.spec().defers_failures)
    if (const auto error = control.first_error(replica.module().failure())) throw comm::SharedError(*error);
  if (control.maximum(done < shard.count ? 1 : 0) > 0) return {};

  Evaluation evaluation = evaluator.results(&control);
  if (details) details->finish(source, control, evaluation);
  evaluation.seconds = std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  return evaluation;
}

Evaluation evaluate(Replica& replica, FlatSpan values, const data::DataSource& source,
                    const EvaluationOptions& options, comm::Control& control, Stream& compute) {
  const std::unique_ptr<ModelMetrics> metrics = options.model_metrics ? options.model_metrics() : nullptr;
  const std::vector<EvaluationSet> sets = metrics ? metrics->sets() : std::vector<EvaluationSet>{};
  if (sets.empty()) return evaluate_set(replica, values, source, options, control, compute);
  Evaluation all;
  for (std::size_t i = 0; i < sets.size() && (i == 0 || !all.values.empty()); ++i) {
    control.run_on_all([&] { metrics->select(i); });
    EvaluationOptions own = options;
    if (sets[i].microbatch > 0) own.microbatch = sets[i].microbatch;
    const Evaluation one = evaluate_set(replica, values, source, own, control, compute);
    if (i == 0 || one.values.empty())
      all = one;
    else
      all.seconds += one.seconds;
    for (const auto& [name, value] : one.values) {
      const bool named =
          sets[i].name.empty() || (sets[i].names_metrics && name != "loss" && name != "samples");
      const std::string key = named ? name : sets[i].name + "/" + name;
      if (std::ranges::count(all.values, key, &NamedValues::value_type::first) == 0)
        all.values.emplace_back(key, value);
    }
  }
  metrics->select(0);
  return all;
}

std::string text(const Evaluation& evaluation) {
  std::string line;
  for (const auto& [name, value] : evaluation.values) {
    if (is_class_result(name)) continue;
    char number[64];
    const std::string_view kind = result_kind(name);
    const bool share = kind == "accuracy" || kind == "top5" || kind == "pixel_accuracy" || kind == "iou" ||
                       kind == "label_accuracy";
    const bool whole = kind == "correct" || kind == "samples" || kind == "tokens" || kind == "elements";
    std::snprintf(number, sizeof number,
                  share                                  ? "%.2f %%"
                  : whole                                ? "%.0f"
                  : value != 0 && std::abs(value) < 5e-5 ? "%.2e"
                                                         : "%.4f",
                  share ? 100 * value : value);
    const bool is_trivial = kind == "top5" && !evaluation.classes.empty() && evaluation.classes.size() <= 5;
    line += (line.empty() ? "" : ", ") + name + " " + (is_trivial ? "n/a" : number);
    if ((name == "rmse" || name == "mae") && !evaluation.units.empty()) line += " " + evaluation.units;
  }
  return line;
}

}  // namespace lockstep::trainer
