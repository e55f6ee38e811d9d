#include "trainer/inference/prediction_run.h"

#include <algorithm>
#include <cmath>

#include "core/error.h"
#include "data/io/utf8.h"
#include "data/schema/statistics.h"
#include "data/schema/tensor_access.h"
#include "data/text/text_reader.h"
#include "data/text/tokenizer.h"
#include "trainer/external/torch_model.h"
#include "trainer/inference/evaluation_run.h"
#include "trainer/inference/next_token_model.h"
#include "trainer/metric/average_precision.h"
#include "trainer/predictions/prediction_writer.h"
#include "trainer/predictions/write_boxes.h"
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

/// Only the last context window of a text affects the next token, and no window holds this many bytes.
std::string end_of_text(const std::string& path, const std::string& encoding) {
  constexpr std::size_t kKeptBytes = std::size_t{8} << 20;
  std::string text;
  for (data::TextReader reader({path}, {.encoding = encoding}); reader.read(text);) {
    if (text.size() > 2 * kKeptBytes)
      text.erase(0, data::whole_characters(std::string_view(text).substr(0, text.size() - kKeptBytes)));
  }
  return text;
}

PredictionSpec form_of(const data::LoaderSpec& spec, const data::SampleSchema& samples,
                       const models::Head& head) {
  PredictionSpec form{.classes = data::names_of_classes(samples, spec.classes),
                      .shape = spec.target,
                      .units = spec.target_units,
                      .numbered_by = std::string(samples.numbered_by()),
                      .samples = samples.size(),
                      .multi_label = head.multi_label,
                      .has_origins = !samples.origin(0).name.empty()};
  if (data::exceeds_f32_precision(spec.target_offset, spec.target_scale)) form.offset = spec.target_offset;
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

/// Undoes the normalisation of numbers [channels, ...], but for a PredictionSpec::offset.
void to_data_units(std::span<float> numbers, const data::LoaderSpec& spec) {
  const std::size_t channels = spec.target_scale.size();
  const bool is_wide = data::exceeds_f32_precision(spec.target_offset, spec.target_scale);
  for (std::size_t i = 0; channels > 0 && i < numbers.size(); ++i) {
    const std::size_t channel = i / (numbers.size() / channels);
    numbers[i] = static_cast<float>(static_cast<double>(numbers[i]) * spec.target_scale[channel] +
                                    (is_wide ? 0 : spec.target_offset[channel]));
  }
}

/// A model that answers microbatches.
class Answerer {
 public:
  Answerer(const Config& config, const std::string& file, const data::LoaderSpec& spec,
           std::int64_t microbatch, const std::function<void(const std::string&)>& note)
      : spec_(spec),
        replica_(workload_of(config)->make_replica(
            {&spec}, module_options(config, lone_device(config), microbatch, false), {file, note})),
        compute_(compute_stream(config, replica_.device())) {
    replica_.refresh_working(replica_.store().values(), *compute_);
    const Shape& shape = replica_.spec().heads.front().output;
    each_ = static_cast<std::size_t>(shape.count() / microbatch);
    said_.resize(static_cast<std::size_t>(shape.count()));
  }

  [[nodiscard]] const data::LoaderSpec& spec() const noexcept { return spec_; }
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
  /// To one of its rows: probabilities, candidate boxes, or numbers in the units of the data. Call once for
  /// each.
  [[nodiscard]] std::span<const float> answer(std::size_t row) {
    const std::span<float> values = std::span(said_).subspan(row * each_, each_);
    if (spec_.boxes) return values;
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

/// Detections are in the pixels of the stored samples, also if the model sees a crop of them.
void predict_boxes(Answerer& model, data::Loader& loader, const Config& config,
                   const data::SampleSchema& samples, const PredictionOptions& options) {
  const data::LoaderSpec& spec = model.spec();
  const PredictionSpec form = form_of(spec, samples, model.head());
  const Shape& output = model.head().output;
  if (output.rank() < 3 || output[1] != 4 + spec.classes)
    throw Error(Fault::config, "the model was trained on boxes, but its output has shape " + output.text(),
                "return [N, 4 + classes, candidates]");
  const bool named = config.part_name("metric") == "average_precision";
  DetectionOptions how = detection_options(named ? config.part("metric")
                                                 : Options::of(metrics().row("average_precision").settings));
  how.min_score = options.min_score.value_or(kShownScore);
  how.image = spec.image();
  if (samples.numbered_by().empty() && options.note)
    options.note("boxes refer to the images after they were cropped and resized to the training data's " +
                 samples.input().shape.text());
  const auto writer = make_detection_writer(options.output, form);
  for (std::int64_t done = 0; done < samples.size();) {
    const Microbatch& fed = loader.next();
    model.read(fed);
    for (std::size_t row = 0; row < fed.indices.size(); ++row, ++done) {
      std::vector<Detection> detections = detections_of(model.answer(row), spec.classes, how);
      for (Detection& each : detections)
        each.box = data::box_in_window(each.box, spec.image(), spec.box_window);
      writer->add(samples.origin(fed.indices[row]), detections);
    }
  }
  writer->finish();
}

}  // namespace

void predict(const Config& config, const std::string& file, const data::SampleSchema& samples,
             const PredictionOptions& options) {
  const Options settings = config.section("data");
  const std::int64_t microbatch = std::min(evaluation_microbatch(config), samples.size());
  const data::LoaderSpec spec = data::describe_samples(samples, settings, false);
  if (options.min_score && !spec.boxes)
    throw Error(Fault::config, "--min-score applies only to models that detect boxes", "remove it");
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
  if (spec.boxes) return predict_boxes(model, *loader, config, samples, options);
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
    const std::vector<std::int32_t> tokens = data::encode_prompt(*tokenizer, end_of_text(path, encoding));
    if (tokens.empty()) throw Error(Fault::data, "'" + path + "' is empty", "remove it from the input files");
    const std::span<const float> scores = model.after(tokens);
    std::vector<float> answer(scores.begin(), scores.end());
    softmax(answer, 1);
    writer->add({.file = path}, answer);
  }
  writer->finish();
}

}  // namespace lockstep::trainer
