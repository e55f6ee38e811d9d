#include "trainer/builtin/examples.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>

#include <spdlog/fmt/fmt.h>

#include "data/loader/assemble.h"
#include "data/table/schema.h"
#include "data/text/tokenizer.h"
#include "models/ops/kernel.h"
#include "trainer/builtin/example_boxes.h"
#include "trainer/builtin/example_images.h"
#include "trainer/metric/top_classes.h"

namespace lockstep::trainer {

namespace {

constexpr std::size_t kEach = 6;      ///< samples of either kind
constexpr std::size_t kAnswers = 3;   ///< classes told
constexpr std::size_t kTokens = 160;  ///< of a text
constexpr std::size_t kNumbers = 6;

std::vector<float> numbers_at(const void* data, Dtype dtype, std::int64_t row, std::int64_t each) {
  const auto first = static_cast<std::size_t>(row * each), count = static_cast<std::size_t>(each);
  if (dtype == Dtype::f32) {
    const auto* values = static_cast<const float*>(data) + first;
    return {values, values + count};
  }
  if (dtype != Dtype::i32) return {};
  const auto* labels = static_cast<const std::int32_t*>(data) + first;
  return {labels, labels + count};
}

/// Over the rows that count; none where no row does.
std::optional<double> mean_loss(std::span<const float> losses) {
  double sum = 0;
  std::int64_t count = 0;
  for (const float loss : losses) {
    if (loss == models::kIgnoredRow) continue;
    sum += static_cast<double>(loss);
    ++count;
  }
  return count > 0 ? std::optional(sum / static_cast<double>(count)) : std::nullopt;
}

/// The likeliest class of each point, as numbers to draw.
std::vector<float> drawn_classes(const std::vector<float>& scores, std::size_t points) {
  const std::vector<std::int32_t> best = best_classes(scores, points);
  return {best.begin(), best.end()};
}

}  // namespace

ExampleCollector::ExampleCollector(const data::Dataset& samples, const data::LoaderSpec& spec,
                                   const Options& settings, std::int64_t microbatches)
    : samples_(samples),
      spec_(spec),
      input_(data::make_assembler(samples, settings, {.train = false})->input_tensor()),
      every_(std::max<std::int64_t>(1, microbatches / static_cast<std::int64_t>(kEach))) {}

ExampleCollector::Kept ExampleCollector::row_of(const Evaluated& batch, const Microbatch& fed,
                                                std::int64_t row) const {
  const auto rows = static_cast<std::size_t>(batch.target_shape[0]);
  const std::size_t losses = batch.losses.size() / rows, scores = batch.prediction.size() / rows;
  const auto at = static_cast<std::size_t>(row);
  const auto part = [at](std::span<const float> values, std::size_t each) {
    const auto own = values.subspan(at * each, each);
    return std::vector<float>(own.begin(), own.end());
  };
  std::vector<float> prediction = part(batch.prediction, scores);
  if (batch.multi_label) sigmoid(prediction);
  return {.index = fed.indices[at],
          .input = fed.at(kInputTensor).images != nullptr || spec_.boxes
                       ? std::vector<float>()  // pictures are shown as they are stored
                       : numbers_at(fed.at(kInputTensor).data, spec_.input_dtype, row, spec_.input.count()),
          .prediction = std::move(prediction),
          .target = numbers_at(fed.at(kTargetTensor).data, spec_.target_dtype, row, spec_.target.count()),
          .losses = part(batch.losses, losses)};
}

void ExampleCollector::look(const Evaluated& batch, const Microbatch& fed) {
  detection_ = batch.detection;
  const auto has_labels = [&](std::int64_t row) {
    return !spec_.boxes || data::has_box_labels(batch.target_row(row));
  };
  if (batch.rows > 0 && seen_++ % every_ == 0 && spread_.size() < kEach) {
    const std::int64_t row = (seen_ / every_) % batch.rows;
    Kept kept = row_of(batch, fed, row);
    if (mean_loss(kept.losses) && has_labels(row)) spread_.push_back(std::move(kept));
  }
  const std::size_t each = batch.losses.size() / static_cast<std::size_t>(batch.target_shape[0]);
  for (std::int64_t row = 0; row < batch.rows && spec_.input_dtype != Dtype::i32; ++row) {
    const auto loss = mean_loss(batch.losses.subspan(static_cast<std::size_t>(row) * each, each));
    if (!loss || !has_labels(row) || !std::isfinite(*loss) ||
        (hardest_.size() == kEach && *loss <= hardest_.back().loss))
      continue;
    Kept kept = row_of(batch, fed, row);
    kept.loss = *loss;
    hardest_.insert(std::ranges::find_if(hardest_, [&](const Kept& other) { return other.loss < *loss; }),
                    std::move(kept));
    if (hardest_.size() > kEach) hardest_.pop_back();
  }
}

std::vector<Example> ExampleCollector::examples() const {
  std::vector<Example> all;
  for (const Kept& kept : spread_) all.push_back(shown(kept));
  for (const Kept& kept : hardest_) {
    all.push_back(shown(kept));
    all.back().hardest = true;
  }
  if (!spec_.boxes) return all;
  std::vector<std::int64_t> indices;
  for (const auto* each : {&spread_, &hardest_})
    for (const Kept& kept : *each) indices.push_back(kept.index);
  add_box_backgrounds(all, indices, samples_, input_);
  return all;
}

Example ExampleCollector::shown(const Kept& kept) const {
  Example example{.place = samples_.where(kept.index), .loss = mean_loss(kept.losses).value_or(0)};
  if (spec_.input_dtype == Dtype::i32) {
    describe_tokens(kept, example);
    return example;
  }
  if (spec_.boxes) {
    describe_boxes(kept, example);
    return example;
  }
  if (!samples_.fact("table").empty()) describe_cells(kept, example);
  add_example_images(kept, example);
  if (kept.prediction.empty() || is_image_shape(spec_.target)) return example;
  spec_.classes > 0 ? describe_class(kept, example) : describe_values(kept, example);
  return example;
}

void ExampleCollector::describe_boxes(const Kept& kept, Example& example) const {
  const Shape& stored = samples_.sample()[static_cast<std::size_t>(input_)].shape;
  example.stored_size = {stored[stored.rank() - 2], stored[stored.rank() - 1]};
  DetectionOptions shown = detection_;
  shown.min_score = std::max(shown.min_score, kShownScore);
  for (const Detection& each : detections_of(kept.prediction, spec_.classes, shown))
    example.boxes.push_back({each.box, each.score});
  for (const data::LabelledBox& box : data::boxes_in(kept.target)) example.boxes.push_back({box});
  for (ExampleBox& each : example.boxes)
    each.box = data::box_in_window(each.box, spec_.image(), spec_.box_window);
}

void ExampleCollector::describe_class(const Kept& kept, Example& example) const {
  if (kept.target.size() != 1) return;
  const std::vector<std::string> names = names_of_classes(samples_, spec_.classes);
  const auto& scores = kept.prediction;
  std::vector<std::size_t> order(scores.size());
  std::iota(order.begin(), order.end(), 0);
  std::ranges::stable_sort(order, [&](std::size_t a, std::size_t b) { return scores[a] > scores[b]; });
  double sum = 0;
  for (const float score : scores) sum += std::exp(static_cast<double>(score - scores[order[0]]));
  for (std::size_t i = 0; i < std::min(kAnswers, order.size()); ++i) {
    const double share = std::exp(static_cast<double>(scores[order[i]] - scores[order[0]])) / sum;
    if (i > 0 && share < 0.01) break;
    example.said += fmt::format("{}{} {:.0f} %", i > 0 ? ", " : "", names[order[i]], 100 * share);
  }
  const auto label = static_cast<std::size_t>(kept.target[0]);
  if (label < names.size()) example.target = names[label];
  example.wrong = order[0] != label;
}

void ExampleCollector::describe_values(const Kept& kept, Example& example) const {
  const auto text = [&](const std::vector<float>& numbers) {
    std::string all;
    for (std::size_t i = 0; i < std::min(kNumbers, numbers.size()); ++i) {
      const std::size_t channel =
          spec_.target_scale.empty() ? 0 : i * spec_.target_scale.size() / numbers.size();
      const double number =
          spec_.target_scale.empty()
              ? static_cast<double>(numbers[i])
              : static_cast<double>(numbers[i]) * spec_.target_scale[channel] + spec_.target_offset[channel];
      all += fmt::format("{}{:.5g}", i > 0 ? ", " : "", number);
    }
    return all + (numbers.size() > kNumbers ? ", ..." : "") +
           (spec_.target_units.empty() ? "" : " " + spec_.target_units);
  };
  example.target = text(kept.target);
  example.said = text(kept.prediction);
}

/// Undoes what the import made of the cells.
void ExampleCollector::describe_cells(const Kept& kept, Example& example) const {
  const auto schema = data::TableSchema::from_text(samples_.fact("table"), example.place);
  if (schema.features() != std::ssize(kept.input)) return;
  std::size_t at = 0;
  for (const data::TableColumn& column : schema.inputs) {
    const auto fed = std::span(kept.input).subspan(at, static_cast<std::size_t>(column.features()));
    at += fed.size();
    std::string cell = "missing";
    if (!column.numbers()) {
      const auto one = std::ranges::max_element(fed);
      if (*one > 0) cell = column.words[static_cast<std::size_t>(one - fed.begin())];
    } else if (!column.gaps || fed[1] == 0) {
      cell = fmt::format("{:.4g}", static_cast<double>(fed[0]) * column.deviation + column.mean);
    }
    example.fields.emplace_back(column.name, cell);
  }
}

/// A loss belongs to the token behind the one that was fed.
void ExampleCollector::describe_tokens(const Kept& kept, Example& example) const {
  const std::string stored = samples_.fact("tokenizer");
  if (stored.empty() || kept.losses.size() != kept.target.size()) return;
  const auto tokenizer = data::tokenizer_from_text(stored);
  for (std::size_t i = 0; i < std::min(kTokens, kept.target.size()); ++i) {
    const auto token = static_cast<std::int32_t>(kept.target[i]);
    if (token < 0 || token >= tokenizer->vocabulary_size() || kept.losses[i] == models::kIgnoredRow) continue;
    example.tokens.emplace_back(tokenizer->decode({&token, 1}), static_cast<double>(kept.losses[i]));
  }
}

void ExampleCollector::add_example_images(const Kept& kept, Example& example) const {
  const auto tensors = samples_.sample();
  const data::TensorSpec& stored = tensors[static_cast<std::size_t>(std::max(0, input_))];
  if (input_ >= 0 && stored.dtype == Dtype::u8 && is_image_shape(stored.shape)) {
    std::vector<std::uint8_t> pixels(stored.bytes());
    data::SampleBuffers into{.tensors = std::vector<std::byte*>(tensors.size(), nullptr)};
    into.tensors[static_cast<std::size_t>(input_)] = reinterpret_cast<std::byte*>(pixels.data());
    samples_.read({&kept.index, 1}, into);
    const std::vector<float> values(pixels.begin(), pixels.end());
    example.pictures.emplace_back("input", render_image(values, stored.shape, 0, 255));
  } else if (is_image_shape(spec_.input) && !kept.input.empty()) {
    const auto [low, high] = range_of(kept.input);
    example.pictures.emplace_back("input", render_image(kept.input, spec_.input, low, high));
  }
  if (!is_image_shape(spec_.target) || kept.prediction.empty()) return;
  const bool classes = spec_.classes > 0;
  const std::vector<float> said =
      classes ? drawn_classes(kept.prediction, kept.target.size()) : kept.prediction;
  const auto [low, high] =
      classes ? std::pair(0.0F, static_cast<float>(spec_.classes - 1)) : range_of(kept.target);
  for (const auto& [name, values] : {std::pair("target", &kept.target), std::pair("prediction", &said)})
    example.pictures.emplace_back(name, render_image(*values, spec_.target, low, high));
}

}  // namespace lockstep::trainer
