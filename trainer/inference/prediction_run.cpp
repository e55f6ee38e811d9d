#include "trainer/inference/prediction_run.h"

#include <algorithm>
#include <cmath>

#include "core/error.h"
#include "data/schema/tensor_access.h"
#include "data/text/text_reader.h"
#include "data/text/tokenizer.h"
#include "trainer/inference/evaluation_run.h"
#include "trainer/inference/next_token_model.h"
#include "trainer/inference/prediction_writer.h"
#include "trainer/inference/trained_replica.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"

namespace lockstep::trainer {

namespace {

std::unique_ptr<data::Tokenizer> tokenizer_of(const data::SampleSchema& known) {
  if (const std::string stored = known.fact("tokenizer"); !stored.empty())
    return data::tokenizer_from_text(stored);
  throw Error(Fault::config, "the model was trained on a token dataset without a tokenizer",
              "import the text with `lockstep data import text`, which stores the tokenizer");
}

/// What each token stands for; line ends and tabs as "\\n" and "\\t".
std::vector<std::string> token_names(const data::Tokenizer& tokenizer, std::int64_t vocabulary) {
  std::vector<std::string> names;
  for (std::int32_t token = 0; token < vocabulary; ++token) {
    std::string name;
    const bool known = token < tokenizer.vocabulary_size();  // a padded vocabulary has more
    for (const char c : known ? tokenizer.decode({&token, 1}) : "")
      name += c == '\n' ? "\\n" : c == '\t' ? "\\t" : std::string(1, c);
    names.push_back(name);
  }
  return names;
}

PredictionSpec form_of(const data::LoaderSpec& spec, const data::SampleSchema& samples,
                       const models::Head& head) {
  PredictionSpec form{.classes = data::names_of_classes(samples, spec.classes),
                      .shape = spec.target,
                      .units = spec.target_units,
                      .numbered_by = std::string(samples.numbered_by()),
                      .samples = samples.size(),
                      .multi_label = head.multi_label};
  if (!head.multi_label) return form;
  const std::vector<std::int64_t>& output = head.output.extents();
  const bool labelled = has_label_axis(head.output);
  form.classes = data::names_of_classes(samples, labelled ? output[1] : 1);
  form.shape = Shape(std::vector(output.begin() + (labelled ? 2 : 1), output.end()));
  return form;
}

/// Scores [classes, points] become probabilities.
void softmax(std::span<float> scores, std::size_t points) {
  for (std::size_t point = 0; point < points; ++point) {
    float most = scores[point];
    for (std::size_t i = point; i < scores.size(); i += points) most = std::max(most, scores[i]);
    double sum = 0;
    for (std::size_t i = point; i < scores.size(); i += points) {
      scores[i] = std::exp(scores[i] - most);
      sum += static_cast<double>(scores[i]);
    }
    for (std::size_t i = point; i < scores.size(); i += points)
      scores[i] = static_cast<float>(static_cast<double>(scores[i]) / sum);
  }
}

/// Undoes the normalisation of numbers [channels, ...].
void to_data_units(std::span<float> numbers, const data::LoaderSpec& spec) {
  const std::size_t channels = spec.target_scale.size();
  for (std::size_t i = 0; channels > 0 && i < numbers.size(); ++i) {
    const std::size_t channel = i / (numbers.size() / channels);
    numbers[i] = static_cast<float>(static_cast<double>(numbers[i]) * spec.target_scale[channel] +
                                    spec.target_offset[channel]);
  }
}

/// A model that answers microbatches.
class Answerer {
 public:
  Answerer(const Config& config, const std::string& file, const data::LoaderSpec& spec,
           std::int64_t microbatch, const std::function<void(const std::string&)>& note)
      : spec_(spec),
        replica_(trained_replica(config, {file, note}, spec,
                                 module_options(config, lone_device(config), microbatch, false))),
        compute_(compute_stream(config, replica_.device())) {
    replica_.refresh_working(replica_.store().values(), *compute_);
    const Shape& shape = replica_.spec().heads.front().output;
    each_ = static_cast<std::size_t>(shape.count() / microbatch);
    said_.resize(static_cast<std::size_t>(shape.count()));
  }

  [[nodiscard]] Device device() const noexcept { return replica_.device(); }
  [[nodiscard]] const models::Head& head() const { return replica_.spec().heads.front(); }

  void read(const Microbatch& fed) {
    models::Pass pass = replica_.pass(models::Mode::evaluate, replica_.store().values());
    pass.rows = fed.rows;
    replica_.module().feed(fed, *compute_);
    replica_.module().forward(pass, *compute_);
    replica_.module().read_output(0, said_.data(), *compute_);
    compute_->synchronize();
  }
  /// To one of its rows: probabilities, or numbers in the units of the data. Call once for each.
  [[nodiscard]] std::span<const float> answer(std::size_t row) {
    const std::span<float> values = std::span(said_).subspan(row * each_, each_);
    if (spec_.classes > 0) softmax(values, static_cast<std::size_t>(spec_.target.count()));
    if (spec_.classes == 0) head().multi_label ? sigmoid(values) : to_data_units(values, spec_);
    return values;
  }

 private:
  data::LoaderSpec spec_;
  Replica replica_;
  std::unique_ptr<Stream> compute_;
  std::size_t each_ = 0;
  std::vector<float> said_;
};

}  // namespace

void predict(const Config& config, const std::string& file, const data::SampleSchema& samples,
             const PredictionOptions& options) {
  const Options settings = config.section("data");
  const std::int64_t microbatch = std::min(evaluation_microbatch(config), samples.size());
  const data::LoaderSpec spec = data::describe_samples(samples, settings, false);
  Answerer model(config, file, spec, microbatch, options.note);
  const auto allocate = [device = model.device()](std::size_t bytes) {
    return allocate_staging(device, bytes);
  };
  const auto loader = data::make_loader(samples, settings,
                                        {.microbatch = microbatch,
                                         .shard = evaluation_share(samples.size(), microbatch, 0, 1),
                                         .train = false,
                                         .refuse_nan = true,
                                         .allocate = allocate});
  const auto writer = make_prediction_writer(options.output, form_of(spec, samples, model.head()));
  for (std::int64_t done = 0; done < samples.size();) {
    const Microbatch& fed = loader->next();
    model.read(fed);
    for (std::size_t row = 0; row < fed.indices.size(); ++row, ++done)
      writer->add(samples.origin(fed.indices[row]), model.answer(row));
  }
  writer->finish();
}

void predict_next(const Config& config, const std::string& file, const data::SampleSchema& known,
                  const std::vector<std::string>& texts, const std::string& encoding,
                  const PredictionOptions& options) {
  const auto tokenizer = tokenizer_of(known);
  const data::LoaderSpec spec = data::describe_samples(known, config.section("data"), false);
  NextTokenModel model(config, file, spec, options.note);
  const auto writer = make_prediction_writer(
      options.output, {.classes = token_names(*tokenizer, spec.classes), .samples = std::ssize(texts)});
  for (const std::string& path : texts) {
    std::string text;
    for (data::TextReader reader({path}, {.encoding = encoding}); reader.read(text);) continue;
    const std::vector<std::int32_t> tokens = data::encode_prompt(*tokenizer, text);
    if (tokens.empty()) throw Error(Fault::data, "'" + path + "' is empty", "remove it from the input files");
    const std::span<const float> scores = model.after(tokens);
    std::vector<float> answer(scores.begin(), scores.end());
    softmax(answer, 1);
    writer->add({.file = path}, answer);
  }
  writer->finish();
}

}  // namespace lockstep::trainer
