#include "data/inference/sample_schema.h"

#include <cstring>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/json_text.h"
#include "data/boxes.h"
#include "data/grid.h"
#include "data/loader/assemble.h"
#include "data/loader/read_summary.h"
#include "data/schema/scales.h"
#include "data/schema/statistics.h"

namespace lockstep::data {
namespace {

using Json = nlohmann::json;

/// Facts that inputs are read by, or that answers are told with.
constexpr const char* kFacts[] = {"class_names",      "channel_names", "mean",
                                  "deviation",        "tokenizer",     "table",
                                  "ignore_label",     "target_mean",   "target_deviation",
                                  "normalise_target", "background",    "first_label",
                                  "time_step_s",      "fit",           "sources",
                                  "source_options"};

Json json_of(const TensorSpec& tensor) {
  Json stored{{"name", tensor.name},
              {"type", std::string(name_of(tensor.dtype))},
              {"shape", tensor.shape.extents()},
              {"missing", tensor.missing},
              {"units", tensor.units}};
  if (tensor.grid) stored["grid"] = grid_to_text(*tensor.grid);
  if (tensor.boxes) stored["boxes"] = true;
  return stored;
}

TensorSpec tensor_of(const Json& stored) {
  const std::string grid = stored.value("grid", "");
  return {.name = stored.at("name").get<std::string>(),
          .dtype = dtype_named(stored.at("type").get<std::string>()),
          .shape = Shape(stored.at("shape").get<std::vector<std::int64_t>>()),
          .missing = stored.at("missing").get<bool>(),
          .units = stored.at("units").get<std::string>(),
          .grid = grid.empty() ? nullptr : std::make_shared<Grid>(grid_from_text(grid, "the run")),
          .boxes = stored.value("boxes", false)};
}

}  // namespace

SampleSchema::SampleSchema(const Dataset& trained, const Options& settings)
    : tensors_(trained.sample().begin(), trained.sample().end()),
      size_(trained.size()),
      classes_(trained.classes()) {
  input_ = make_assembler(trained, settings, {.train = false})->input_tensor();
  for (const char* key : kFacts)
    if (const std::string text = trained.fact(key); !text.empty()) facts_[key] = text;
  facts_[kLoaderVersion] = "2";
  facts_[kStatisticsSource] = "from the training";
  const std::string rule = settings.text(kStatisticsRule);
  facts_[kStatisticsRule] = rule == "auto" ? kCompleteStatistics : rule;
  const std::int64_t channels = is_text() ? 1 : columns_or_channels(input(), settings);
  if (const Glimpse glimpse = is_text() ? Glimpse{} : glimpse_of(trained, input_, channels);
      glimpse.samples > 0) {
    facts_[kLargestInput] = std::to_string(glimpse.most);
    facts_["input_mean"] = fmt::format("{}", fmt::join(glimpse.mean, ", "));
    facts_["input_variance"] = fmt::format("{}", fmt::join(glimpse.variance, ", "));
  }
  if (!trained.files().empty()) files_ = {{trained.files().front().path, 0, size_}};
}

SampleSchema::SampleSchema(const std::string& text, const std::string& origin) {
  const Json stored = parse_json(text);
  try {
    for (const Json& tensor : stored.at("tensors")) tensors_.push_back(tensor_of(tensor));
    input_ = stored.at("input").get<int>();
    if (input_ >= static_cast<int>(tensors_.size())) throw std::out_of_range("input");
    size_ = stored.at("samples").get<std::int64_t>();
    classes_ = stored.at("classes").get<std::int64_t>();
    for (const auto& [key, value] : stored.at("facts").items()) facts_[key] = value.get<std::string>();
    files_ = {{stored.at("file").get<std::string>(), 0, size_}};
  } catch (const std::exception&) {
    throw Error(Fault::data, "'" + origin + "' is not a valid description of the training data",
                "pass the config and its data instead");
  }
}

std::string SampleSchema::to_text() const {
  Json tensors = Json::array();
  for (const TensorSpec& tensor : tensors_) tensors.push_back(json_of(tensor));
  const Json all{{"tensors", tensors}, {"input", input_},
                 {"samples", size_},   {"classes", classes_},
                 {"facts", facts_},    {"file", files_.empty() ? "" : files_.front().path}};
  return all.dump(1, ' ', false, Json::error_handler_t::replace) + "\n";
}

const TensorSpec& SampleSchema::input() const {
  if (!is_text()) return tensors_[static_cast<std::size_t>(input_)];
  throw Error(Fault::config, "the model is a language model, trained on text",
              "use `lockstep generate` to generate text");
}

void SampleSchema::read(std::span<const std::int64_t> indices, SampleBuffers& into) const {
  if (!asked_) throw Error(Fault::internal, "no samples are loaded, only their schema");
  for (std::size_t i = 0; i < tensors_.size(); ++i) {
    std::byte* place = into.tensors[i];
    if (place == nullptr) continue;
    const std::size_t bytes = tensors_[i].bytes();
    if (static_cast<int>(i) != input_) {
      std::memset(place, 0, bytes * indices.size());
      if (tensors_[i].boxes)
        write_boxes({}, {reinterpret_cast<float*>(place), bytes / sizeof(float) * indices.size()});
      continue;
    }
    for (const std::int64_t index : indices) {
      asked_->read(index, place);
      place += bytes;
    }
  }
}

std::string SampleSchema::fact(std::string_view key) const {
  const auto found = facts_.find(key);
  return found == facts_.end() ? "" : found->second;
}

std::string SampleSchema::where(std::int64_t index) const {
  if (!asked_) return "sample " + std::to_string(index);
  const Origin origin = asked_->origin(index);
  if (!origin.name.empty()) return "'" + origin.name + "'";
  if (origin.number < 0) return "'" + origin.file + "'";
  return "'" + origin.file + "', " + std::string(asked_->numbered_by()) + " " + std::to_string(origin.number);
}

}  // namespace lockstep::data
