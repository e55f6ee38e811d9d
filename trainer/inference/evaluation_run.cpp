#include "trainer/inference/evaluation_run.h"

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <numeric>
#include <optional>
#include <utility>
#include <vector>

#include "comm/collectives.h"
#include "comm/patience.h"
#include "core/random.h"
#include "core/system/log.h"
#include "data/loader/read_summary.h"
#include "data/text/tokenizer.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/examples.h"
#include "trainer/builtin/host_files.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/external/torch_model.h"
#include "trainer/inference/next_token_model.h"
#include "trainer/inference/prediction_file.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/placement.h"

namespace lockstep::trainer {

namespace {

/// Draws one token: softmax of scores / temperature over the top_k likeliest.
std::int32_t draw_token(std::span<const float> scores, const GenerationOptions& options,
                        std::int64_t position) {
  std::vector<std::int32_t> order(scores.size());
  std::iota(order.begin(), order.end(), 0);
  const auto score = [&](std::int32_t token) {
    return static_cast<double>(scores[static_cast<std::size_t>(token)]);
  };
  std::ranges::stable_sort(order, [&](std::int32_t a, std::int32_t b) { return score(a) > score(b); });
  if (options.temperature <= 0) return order.front();
  if (options.top_k > 0) order.resize(std::min(order.size(), static_cast<std::size_t>(options.top_k)));
  std::vector<double> cumulative;
  double total = 0;
  for (std::int32_t token : order) {
    total += std::exp((score(token) - score(order.front())) / options.temperature);
    cumulative.push_back(total);
  }
  const RandomSource random(options.seed, "generate", static_cast<std::uint64_t>(position));
  const double at = static_cast<double>(random.uniform(0)) * total;
  const auto found = std::ranges::upper_bound(cumulative, at);
  return order[static_cast<std::size_t>(
      std::min<std::ptrdiff_t>(found - cumulative.begin(), static_cast<std::ptrdiff_t>(order.size()) - 1))];
}

/// Without a prompt: the end of a line, or the first token of a vocabulary that has none.
std::vector<std::int32_t> opening(const data::Tokenizer& tokenizer) {
  try {
    return tokenizer.encode("\n");
  } catch (const Error&) {
    return {0};
  }
}

Error no_predictions() {
  return {Fault::config, "--predictions needs HDF5 data and a built-in loss",
          "run `lockstep predict` with --output instead"};
}

/// A recipe may name data in which the numbers mean something else than to the run that its weights are of.
std::unique_ptr<data::Dataset> open_evaluated(const Config& config, const std::string& weights,
                                              const data::Dataset* known) {
  auto dataset = known != nullptr ? open_judged_set(config, *known) : open_evaluation_set(config);
  require_same_schema(weights, known != nullptr ? *known : *dataset, config.section("data"));
  return dataset;
}

/// What a rank evaluates of the HDF5 files.
struct EvaluatedData {
  std::unique_ptr<data::Dataset> trained;  ///< with shards, if it is needed
  std::unique_ptr<data::Dataset> samples;  ///< null if only other hosts have some
  std::optional<data::DatasetSource> source;

  /// Collective. `own_files` says whether the config has eval.files.
  void open(const HostFiles& files, bool own_files, const std::string& weights, const data::Dataset* known) {
    const Config& config = files.config();
    const data::Hosts* const hosts = files.shards(own_files ? "eval" : "data");
    if (known == nullptr && (hosts != nullptr || files.shards("data") != nullptr)) {
      trained = open_dataset(config, files.shards("data"));
      known = trained.get();
    }
    if (hosts != nullptr) require_same_schema(weights, *known, config.section("data"));
    samples = hosts != nullptr ? open_evaluation_shard(config, *known, *hosts, own_files)
                               : open_evaluated(config, weights, known);
    // A host without samples runs empty microbatches, which are padded with training samples.
    if (!samples && !trained) trained = open_training_split(config, *known);
    source.emplace(samples ? *samples : *trained, config.section("data"), data::DatasetSource::Use{});
    if (hosts != nullptr) source->join_hosts(*hosts, samples != nullptr);
  }
};

/// Collective. Hosts with shards have their own copies of the weights.
void require_same_weights(const Replica& replica, const std::string& file, comm::Control& control) {
  const std::string hash = std::to_string(replica.store().parameter_hash());
  if (control.any(control.broadcast(hash) != hash))
    throw comm::SharedError(Error(Fault::checkpoint, "the weights in '" + file + "' differ between the hosts",
                                  "copy them from the first host to the others"));
}

/// Adds the checks of HDF5 samples and their examples to an evaluation.
void inspect_evaluated(const EvaluatedData& data, const Config& config, const std::string& weights, int rank,
                       EvaluationOptions& options, std::vector<std::string>& notes) {
  const Options settings = config.section("data");
  options.refuse_nan = true;
  if (!data.samples) return;
  if (std::string other = normalisation_mismatch(weights, *data.samples, settings); !other.empty())
    notes.push_back(std::move(other));
  if (rank != 0) return;
  for (const std::string& note : data.samples->notes()) log::warn("{}", note);
  std::ranges::move(data::summarise_reading(*data.samples, settings).warnings, std::back_inserter(notes));
  options.examples = [&data, settings](std::int64_t microbatches) {
    return std::make_unique<ExampleCollector>(*data.samples, data.source->samples(), settings, microbatches);
  };
}

}  // namespace

Evaluation evaluate_file(const Config& config, const std::string& file, comm::World& world,
                         const std::string& predictions, const data::Dataset* known) {
  require_evaluation_split(config);
  comm::Control control(host_collectives(config, world));
  const auto workload = workload_of(config);
  std::unique_ptr<data::DataSource> own;
  workload->open_own_data(world, control);
  control.run_on_all([&] { own = workload->own_source(false); });
  if (own && !predictions.empty()) throw no_predictions();
  const bool own_files = !config.section("eval").texts("files").empty();
  HostFiles files(config, control,
                  {.directory = find_enclosing_directory(file, kSamplesFile),
                   .use = EarlierRun::Use::evaluates,
                   .needs_training_files = known == nullptr || !own_files});
  EvaluatedData hdf5;
  if (!own) files.run_on_hosts([&] { hdf5.open(files, own_files, file, known); });
  const ModelInputs inputs{own ? nullptr : &hdf5.source->samples(), own ? own.get() : &*hdf5.source};
  const bool has_shards = inputs.source->spec().portion.ranks > 0;
  if (has_shards && !predictions.empty())
    throw comm::SharedError(Error(Fault::config,
                                  "--predictions needs all files on every host, but the hosts have shards",
                                  "run it on each host, with --set eval.files=FILES"));
  const std::int64_t microbatch = evaluation_microbatch(config);
  std::vector<std::string> notes;
  const TrainedWeights weights{file, [&](const std::string& note) { notes.push_back(note); }};
  const models::ModuleOptions wanted = module_options(config, device_of(config, world), microbatch, false);
  std::unique_ptr<Replica> loaded;
  control.run_on_all(
      [&] { loaded = std::make_unique<Replica>(workload->make_replica(inputs, wanted, weights)); });
  Replica& replica = *loaded;
  if (has_shards) require_same_weights(replica, file, control);
  const auto compute = compute_stream(config, replica.device());
  EvaluationOptions options = evaluation_options(config, microbatch);
  options.model_metrics = [&] { return workload->make_metrics(); };
  if (!own) inspect_evaluated(hdf5, config, file, world.rank(), options, notes);
  std::optional<PredictionFile> kept;
  if (!predictions.empty()) {
    const models::Head& head = replica.spec().heads.front();
    if (head.metric.empty()) throw no_predictions();
    kept.emplace(predictions, head.output, evaluated_samples(inputs.samples->samples, options), microbatch,
                 host_collectives(config, world), *inputs.samples);
    options.show = [&](const Evaluated& batch) { kept->add(batch); };
  }
  Evaluation evaluation =
      evaluate(replica, replica.store().values(), *inputs.source, options, control, *compute);
  std::ranges::move(workload->take_notes(), std::back_inserter(notes));
  evaluation.notes = std::move(notes);
  static_cast<void>(files.has_compared_copies(comm::Deadline::kForever_s));
  if (kept) kept->finish();
  return evaluation;
}

void generate(const Config& config, const std::string& file, const GenerationOptions& options,
              const std::function<void(const std::string&)>& piece) {
  if (workload_of(config)->has_own_data())
    throw Error(Fault::config,
                "generate needs the tokenizer of an HDF5 dataset, but the model has its own dataset",
                "define predict(model, batch) and run `lockstep predict`, or export the model");
  const auto opened = options.samples == nullptr ? open_dataset(config) : nullptr;
  const data::Dataset& dataset = opened ? *opened : *options.samples;
  const std::string stored = dataset.fact("tokenizer");
  const data::LoaderSpec spec = data::describe_samples(dataset, config.section("data"), false);
  if (stored.empty() || spec.input_dtype != Dtype::i32) {
    throw Error(
        Fault::config,
        "'" + config.section("data").texts("files").front() + "' has no tokenizer: it is not a text dataset",
        "use a language model trained on a dataset from `lockstep data import text`");
  }
  const auto tokenizer = data::tokenizer_from_text(stored);
  std::vector<std::int32_t> text =
      options.prompt.empty() ? opening(*tokenizer) : data::encode_prompt(*tokenizer, options.prompt);
  NextTokenModel model(config, file, spec, options.note);
  piece(options.prompt);
  for (std::int64_t i = 0; i < options.tokens; ++i) {
    text.push_back(draw_token(model.after(text), options, i));
    piece(tokenizer->decode(std::span(text).last(1)));
  }
}

}  // namespace lockstep::trainer
