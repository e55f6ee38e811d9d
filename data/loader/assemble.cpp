#include "data/loader/assemble.h"

#include <utility>

namespace lockstep::data {

void normalise(const Normalisation& normalisation, std::span<float> sample) {
  const std::size_t channels = normalisation.scale.size();
  if (channels == sample.size()) {
    for (std::size_t i = 0; i < channels; ++i)
      sample[i] = sample[i] * normalisation.scale[i] + normalisation.offset[i];
    return;
  }
  for (std::size_t channel = 0; channel < channels; ++channel) {
    const float scale = normalisation.scale[channel], offset = normalisation.offset[channel];
    const std::size_t pixels = sample.size() / channels;
    for (float& value : sample.subspan(channel * pixels, pixels)) value = value * scale + offset;
  }
}

void describe_normalised_target(const Normalisation& normalisation, LoaderSpec& spec) {
  for (std::size_t channel = 0; channel < normalisation.scale.size(); ++channel) {
    const double scale = 1 / static_cast<double>(normalisation.scale[channel]);
    spec.target_scale.push_back(scale);
    spec.target_offset.push_back(-scale * static_cast<double>(normalisation.offset[channel]));
  }
}

bool forecasts_itself(const Dataset& dataset, const Options& settings) {
  const auto tensors = dataset.sample();
  return settings.integer("lead") > 0 && tensors.size() == 2 && tensors[0].name == tensors[1].name;
}

std::unique_ptr<Assembler> make_assembler(const Dataset& dataset, const Options& settings,
                                          const AssemblerOptions& options) {
  const auto tensors = dataset.sample();
  const std::string input = settings.text("input");
  const bool tokens = tensor_index(dataset, "tokens") >= 0 && (input.empty() || input == "tokens");
  if (tokens && tensors[static_cast<std::size_t>(tensor_index(dataset, "tokens"))].shape.rank() == 0) {
    return assemble_tokens(dataset, settings, options);
  }
  auto assembler = settings.integer("downsample") > 1 ? assemble_fields(dataset, settings, options)
                                                      : assemble_samples(dataset, settings, options);
  return treat_missing(std::move(assembler), dataset, settings, options.refuse_nan);
}

}  // namespace lockstep::data
