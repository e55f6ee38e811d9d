#include "trainer/weights/published_normalisation.h"

#include <algorithm>
#include <filesystem>

#include "core/error.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {
namespace {

std::vector<double> per_channel_numbers(const nlohmann::json& value) {
  return value.is_array() ? value.get<std::vector<double>>() : std::vector{value.get<double>()};
}

bool states(const nlohmann::json& config, const char* key) {
  return config.contains(key) && !config[key].is_null();
}

/// Older versions of timm write the values at the top level.
std::optional<InputScale> timm_scale(const nlohmann::json& config) {
  const nlohmann::json& own = config.contains("pretrained_cfg") ? config["pretrained_cfg"] : config;
  if (!states(own, "mean") || !states(own, "std")) return std::nullopt;
  return InputScale{per_channel_numbers(own["mean"]), per_channel_numbers(own["std"])};
}

/// An image processor computes (pixel * rescale_factor - mean) / std, with pixels in [0, 255].
std::optional<InputScale> transformers_scale(const nlohmann::json& config) {
  const nlohmann::json& own = config.contains("image_processor") ? config["image_processor"] : config;
  const auto disabled = [&](const char* key) { return states(own, key) && !own[key].get<bool>(); };
  InputScale scale{{0}, {1}};
  if (!disabled("do_normalize")) {
    if (!states(own, "image_mean") || !states(own, "image_std")) return std::nullopt;
    scale = {per_channel_numbers(own["image_mean"]), per_channel_numbers(own["image_std"])};
  }
  double white = states(own, "rescale_factor") ? 255 * own["rescale_factor"].get<double>() : 1;
  if (disabled("do_rescale")) white = 255;
  if (white <= 0) return InputScale{};
  for (double& value : scale.mean) value /= white;
  for (double& value : scale.deviation) value /= white;
  return scale;
}

std::optional<InputScale> read_published_scale(const std::string& file, decltype(&timm_scale) extract) {
  std::error_code unknown;
  if (!std::filesystem::is_regular_file(file, unknown)) return std::nullopt;
  const std::string text =
      read_file(file, {.fault = Fault::checkpoint, .what = "the model config", .most_bytes = kMaxJsonBytes});
  const auto config = parse_json(text);
  if (config.is_discarded() && text.find("mean\"") == std::string::npos) return std::nullopt;  // unrelated
  try {
    auto scale = extract(config);
    const bool valid = !scale || (!scale->mean.empty() && !scale->deviation.empty() &&
                                  std::ranges::min(scale->deviation) > 0);
    if (valid && !config.is_discarded()) return scale;
  } catch (const nlohmann::json::exception&) {  // a value of the wrong type: reported below
  }
  throw Error(Fault::checkpoint,
              "cannot read the input normalisation from '" + file + "': invalid JSON, mean or std",
              "download the file again, set data.mean and data.deviation, or set init.normalisation to data");
}

}  // namespace

std::optional<InputScale> published_normalisation(const std::string& weights) {
  const std::string folder = model_folder(weights);
  if (folder.empty()) return std::nullopt;
  for (const char* name : {"/preprocessor_config.json", "/processor_config.json"})
    if (auto scale = read_published_scale(folder + name, transformers_scale)) return scale;
  return read_published_scale(folder + "/config.json", timm_scale);
}

}  // namespace lockstep::trainer
